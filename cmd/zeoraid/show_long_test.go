//go:build long

package main

import (
	"context"
	"io"
	"net"
	"os"
	"strings"
	"syscall"
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
)

// serveFile starts a server for one file, and returns its ZEO address.
func serveFile(t *testing.T, file string) string {
	conf := t.TempDir() + "/zeo.conf"
	writeText(t, conf, "<zeo>\naddress 127.0.0.1:0\n</zeo>\n<admin>\naddress 127.0.0.1:0\n</admin>\n<filestorage 1>\npath "+file+"\n</filestorage>\n")
	server, _ := startServer(t, "serve", "-config", conf)
	return server.zeo
}

func TestShowReadsEverySource(t *testing.T) {
	t.Parallel()
	file, _ := shownSite(t)
	backup, scratch := emptyArchive(t, t.TempDir()+"/archive", nil), t.TempDir()
	server, _ := startServer(t, serveArgs(t.TempDir())...)
	for _, dest := range []string{backup, server.zeo} {
		runExpecting(t, exitClean, "", "copy", file, dest)
		checkShownSite(t, dest+" -scratch-dir "+scratch)
	}
	checkShownSite(t, server.zeo+" -storage 1@"+minuteTID(3).String())
	if left, _ := os.ReadDir(scratch); len(left) > 0 {
		t.Errorf("a copy of the database is left: %v", left)
	}
}

func TestShowContinuesAfterADamagedRecord(t *testing.T) {
	t.Parallel()
	file, s := shownSite(t)
	testutil.Must(t, s.Close())
	testutil.Must(t, os.Remove(file+".sums")) // they would fail the other records of the block too
	address := serveFile(t, file)             // first, because it would rebuild its index from the damaged header
	f, err := os.OpenFile(file, os.O_WRONLY, 0)
	testutil.Must(t, err)
	defer f.Close()
	oid, tid := storage.OID(5).Bytes(), minuteTID(1).Bytes()
	_, err = f.WriteAt([]byte("damaged"), int64(strings.Index(readText(t, file), string(oid[:])+string(tid[:]))))
	testutil.Must(t, err)
	checkShow(t, exitFindings, address+" -all", "oid:0", "oid:1", "oid:2", "oid:3", "{oid:5,error:", "oid:6", "oid:7", "1 record is")
}

// The runtime handles SIGQUIT like a panic or a lack of memory: by default, it exits with 2.
func TestCrashOfShowDoesNotLookLikeCompleteOutput(t *testing.T) {
	file, _ := shownSite(t)
	cmd, out, log := start(t, "sh", "-c", `ulimit -c 0 && exec "$@"`, "sh", executable(t), "show", file, "-follow", "-after", minuteTID(2).String())
	t.Parallel()
	_, err := out.Read(make([]byte, 1))
	testutil.Must(t, err)
	testutil.Must(t, cmd.Process.Signal(syscall.SIGQUIT))
	if err := cmd.Wait(); cmd.ProcessState.Sys().(syscall.WaitStatus).Signal() != syscall.SIGABRT {
		t.Errorf("the command ends with %v, want SIGABRT:\n%s", err, log)
	}
}

func TestShowFollowsEverySource(t *testing.T) {
	t.Parallel()
	file, s := shownSite(t)
	testutil.Must(t, s.Close())
	address, backup := serveFile(t, file), emptyArchive(t, t.TempDir()+"/archive", nil)
	runExpecting(t, exitClean, "", "copy", address, backup)
	link := testutil.NewProxy(t, func(ctx context.Context) (net.Conn, error) { return testutil.Dial(ctx, address) },
		func(_ context.Context, from, to net.Conn, _ bool) { io.Copy(to, from) })
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	outputs, exits := make(map[string]*testutil.Buffer), make(chan int, 3)
	for source, after := range map[string]string{file: "2025-03-31T10:02:30Z", link.Address(): minuteTID(2).String(), backup: minuteTID(2).String()} {
		out := new(testutil.Buffer)
		outputs[source] = out
		go func() { exits <- run(ctx, []string{"show", source, "-follow", "-after", after}, out, out) }()
	}
	await := func(text string) {
		for source, out := range outputs {
			awaitCondition(t, text+" from "+source, func() bool { return strings.Contains(out.String(), text) })
		}
	}
	await(`"deleted":true`)
	link.Cut()
	commitRecords(t, client(t, address), 4, "", "", map[storage.OID]string{5: pageRecord("value", "third")})
	runExpecting(t, exitClean, "", "copy", address, backup)
	await(`"old":"second","new":"third"`)
	cancel()
	await("-after " + minuteTID(4).String())
	for source, out := range outputs {
		if status := <-exits; status != exitClean || strings.Count(out.String(), `{"oid"`) != 2 {
			t.Errorf("%s: status %d:\n%s", source, status, out)
		}
	}
}
