//go:build interop

package librarytests

import (
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zeoclient"
)

// startRunzeo serves the file at path on the socket path.sock, until stop is called or the test ends.
func startRunzeo(t *testing.T, path string) (stop func()) {
	conf := fmt.Sprintf("<zeo>\naddress %[1]s.sock\n</zeo>\n<filestorage>\npath %[1]s\nblob-dir %[1]s.blobs\npack-gc false\n</filestorage>\n"+
		"<eventlog>\nlevel critical\n</eventlog>\n", path)
	testutil.Must(t, os.WriteFile(path+".conf", []byte(conf), 0o600))
	cmd := exec.Command(testutil.Python(t), "-m", "ZEO.runzeo", "-C", path+".conf")
	cmd.Stderr, cmd.SysProcAttr = os.Stderr, &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	testutil.Must(t, cmd.Start())
	stop = sync.OnceFunc(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	})
	t.Cleanup(stop)
	testutil.Eventually(t, timeout, 20*time.Millisecond, "runzeo listens", func() bool {
		nc, err := net.Dial("unix", path+".sock")
		return err == nil && nc.Close() == nil
	})
	return stop
}

// runzeo returns the setup of a client of Python's server, or of a reader of its file.
func runzeo(cacheBytes int64, readFile bool) setup {
	return func(t *testing.T) *database {
		path := filepath.Join(testutil.ShortDir(t), "Data.fs")
		stop := startRunzeo(t, path)
		client := func(cacheBytes int64) storage.Storage {
			return connect(t, zeoclient.Options{Addresses: []string{path + ".sock"}, CacheBytes: cacheBytes, NoPackGC: true})
		}
		db := &database{owner: client(cacheBytes), user: client(cacheBytes), readOnly: readFile, python: true}
		if readFile {
			db.user = openFile(t, path, true)
		}
		db.restore = func(tid storage.TID) {
			testutil.Must(t, db.owner.Close())
			stop()
			restoreFile(t, path, tid)
			stop = startRunzeo(t, path)
			db.owner = client(cacheBytes)
		}
		return db
	}
}

func TestPromisesHoldOnPythonServer(t *testing.T) {
	t.Parallel()
	runSuite(t, map[string]setup{
		"client":            runzeo(0, false),
		"client with cache": runzeo(1<<20, false),
		"read-only file":    runzeo(0, true),
	})
}

func TestCacheAndSubscribersLearnWhatPythonDoesNotList(t *testing.T) {
	t.Parallel()
	e := newEnv(t, runzeo(1<<20, false)(t))
	reported := make(chan storage.Invalidation, 2)
	defer storage.Forwarder{Inner: e.user}.Subscribe(func(inv storage.Invalidation) { reported <- inv })()
	e.commit(objects{1: "moved", 3: "unchanged"})
	e.view(e.user, 1, 3)
	moved := e.commit(objects{1: "", 2: "moved"})
	for inv := (storage.Invalidation{}); inv.TID != moved; {
		select {
		case inv = <-reported:
		case <-e.ctx.Done():
			t.Fatal("the move was not reported")
		}
		if inv.TID == moved && len(inv.OIDs) != 2 {
			t.Errorf("the move is reported as %v", inv)
		}
	}
	cached := func(oid storage.OID) bool {
		_, err := e.user.LoadBefore(loadhint.Optional(e.ctx), oid, moved+1)
		return err == nil
	}
	testutil.Eventually(t, timeout, time.Millisecond, "the cache serves the unchanged object again", func() bool { return cached(3) })
	if cached(1) {
		t.Error("the cache serves the deleted object")
	}
}

func TestFeedOutlastsTheRenamesOfPythonsPack(t *testing.T) {
	t.Parallel()
	path := filepath.Join(testutil.ShortDir(t), "Data.fs")
	startRunzeo(t, path)
	client := connect(t, zeoclient.Options{Addresses: []string{path + ".sock"}})
	e := newEnv(t, &database{owner: client, user: client, python: true})
	tid := e.commit(objects{1: "a"})
	testutil.Must(t, os.Rename(path, path+".old"))
	renamed := make(chan error, 1)
	time.AfterFunc(50*time.Millisecond, func() { renamed <- os.Rename(path+".old", path) })
	_, err := e.copyTo(memstorage.New("copy"))
	testutil.Must(t, errors.Join(err, <-renamed))
	e.follow(tid - 1).want(tid)
}
