//go:build interop

package zeoclient_test

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
	"github.com/zeoraid/raidstorage/zeoclient"
)

// blobRecord is what ZODB stores for a blob.
const blobRecord = "\x80\x03cZODB.blob\nBlob\n.\x80\x03N."

// A mirror of two servers loses one, continues, and resyncs it from empty; then the same happens to
// the other. Blobs are either sent to both servers, or shared with one through its directory.
func TestMirrorOverPythonServers(t *testing.T) {
	t.Parallel()
	t.Run("blobs are sent", func(t *testing.T) {
		t.Parallel()
		mirrorPythonServers(t, false)
	})
	t.Run("one blob directory is shared", func(t *testing.T) {
		t.Parallel()
		mirrorPythonServers(t, true)
	})
}

func mirrorPythonServers(t *testing.T, shared bool) {
	dirs := map[string]string{"1": testutil.ShortDir(t), "2": testutil.ShortDir(t)}
	servers := map[string]*runzeo{
		"1": startRunzeo(t, dirs["1"], 1, "msgpack false"), "2": startRunzeo(t, dirs["2"], 1, "msgpack true"),
	}
	cfg := raidstorage.Config{StateDir: t.TempDir(), TempDir: t.TempDir(), AutoRecover: raidstorage.AutoRecoverOff}
	for _, name := range []string{"1", "2"} {
		opts := zeoclient.Options{Addresses: []string{servers[name].address}, TempDir: t.TempDir(), CacheBytes: 1 << 20}
		if shared && name == "1" {
			opts.SharedBlobDir = filepath.Join(dirs[name], "blobs1")
		}
		cfg.Backends = append(cfg.Backends, storage.Backend{Name: name, Open: func(ctx context.Context) (storage.Storage, error) {
			return zeoclient.Open(ctx, opts)
		}})
	}
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	mirror, err := raidstorage.Open(ctx, cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer func() {
		if err := mirror.Close(); err != nil {
			t.Error(err)
		}
	}()
	storagetest.Commit(t, mirror, map[storage.OID]string{4: storagetest.Pickled("changed and undone")})
	n := 0
	work := func() {
		t.Helper()
		for range 20 {
			commitSome(t, mirror, n)
			n++
		}
	}
	work()
	for _, name := range []string{"1", "2"} {
		servers[name].kill()
		work() // the first of these commits detects the failure
		if status := mirror.Status(); status.Condition == raidstorage.Optimal || len(status.Membership.InSync) != 1 {
			t.Fatalf("without server %s the mirror is %v", name, status.Condition)
		}
		empty(t, dirs[name])
		servers[name] = startRunzeo(t, dirs[name], 1, "msgpack true")
		if err := mirror.Recover(ctx, name); err != nil {
			t.Fatalf("recover %s: %v", name, err)
		}
		work()
		if status := mirror.Status(); status.Condition != raidstorage.Optimal {
			t.Fatalf("after the recovery the mirror is %v: %s", status.Condition, status.Reason)
		}
	}
	if report, err := mirror.Verify(ctx, raidstorage.VerifyOptions{}); err != nil || report.Findings > 0 {
		t.Errorf("a verification finds %v, %v", report.Listed, err)
	}
	compareServers(t, servers, n)
	wantNoTemps(t, dirs["1"])
	for _, server := range servers {
		server.wantQuiet(t)
	}
}

// wantNoTemps checks that no staged blob files remain.
func wantNoTemps(t testing.TB, dir string) {
	t.Helper()
	if err := filepath.WalkDir(dir, func(path string, _ os.DirEntry, err error) error {
		if strings.HasPrefix(filepath.Base(path), "raidstorage-") {
			t.Errorf("%s is left", path)
		}
		return err
	}); err != nil {
		t.Error(err)
	}
}

// commitSome commits a transaction of one of several kinds.
func commitSome(t testing.TB, s storage.Storage, n int) {
	t.Helper()
	ctx := t.Context()
	meta := storage.Meta{User: []byte("u"), Description: fmt.Append(nil, "commit ", n), Extension: []byte("\x80\x03}X\x01\x00\x00\x00nK\x05s.")}
	switch n % 4 {
	case 3: // undoes the previous transaction
		undoer, err := storage.Can[storage.Undoer](s)
		if err != nil {
			t.Fatal(err)
		}
		log, err := undoer.UndoLog(ctx, 0, 1, nil)
		if err != nil || len(log) != 1 {
			t.Fatalf("undo log: %v, %v", log, err)
		}
		storagetest.Transact(t, s, meta, func(txn storage.Txn) error { return storage.Undo(ctx, txn, log[0].TID) })
	case 2:
		storagetest.Transact(t, s, meta, func(txn storage.Txn) error {
			oid := storage.OID(1000 + n)
			return storage.StoreBlob(ctx, txn, oid, 0, []byte(blobRecord), strings.NewReader(strings.Repeat(fmt.Sprint("blob ", n), 20000)))
		})
		storagetest.Commit(t, s, map[storage.OID]string{4: storagetest.Pickled(fmt.Sprint("after a blob ", n))})
	default:
		storagetest.Transact(t, s, meta, func(txn storage.Txn) error {
			for oid := storage.OID(1); oid < 4; oid++ {
				rev, err := s.LoadBefore(ctx, oid, storage.MaxTID)
				if err != nil && storage.Classify(err) != storage.ClassAnswer {
					return err
				}
				if err := txn.Store(ctx, oid, rev.Serial, []byte(storagetest.Pickled(fmt.Sprint("data ", n)))); err != nil {
					return err
				}
			}
			return nil
		})
	}
}

// empty removes a server's database.
func empty(t testing.TB, dir string) {
	t.Helper()
	entries, err := os.ReadDir(dir)
	if err != nil {
		t.Fatal(err)
	}
	for _, e := range entries {
		if err := os.RemoveAll(filepath.Join(dir, e.Name())); err != nil {
			t.Fatal(err)
		}
	}
}

// compareServers compares the logs of the servers, blobs included.
func compareServers(t testing.TB, servers map[string]*runzeo, atLeast int) {
	t.Helper()
	var logs [][]storagetest.LogTransaction
	for _, name := range []string{"1", "2"} {
		s := open(t, zeoclient.Options{Addresses: []string{servers[name].address}, TempDir: t.TempDir()})
		log, err := storagetest.Log(t.Context(), s)
		if err != nil {
			t.Fatal(err)
		}
		if err := s.Close(); err != nil {
			t.Error(err)
		}
		logs = append(logs, log)
	}
	if len(logs[0]) < atLeast {
		t.Errorf("the log has %d transactions, want %d", len(logs[0]), atLeast)
	}
	if diff := cmp.Diff(logs[0], logs[1]); diff != "" {
		t.Errorf("the servers differ (-1 +2):\n%s", diff)
	}
}

// mirrorOf opens a mirror of servers that is closed when the test ends.
func mirrorOf(t testing.TB, servers map[string]*runzeo, change func(*raidstorage.Config)) *raidstorage.Mirror {
	t.Helper()
	cfg := raidstorage.Config{StateDir: t.TempDir(), TempDir: t.TempDir()}
	for _, name := range []string{"1", "2"} {
		opts := zeoclient.Options{Addresses: []string{servers[name].address}, TempDir: t.TempDir()}
		cfg.Backends = append(cfg.Backends, storage.Backend{Name: name, Open: func(ctx context.Context) (storage.Storage, error) {
			return zeoclient.Open(ctx, opts)
		}})
	}
	if change != nil {
		change(&cfg)
	}
	m, err := raidstorage.Open(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := m.Close(); err != nil {
			t.Error(err)
		}
	})
	return m
}

// waitState waits until a backend is in a state, without making calls to the backends.
func waitState(t testing.TB, m *raidstorage.Mirror, name string, want raidstorage.State) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	events := m.Watch(ctx)
	for {
		for _, b := range m.Status().Backends {
			if b.Name == name && b.State == want {
				return
			}
		}
		if _, ok := <-events; !ok {
			t.Fatalf("%s is not %v: %+v", name, want, m.Status().Backends)
		}
	}
}

// The outage is so short that no call fails.
func TestIdleMirrorDetectsAServerThatReturnsEmpty(t *testing.T) {
	t.Parallel()
	dirs := map[string]string{"1": testutil.ShortDir(t), "2": testutil.ShortDir(t)}
	servers := map[string]*runzeo{"1": startRunzeo(t, dirs["1"], 1, ""), "2": startRunzeo(t, dirs["2"], 1, "")}
	m := mirrorOf(t, servers, func(cfg *raidstorage.Config) { cfg.AutoRecover = raidstorage.AutoRecoverOff })
	for n := range 20 {
		storagetest.Commit(t, m, map[storage.OID]string{storage.OID(n): storagetest.Pickled("x")})
	}
	servers["2"].kill()
	empty(t, dirs["2"])
	servers["2"] = startRunzeo(t, dirs["2"], 1, "")
	waitState(t, m, "2", raidstorage.StateFailed)
	if err := m.Recover(t.Context(), "2"); err != nil {
		t.Fatal(err)
	}
	compareServers(t, servers, 20)
}

// This happens in a migration, if some clients still have the old server's address.
func TestIdleMirrorDetectsADirectWriteToAServer(t *testing.T) {
	t.Parallel()
	servers := map[string]*runzeo{"1": startRunzeo(t, testutil.ShortDir(t), 1, ""), "2": startRunzeo(t, testutil.ShortDir(t), 1, "")}
	m := mirrorOf(t, servers, nil)
	storagetest.Commit(t, m, map[storage.OID]string{1: storagetest.Pickled("ours")})
	old := open(t, zeoclient.Options{Addresses: []string{servers["2"].address}, TempDir: t.TempDir()})
	storagetest.Commit(t, old, map[storage.OID]string{1: storagetest.Pickled("foreign")})
	if err := old.Close(); err != nil {
		t.Error(err)
	}
	waitState(t, m, "2", raidstorage.StateFailed)
}

// A Python server answers nothing while it stores the objects of a transaction.
func TestALargeCommitMayTakeLongerThanTheTimeouts(t *testing.T) {
	t.Parallel()
	servers := map[string]*runzeo{"1": startRunzeo(t, testutil.ShortDir(t), 1, ""), "2": startRunzeo(t, testutil.ShortDir(t), 1, "")}
	const short = 300 * time.Millisecond // the server needs seconds for this many objects
	m := mirrorOf(t, servers, func(cfg *raidstorage.Config) {
		cfg.Timeouts = raidstorage.Timeouts{Vote: short, Finish: short}
		for i, name := range []string{"1", "2"} {
			opts := zeoclient.Options{Addresses: []string{servers[name].address}, TempDir: t.TempDir(), CallTimeout: short}
			cfg.Backends[i].Open = func(ctx context.Context) (storage.Storage, error) { return zeoclient.Open(ctx, opts) }
		}
	})
	storagetest.Transact(t, m, storage.Meta{}, func(txn storage.Txn) error {
		for oid := range storage.OID(30_000) {
			if err := txn.Store(t.Context(), oid, 0, []byte(storagetest.Pickled("one of many"))); err != nil {
				return err
			}
		}
		return nil
	})
	if in := m.Status().Membership.InSync; len(in) != 2 {
		t.Errorf("in sync are %v: %s", in, m.Status().Reason)
	}
}

// The connection stays open, but the server does not respond.
func TestHungServerIsDroppedWithinSeconds(t *testing.T) {
	t.Parallel()
	servers := map[string]*runzeo{"1": startRunzeo(t, testutil.ShortDir(t), 1, ""), "2": startRunzeo(t, testutil.ShortDir(t), 1, "")}
	m := mirrorOf(t, servers, nil)
	storagetest.Commit(t, m, map[storage.OID]string{1: storagetest.Pickled("before")})
	if err := servers["2"].cmd.Process.Signal(syscall.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	start := time.Now()
	storagetest.Commit(t, m, map[storage.OID]string{2: storagetest.Pickled("after")})
	if took := time.Since(start); took > 20*time.Second { // the default timeout is 30 s
		t.Errorf("the commit took %v", took)
	}
	if in := m.Status().Membership.InSync; len(in) != 1 {
		t.Errorf("in sync are %v", in)
	}
}

// Otherwise it would join, and fail every vote.
func TestAServerOfAMappingStorageIsRefusedAtTheStart(t *testing.T) {
	t.Parallel()
	server := startRunzeoAs(t, testutil.ShortDir(t), 1, "", "-c", `import sys
open(sys.argv[-1], "a").write("<mappingstorage mapping>\n</mappingstorage>\n<demostorage demo>\n</demostorage>\n")
from ZEO.runzeo import main
main()`)
	var cases sync.WaitGroup // they only wait, so they share one of the parallel slots
	defer cases.Wait()
	for _, section := range []string{"mapping", "demo"} {
		cases.Go(func() {
			t.Run(section, func(t *testing.T) {
				cfg := raidstorage.Config{StateDir: t.TempDir(), Timeouts: raidstorage.Timeouts{Open: 5 * time.Second}}
				for _, name := range []string{"1", section} {
					opts := zeoclient.Options{Addresses: []string{server.address}, Storage: name, TempDir: t.TempDir()}
					cfg.Backends = append(cfg.Backends, storage.Backend{Name: "member " + name, Open: func(ctx context.Context) (storage.Storage, error) {
						return zeoclient.Open(ctx, opts)
					}})
				}
				m, err := raidstorage.Open(t.Context(), cfg)
				if err == nil {
					t.Errorf("a mirror with a %sstorage has started", section)
					_ = m.Close()
				} else if !strings.Contains(err.Error(), "member "+section) || !strings.Contains(err.Error(), "cannot be a mirror backend") {
					t.Errorf("the error is %v", err)
				}
			})
		})
	}
}

// If all servers are silent, the likely cause is local load or the network.
func TestServersThatAreAllSilentAreKept(t *testing.T) {
	t.Parallel()
	servers := map[string]*runzeo{"1": startRunzeo(t, testutil.ShortDir(t), 1, ""), "2": startRunzeo(t, testutil.ShortDir(t), 1, "")}
	m := mirrorOf(t, servers, nil)
	storagetest.Commit(t, m, map[storage.OID]string{1: storagetest.Pickled("before")})
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	events := m.Watch(ctx)
	signal := func(s syscall.Signal) {
		for _, server := range servers {
			if err := server.cmd.Process.Signal(s); err != nil {
				t.Error(err)
			}
		}
	}
	signal(syscall.SIGSTOP)
	for reported := map[string]bool{}; len(reported) < 2; {
		e, ok := <-events
		if !ok || e.Kind == raidstorage.EventState && e.To != raidstorage.StateInSync {
			signal(syscall.SIGCONT)
			t.Fatalf("the events ended, or a backend left the in-sync set: reported %v, event %+v", reported, e)
		}
		reported[e.Backend] = e.Kind == raidstorage.EventState
	}
	signal(syscall.SIGCONT)
	storagetest.Commit(t, m, map[storage.OID]string{2: storagetest.Pickled("after")})
	if in := m.Status().Membership.InSync; len(in) != 2 {
		t.Errorf("in sync are %v", in)
	}
}
