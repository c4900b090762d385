//go:build interop

package zeoclient_test

import (
	"bufio"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/zeoclient"
)

// runzeo is a real ZEO server with several file storages, numbered from 1.
type runzeo struct {
	address string
	dir     string
	cmd     *exec.Cmd
	used    atomic.Int64
	count   int64
	log     strings.Builder
	ended   chan struct{} // closed when log is complete
}

// startRunzeo starts a server on the existing files in dir, and stops it when the test ends.
func startRunzeo(t testing.TB, dir string, storages int, options string) *runzeo {
	t.Helper()
	return startRunzeoAs(t, dir, storages, options, "-m", "ZEO.runzeo")
}

// startRunzeoAs is like startRunzeo, but runs a custom Python script.
func startRunzeoAs(t testing.TB, dir string, storages int, options string, script ...string) *runzeo {
	t.Helper()
	socket := filepath.Join(dir, "zeo.sock") // short enough, because the test chooses dir
	var conf strings.Builder
	fmt.Fprintf(&conf, "<zeo>\naddress %s\n%s\n</zeo>\n", socket, options)
	for n := range storages {
		fmt.Fprintf(&conf, "<filestorage %d>\npath %s/%d.fs\nblob-dir %s/blobs%d\n</filestorage>\n", n+1, dir, n+1, dir, n+1)
	}
	conf.WriteString("<eventlog>\nlevel info\n<logfile>\npath STDOUT\n</logfile>\n</eventlog>\n")
	path := filepath.Join(dir, "zeo.conf")
	if err := os.WriteFile(path, []byte(conf.String()), 0o600); err != nil {
		t.Fatal(err)
	}
	r := &runzeo{address: socket, dir: dir, count: int64(storages), ended: make(chan struct{})}
	r.cmd = exec.Command(testutil.Python(t), append(script, "-C", path)...)
	r.cmd.Stderr = os.Stderr
	r.cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	out, err := r.cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := r.cmd.Start(); err != nil {
		t.Fatal(err)
	}
	listens := make(chan struct{})
	go func() { // ends with the process
		defer close(r.ended)
		once := sync.OnceFunc(func() { close(listens) })
		for lines := bufio.NewScanner(out); lines.Scan(); {
			r.log.WriteString(lines.Text() + "\n")
			if strings.Contains(lines.Text(), "listening on") {
				once()
			}
			if os.Getenv("RAIDSTORAGE_VERBOSE") != "" {
				fmt.Fprintln(os.Stderr, lines.Text())
			}
		}
	}()
	t.Cleanup(r.kill)
	select {
	case <-listens:
	case <-r.ended:
		t.Fatalf("runzeo did not start:\n%s", r.log.String())
	}
	return r
}

// kill stops the server at once. It is idempotent.
func (r *runzeo) kill() {
	_ = r.cmd.Process.Kill()
	<-r.ended
	_ = r.cmd.Wait()
}

// wantQuiet ends the server, whose log must have no errors.
func (r *runzeo) wantQuiet(t testing.TB) {
	t.Helper()
	r.kill()
	log := r.log.String()
	for _, word := range []string{" ERROR ", " CRITICAL ", "Traceback"} {
		if n := strings.Count(log, word); n > 0 {
			at := strings.Index(log, word)
			t.Errorf("the server's log has %d times %q, first:\n%.3000s", n, word, log[max(0, at-100):])
			return
		}
	}
}

// options returns the options for an unused storage.
func (r *runzeo) options(t testing.TB) zeoclient.Options {
	t.Helper()
	n := r.used.Add(1)
	if n > r.count {
		t.Fatalf("the server has no more than %d storages", r.count)
	}
	return zeoclient.Options{Addresses: []string{r.address}, Storage: fmt.Sprint(n), TempDir: t.TempDir()}
}
