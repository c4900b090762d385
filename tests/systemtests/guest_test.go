//go:build interop && linux

package systemtests

import (
	"context"
	"fmt"
	"net"
	"net/rpc"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/testkit/hosttest"
	"github.com/zeoraid/raidstorage/internal/testkit/manual"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// hostTimeout bounds each wait for a guest that may have hung, by the host's clock.
const hostTimeout = 20 * time.Minute

// guest is a virtual machine. Its disk survives a reboot.
type guest struct {
	t             *testing.T
	name, address string
	dir           string // on the host
	filesDisk     string // the disk of the file server, which one guest uses at a time
	qemu          *hosttest.Process
	port          net.Conn
	agent         *rpc.Client
}

// nfsState is whether the file server answers NFS.
type nfsState bool

const nfsUp, nfsDown nfsState = true, false

func quote(word string) string { return "'" + strings.ReplaceAll(word, "'", `'\''`) + "'" }

// onFiles returns a script that runs the given one on the file server.
func onFiles(script string) string {
	return `nsenter --target "$(cat /run/files.pid)" --net --mount sh -c ` + quote(script)
}

// newGuest returns a freshly installed machine that is switched off.
func newGuest(t *testing.T, name, address, filesDisk string) *guest {
	t.Helper()
	if os.Getenv("RAIDSTORAGE_GUEST") == "" || os.Getenv("RAIDSTORAGE_DEB") == "" {
		t.Fatal("set RAIDSTORAGE_GUEST and RAIDSTORAGE_DEB, or use .ci/run system")
	}
	agent, err := os.Executable()
	testutil.Must(t, err)
	g := &guest{t: t, name: name, address: address, dir: t.TempDir(), filesDisk: filesDisk}
	testutil.Shell(t, fmt.Sprintf(`install -D %[2]s %[1]s/fixture/agent &&
		cp testdata/boot.sh "$RAIDSTORAGE_DEB" %[1]s/fixture &&
		qemu-img create -q -f qcow2 -F raw -b "$RAIDSTORAGE_GUEST/root" %[1]s/root`, quote(g.dir), quote(agent)))
	return g
}

// boot returns when the guest's network is up. Its services may still be starting.
func (g *guest) boot(nfs nfsState) {
	t := g.t
	t.Helper()
	settings := fmt.Appendf(nil, "address=%s nfs=%t\n", g.address, nfs)
	testutil.Must(t, os.WriteFile(filepath.Join(g.dir, "fixture", "settings"), settings, 0o644))
	testutil.Shell(t, "cd "+quote(g.dir)+" && rm -f fixture.img && /sbin/mke2fs -q -t ext4 -d fixture fixture.img 256M")
	g.startQemu()
	testutil.Must(t, g.port.SetDeadline(time.Now().Add(hostTimeout)))
	if _, err := g.port.Read(make([]byte, 1)); err != nil {
		t.Fatalf("boot %s: %v", g.name, err)
	}
	agent, qemu := rpc.NewClient(g.port), g.qemu
	g.agent = agent
	t.Cleanup(func() {
		if t.Failed() && !qemu.Exited() {
			var journal string
			err := g.call("Run", "journalctl --boot --lines 150 --output short-monotonic", &journal)
			t.Logf("the journal of %s (error: %v):\n%s", g.name, err, journal)
		}
		agent.Close()
	})
	g.await("systemctl is-active network.target")
}

func (g *guest) startQemu() {
	pair, err := syscall.Socketpair(syscall.AF_UNIX, syscall.SOCK_STREAM|syscall.SOCK_CLOEXEC, 0)
	testutil.Must(g.t, err)
	near, far := os.NewFile(uintptr(pair[0]), "host"), os.NewFile(uintptr(pair[1]), "guest")
	defer near.Close()
	defer far.Close()
	g.port, err = net.FileConn(near)
	testutil.Must(g.t, err)

	image := os.Getenv("RAIDSTORAGE_GUEST")
	// Mitigations, random addresses and the kernel's self-tests only slow down the emulation.
	kernel := "root=/dev/vda rw quiet console=ttyS0 panic=-1 mitigations=off norandmaps cryptomgr.notests systemd.hostname=" + g.name
	cmd := exec.Command("qemu-system-x86_64", "-nodefaults", "-no-reboot", "-nic", "none", "-display", "none", "-serial", "stdio",
		"-accel", "tcg", "-icount", "shift=1", "-m", "1G", "-device", "virtio-rng",
		"-kernel", filepath.Join(image, "kernel"), "-initrd", filepath.Join(image, "initrd"), "-append", kernel,
		"-device", "virtio-serial", "-chardev", "socket,id=agent,fd=3", "-device", "virtserialport,chardev=agent",
		"-drive", "if=virtio,cache=unsafe,format=qcow2,file=root",
		"-drive", "if=virtio,cache=unsafe,format=raw,file=fixture.img",
		"-drive", "if=virtio,cache=unsafe,format=raw,file="+g.filesDisk)
	cmd.Dir, cmd.ExtraFiles = g.dir, []*os.File{far}
	g.qemu = hosttest.Start(g.t, cmd)
}

// powerOff shuts the guest down cleanly.
func (g *guest) powerOff() {
	g.t.Helper()
	g.run("systemctl poweroff")
	ctx, cancel := context.WithTimeout(g.t.Context(), hostTimeout)
	defer cancel()
	testutil.Must(g.t, g.qemu.Wait(ctx))
}

// call calls a method of [Agent].
func (g *guest) call(method string, request, reply any) error {
	if err := g.port.SetDeadline(time.Now().Add(hostTimeout)); err != nil {
		return err
	}
	return g.agent.Call("Agent."+method, request, reply)
}

// must is like call, and ends the test after an error.
func (g *guest) must(method string, request, reply any) {
	g.t.Helper()
	began := time.Now()
	if err := g.call(method, request, reply); err != nil {
		g.t.Fatalf("on %s: %s %v\n%v", g.name, method, request, err)
	}
	g.t.Logf("on %s, in %v: %s %.120q", g.name, time.Since(began).Round(time.Second), method, fmt.Sprint(request))
}

func (g *guest) run(script string) (output string) {
	g.t.Helper()
	g.must("Run", script, &output)
	return output
}

func (g *guest) await(script string) (output string) {
	g.t.Helper()
	g.must("Await", script, &output)
	return output
}

// follow runs a step of the manual, and checks its output.
func (g *guest) follow(step *manual.Step) {
	g.t.Helper()
	step.Check(g.run(step.Text))
}

func (g *guest) write(path, text string) {
	g.t.Helper()
	g.run(fmt.Sprintf("mkdir -p %s && printf >%s %%s %s", filepath.Dir(path), path, quote(text)))
}
