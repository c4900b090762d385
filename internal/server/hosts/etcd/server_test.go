//go:build interop

package etcd_test

import (
	"bytes"
	"crypto/tls"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/server/hosts/etcd"
)

// node is one etcd server.
type node struct {
	url  string // the client URL
	args []string
	cmd  *exec.Cmd
}

// startNodes runs an etcd cluster of n servers until the test ends.
func startNodes(t *testing.T, n int, more ...string) []*node {
	t.Helper()
	program := os.Getenv("RAIDSTORAGE_ETCD")
	if program == "" {
		t.Fatal("RAIDSTORAGE_ETCD is not set: it is the path of the program etcd, which .ci/etcd prints")
	}
	scheme := "http://"
	if slices.Contains(more, "--auto-tls") {
		scheme = "https://"
	}
	if n == 1 { // it elects itself sooner, and has no peer that could depose it under load
		more = append(more, "--heartbeat-interval", "20", "--election-timeout", "200")
	}
	nodes := make([]*node, n)
	var all []string
	peers := make([]string, n)
	for i := range nodes {
		nodes[i] = &node{url: scheme + freeAddress(t)}
		peers[i] = "http://" + freeAddress(t)
		all = append(all, fmt.Sprintf("n%d=%s", i, peers[i]))
	}
	for i, node := range nodes {
		node.args = append([]string{program, "--name", fmt.Sprint("n", i), "--data-dir", filepath.Join(t.TempDir(), "etcd"), "--log-level", "error",
			"--listen-client-urls", node.url, "--advertise-client-urls", node.url,
			"--listen-peer-urls", peers[i], "--initial-advertise-peer-urls", peers[i],
			"--initial-cluster", strings.Join(all, ",")}, more...)
		node.start(t)
	}
	ready(t, nodes)
	return nodes
}

func (n *node) start(t *testing.T) {
	t.Helper()
	var log bytes.Buffer
	cmd := exec.Command(n.args[0], n.args[1:]...)
	cmd.Stdout, cmd.Stderr = &log, &log
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL} // also killed if the test panics
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	n.cmd = cmd
	t.Cleanup(func() {
		_ = cmd.Process.Kill() // it may have exited
		_ = cmd.Wait()
		if t.Failed() && log.Len() > 0 {
			t.Logf("etcd %s:\n%s", n.url, &log)
		}
	})
}

// kill stops the server abruptly, like a power failure.
func (n *node) kill(t *testing.T) {
	t.Helper()
	if err := n.cmd.Process.Kill(); err != nil {
		t.Fatal(err)
	}
	_ = n.cmd.Wait() // only reports the kill
}

// ready waits until all nodes respond.
func ready(t *testing.T, nodes []*node) {
	t.Helper()
	for _, n := range nodes {
		s := open(t, etcd.Options{Endpoints: []string{n.url}, Cluster: "ready", Lease: time.Minute,
			TLS: &tls.Config{InsecureSkipVerify: true}})
		if _, err := s.Leader(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
}

func open(t testing.TB, o etcd.Options) *etcd.Election {
	t.Helper()
	s, err := etcd.New(o)
	if err != nil {
		t.Fatal(err)
	}
	return s
}

func urls(nodes []*node) (all []string) {
	for _, n := range nodes {
		all = append(all, n.url)
	}
	return all
}

// lastPort counts the ports that were assigned to nodes.
var lastPort atomic.Int32

// freeAddress returns an address that no other process will be given. Any process could take a port
// that was free a moment ago, so this process uses its own loopback address and ports outside the
// ephemeral range.
func freeAddress(t *testing.T) string {
	t.Helper()
	pid := os.Getpid()
	host := fmt.Sprintf("127.%d.%d.%d", 1+pid>>16&0x7f, pid>>8&0xff, pid&0xff)
	for {
		port := 20000 + lastPort.Add(1)
		if port >= 30000 {
			t.Fatalf("%s has no free port", host)
		}
		address := fmt.Sprintf("%s:%d", host, port)
		if l, err := net.Listen("tcp", address); err == nil { // no wildcard listener has the port
			l.Close()
			return address
		}
	}
}
