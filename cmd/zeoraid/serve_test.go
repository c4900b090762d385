package main

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/zeoclient"
)

// server is a `zeoraid serve` that is ready, in this process or in a separate one.
type server struct {
	zeo, admin string
	log        fmt.Stringer // of a separate process, read after it has exited
	exit       chan int
}

// await reads the server's standard output until it reports that it is ready.
func (s *server) await(t *testing.T, out io.Reader) {
	t.Helper()
	lines := bufio.NewReader(out)
	line, _ := lines.ReadString('\n') // the log explains any failure
	ready := regexp.MustCompile(`^zeoraid: ready: zeo (\S+), control (\S+), storages (.+)\n$`).FindStringSubmatch(line)
	if ready == nil {
		t.Fatalf("%q, exit status %d:\n%s", line, s.exitStatus(t), s.log)
	}
	s.zeo, s.admin = ready[1], ready[2]
	go io.Copy(io.Discard, lines)
}

func (s *server) exitStatus(t *testing.T) int {
	t.Helper()
	select {
	case status := <-s.exit:
		return status
	case <-time.After(time.Minute):
		t.Fatal("the server did not exit within a minute")
		return 0
	}
}

// serveArgs returns the arguments for a server with its data in dir, on free ports.
func serveArgs(dir string) []string {
	return []string{"serve", "-data", dir, "-listen", "127.0.0.1:0", "-admin", "127.0.0.1:0"}
}

// startServer runs a server in this process until end is called.
func startServer(t *testing.T, args ...string) (s *server, end func()) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	log := new(testutil.Buffer)
	s = &server{log: log, exit: make(chan int, 1)}
	r, w := io.Pipe()
	over := make(chan struct{})
	go func() {
		defer close(over)
		s.exit <- run(ctx, args, w, log)
		w.Close()
	}()
	t.Cleanup(func() {
		cancel()
		<-over // before its files are removed
	})
	s.await(t, r)
	return s, cancel
}

// commitOne commits a transaction with a blob, and returns its tid.
func commitOne(t *testing.T, address string, oid raidstorage.OID) raidstorage.TID {
	t.Helper()
	return commitBlob(t, address, oid, "content")
}

func commitBlob(t *testing.T, address string, oid raidstorage.OID, contents string) raidstorage.TID {
	t.Helper()
	c := client(t, address)
	txn, err := c.Begin(t.Context(), raidstorage.Meta{})
	if err == nil {
		err = raidstorage.StoreBlob(t.Context(), txn, oid, 0, []byte("cZODB.blob\nBlob\n.N."), strings.NewReader(contents))
	}
	if err == nil {
		_, err = txn.Vote(t.Context())
	}
	var tid raidstorage.TID
	if err == nil {
		tid, err = txn.Finish(t.Context())
	}
	if err != nil {
		t.Fatal(err)
	}
	return tid
}

func client(t *testing.T, address string) *zeoclient.Storage {
	t.Helper()
	c, err := zeoclient.Open(t.Context(), zeoclient.Options{Addresses: []string{address}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	return c
}

// wantOne checks that the server has what commitOne committed.
func wantOne(t *testing.T, address string, oid raidstorage.OID, tid raidstorage.TID) {
	t.Helper()
	blob, err := client(t, address).OpenBlob(t.Context(), oid, tid)
	if err != nil {
		t.Fatal(err)
	}
	defer blob.Close()
	if got, err := io.ReadAll(blob); err != nil || string(got) != "content" {
		t.Errorf("the blob is %q (%v)", got, err)
	}
}

// wantIntact checks the files of a server that has exited.
func wantIntact(t *testing.T, dir string) {
	t.Helper()
	for _, member := range []string{"1", "2"} {
		path := filepath.Join(dir, member, "Data.fs")
		report, err := filestorage.Check(t.Context(), path, filestorage.InspectOptions{
			BlobDir: filepath.Join(dir, member, "blobs"),
			Found:   func(f filestorage.Finding) { t.Errorf("%s: %v", path, f) },
		})
		if err != nil || report.Transactions == 0 {
			t.Errorf("%s: %+v (%v)", path, report, err)
		}
	}
}

func TestServeCreatesAndReopensADatabase(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	first, end := startServer(t, serveArgs(dir)...)
	tid := commitOne(t, first.zeo, 1)
	if status, out, _ := runContext(t.Context(), "status", "-admin", first.admin); status != exitClean || !strings.HasPrefix(out, "optimal") && !strings.HasPrefix(out, "OPTIMAL") {
		t.Errorf("status %d: %q", status, out)
	}
	end()
	if status := first.exitStatus(t); status != exitClean {
		t.Fatalf("exit status %d:\n%s", status, first.log)
	}
	wantIntact(t, dir)
	for _, member := range []string{"1", "2"} {
		if _, err := os.Stat(filepath.Join(dir, member, "Data.fs.index")); err != nil {
			t.Errorf("no index was saved: %v", err)
		}
	}
	second, _ := startServer(t, serveArgs(dir)...)
	wantOne(t, second.zeo, 1, tid)
}

func TestServeAppliesTheConfigurationFile(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	pid := filepath.Join(dir, "zeo.pid")
	path := filepath.Join(dir, "zeo.conf")
	conf := "<zeo>\naddress 127.0.0.1:0\npid-filename " + pid + "\n</zeo>\n<raidstorage main>\n" +
		"<mappingstorage a/>\n<mappingstorage b/>\n</raidstorage>\n<eventlog>\n<logfile>\npath " + dir + "/log\nformat json\n</logfile>\n</eventlog>\n"
	if err := os.WriteFile(path, []byte(conf), 0o666); err != nil {
		t.Fatal(err)
	}
	s, end := startServer(t, "serve", "-config", path, "-admin", "127.0.0.1:0")
	if status, out, _ := runContext(t.Context(), "details", "-admin", s.admin); status != exitClean || !strings.Contains(out, "main") {
		t.Errorf("status %d: %q", status, out)
	}
	if text, err := os.ReadFile(pid); err != nil || !regexp.MustCompile(`^\d+\n$`).Match(text) {
		t.Errorf("the pid file has %q (%v)", text, err)
	}
	end()
	if status := s.exitStatus(t); status != exitClean {
		t.Errorf("exit status %d:\n%s", status, s.log)
	}
	if _, err := os.Stat(pid); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("the pid file stays: %v", err)
	}
	if text, err := os.ReadFile(filepath.Join(dir, "log")); err != nil || !bytes.Contains(text, []byte(`"msg":"ready"`)) {
		t.Errorf("the log has %q (%v)", text, err)
	}
}

func TestServeExplainsStartupFailures(t *testing.T) {
	t.Parallel()
	taken, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { taken.Close() }) // the parallel subtests run later
	dir := t.TempDir()
	bad := filepath.Join(dir, "bad.conf")
	if err := os.WriteFile(bad, []byte("<zeo>\naddress 8100\nread-onli true\n</zeo>\n<mappingstorage 1/>\n"), 0o666); err != nil {
		t.Fatal(err)
	}
	for name, test := range map[string]struct {
		args   []string
		status int
		says   string
	}{
		"the ZEO address is in use":                         {[]string{"-data", filepath.Join(dir, "a"), "-listen", taken.Addr().String(), "-admin", "none"}, exitFindings, "address already in use"},
		"the admin address is in use":                       {[]string{"-data", filepath.Join(dir, "b"), "-listen", "127.0.0.1:0", "-admin", taken.Addr().String()}, exitFindings, "admin API: "},
		"an unknown key":                                    {[]string{"-config", bad}, exitUnknown, "bad.conf:3: "},
		"an unknown key gets a suggestion":                  {[]string{"-config", bad}, exitUnknown, "read-only"},
		"no such file":                                      {[]string{"-config", filepath.Join(dir, "none")}, exitUnknown, "no such file"},
		"-data with -config":                                {[]string{"-config", bad, "-data", dir}, exitUnknown, "-data cannot be combined with -config"},
		"an invalid address":                                {[]string{"-listen", "127.0.0.1:x"}, exitUnknown, "not an integer"},
		"-force with an unknown backend":                    {[]string{"-data", filepath.Join(dir, "c"), "-force", "9"}, exitUnknown, `no mirror has a backend "9"`},
		"a positional argument":                             {[]string{"now"}, exitUnknown, "run: zeoraid serve -config FILE"},
		"a file without -config":                            {[]string{bad}, exitUnknown, "run: zeoraid serve -config " + bad},
		"an address in use gets a hint to find the process": {[]string{"-data", filepath.Join(dir, "d"), "-listen", taken.Addr().String(), "-admin", "none"}, exitFindings, "run: ss -ltnp sport = :"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			status, _, stderr := runContext(t.Context(), append([]string{"serve"}, test.args...)...)
			if status != test.status || !strings.Contains(stderr, test.says) {
				t.Errorf("exit status %d, want %d with %q:\n%s", status, test.status, test.says, stderr)
			}
		})
	}
}

// voteWithoutFinish makes a client vote and never finish.
func voteWithoutFinish(t *testing.T, address string) {
	t.Helper()
	s, err := zeoclient.Open(t.Context(), zeoclient.Options{Addresses: []string{address}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { s.Close() })
	for oid := range raidstorage.OID(2) { // the first one commits, so that there is something to pack
		txn, err := s.Begin(t.Context(), raidstorage.Meta{})
		if err == nil {
			err = txn.Store(t.Context(), oid, 0, []byte(pickled))
		}
		if err == nil {
			_, err = txn.Vote(t.Context())
		}
		if err == nil && oid == 0 {
			_, err = txn.Finish(t.Context())
		}
		if err != nil {
			t.Fatal(err)
		}
	}
}
