package mirrortests

import (
	"errors"
	"net"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
	"github.com/zeoraid/raidstorage/zeoclient"
	"github.com/zeoraid/raidstorage/zeoserver"
)

func TestClosedMirrorIsFailed(t *testing.T) {
	t.Parallel()
	m := storagetest.NewMirror(t, "a", "b")
	if err := m.Close(); err != nil {
		t.Fatal(err)
	}
	if s := m.Status(); s.Condition != raidstorage.Failed || !strings.Contains(s.Reason, "closed") {
		t.Errorf("a closed mirror is %v (%s)", s.Condition, s.Reason)
	}
}

func TestReusedBuffersDoNotChangeTheTestMirror(t *testing.T) {
	t.Parallel()
	ctx, m, buffer := t.Context(), storagetest.NewMirror(t, "a"), []byte("data")
	storagetest.Transact(t, m, storage.Meta{}, func(txn storage.Txn) error { return txn.Store(ctx, 1, 0, buffer) })
	clear(buffer)
	for range 2 {
		rev, err := storage.Load(ctx, m, 1)
		if string(rev.Data) != "data" || err != nil {
			t.Fatalf("Load returned %q, %v", rev.Data, err)
		}
		clear(rev.Data)
		for rec := range m.CurrentRecords(ctx, 0) {
			clear(rec.Data)
		}
	}
}

func TestBackendWithUnusableOptionsIsRejected(t *testing.T) {
	t.Parallel()
	for want, b := range map[string]storage.Backend{
		"no address":         zeoclient.Backend("bad", zeoclient.Options{}),
		"the path is empty":  filestorage.Backend("bad", "", filestorage.Options{}),
		"unknown durability": filestorage.Backend("bad", filepath.Join(t.TempDir(), "Data.fs"), filestorage.Options{Durability: 9}),
	} {
		_, errOpen := raidstorage.Open(t.Context(), raidstorage.Config{Membership: &raidstorage.MemoryRegister{}, Backends: []storage.Backend{b}})
		for _, err := range []error{errOpen, storagetest.NewMirror(t, "a").Add(t.Context(), b)} {
			if invalid, ok := errors.AsType[*storage.InvalidError](err); !ok || !strings.Contains(invalid.Reason, `backend "bad"`) || !strings.Contains(invalid.Reason, want) {
				t.Errorf("got %v, want a rejection with %q", err, want)
			}
		}
	}
	if _, err := raidstorage.OpenFileRegister(""); err == nil || !strings.Contains(err.Error(), "the path is empty") {
		t.Errorf("OpenFileRegister without a directory returned %v", err)
	}
}

func TestGarbageCollectionDoesNotCallOpaqueRecordsDamaged(t *testing.T) {
	t.Parallel()
	for _, b := range []storage.Backend{memstorage.Backend("mem"), filestorage.Backend("file", filepath.Join(t.TempDir(), "Data.fs"), filestorage.Options{})} {
		m := openMirrorOf(t, b)
		tid := storagetest.Commit(t, m, map[storage.OID]string{0: `{"count": 1}`})
		err := m.Pack(t.Context(), storage.PackOptions{Through: tid, GC: true})
		if err == nil || !strings.Contains(err.Error(), "not a ZODB pickle") || strings.Contains(err.Error(), "damaged") {
			t.Errorf("%s: Pack returned %v", b.Name, err)
		}
	}
}

// serverWithoutGC returns a backend with NoPackGC, whose ZEO server lacks that setting, and a function that stops the server.
func serverWithoutGC(t *testing.T, name string) (_ storage.Backend, stop func()) {
	t.Helper()
	remote := memstorage.New(name)
	server, err := zeoserver.New(zeoserver.Config{Storages: map[string]storage.Storage{"1": remote}, TempDir: t.TempDir()})
	if err != nil {
		t.Fatal(err)
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	var serving sync.WaitGroup
	serving.Go(func() { server.Serve(l) })
	stop = func() { server.Close(); serving.Wait() }
	t.Cleanup(stop)
	return zeoclient.Backend(name, zeoclient.Options{Addresses: []string{l.Addr().String()}, NoPackGC: true}), stop
}

func commitGarbage(t *testing.T, m *raidstorage.Mirror) {
	t.Helper()
	storagetest.Commit(t, m, map[storage.OID]string{0: storagetest.Pickled("root"), 1: storagetest.Pickled("garbage")})
	storagetest.Commit(t, m, map[storage.OID]string{0: storagetest.Pickled("later")})
}

func TestGarbageThatAServerWouldKeepIsNotCollected(t *testing.T) {
	t.Parallel()
	remote, stop := serverWithoutGC(t, "remote")
	cfg := filesAt(t.TempDir(), "Data.fs")
	cfg.Backends = append(cfg.Backends, remote)
	wantRefusal := func(m *raidstorage.Mirror) {
		t.Helper()
		err := m.Pack(t.Context(), storage.PackOptions{Through: storage.MaxTID, GC: true})
		if err == nil || !strings.Contains(err.Error(), "backend remote cannot collect garbage") {
			t.Errorf("Pack returned %v", err)
		}
		mirrorfixture.WantData(t, m, 1, storagetest.Pickled("garbage"))
	}
	m := mirrorfixture.Open(t, cfg)
	commitGarbage(t, m)
	wantRefusal(m)

	wantSame(t, "close", m.Close(), nil)
	stop()
	wantRefusal(mirrorfixture.Open(t, cfg))
}

// A ZEO client's pack always asks for GC, so a server could otherwise never pack such a mirror.
func TestMirrorWhoseServersAllKeepTheirGarbageIsPackedWithGC(t *testing.T) {
	t.Parallel()
	one, _ := serverWithoutGC(t, "one")
	two, _ := serverWithoutGC(t, "two")
	m := openMirrorOf(t, one, two)
	commitGarbage(t, m)
	wantSame(t, "pack", m.Pack(t.Context(), storage.PackOptions{Through: storage.MaxTID, GC: true}), nil)
}

func TestAsynchronousServerThatKeepsItsGarbageStopsNoCollection(t *testing.T) {
	t.Parallel()
	offsite, _ := serverWithoutGC(t, "offsite")
	offsite.Role = storage.RoleAsync
	cfg := filesAt(t.TempDir(), "Data.fs")
	cfg.Backends = append(cfg.Backends, offsite)
	m := mirrorfixture.Open(t, cfg)
	commitGarbage(t, m)
	wantSame(t, "pack", m.Pack(t.Context(), storage.PackOptions{Through: storage.MaxTID, GC: true}), nil)
	if _, err := m.LoadBefore(t.Context(), 1, storage.MaxTID); err == nil {
		t.Error("the mirror has kept its garbage")
	}
}

// The servers keep their garbage because another database may refer to it.
func TestAsynchronousBackendIsNotTheOnlyOneThatCollects(t *testing.T) {
	t.Parallel()
	remote, _ := serverWithoutGC(t, "remote")
	cfg := filesAt(t.TempDir(), "Data.fs")
	cfg.Backends[0].Role = storage.RoleAsync
	cfg.Backends = append(cfg.Backends[:1], remote)
	m := mirrorfixture.Open(t, cfg)
	commitGarbage(t, m)
	err := m.Pack(t.Context(), storage.PackOptions{Through: storage.MaxTID, GC: true})
	if err == nil || !strings.Contains(err.Error(), "backend remote cannot collect garbage") {
		t.Errorf("Pack returned %v", err)
	}
}

func TestOpaqueRecordsArePackedOnAServerThatCollectsNoGarbage(t *testing.T) {
	t.Parallel()
	remote, _ := serverWithoutGC(t, "remote")
	m := openMirrorOf(t, memstorage.Backend("local"), remote)
	storagetest.Commit(t, m, map[storage.OID]string{1: "other"})
	old := storagetest.Commit(t, m, map[storage.OID]string{0: "old"})
	storagetest.Commit(t, m, map[storage.OID]string{0: "new"})
	if err := m.Pack(t.Context(), storage.PackOptions{Through: storage.MaxTID}); err != nil {
		t.Fatal(err)
	}
	if data, err := storage.LoadSerial(t.Context(), m, 0, old); err == nil {
		t.Errorf("a backend still has the revision %q", data)
	}
	mirrorfixture.WantData(t, m, 1, "other")
	wantSame(t, "condition", m.Status().Condition, raidstorage.Optimal)
}

// Without a root object, the mirror cannot commit an anchor (rule K6).
func TestPackWithoutGCReachesTheLastTransactionOfADatabaseWithoutARoot(t *testing.T) {
	t.Parallel()
	remote, _ := serverWithoutGC(t, "remote")
	m := openMirrorOf(t, memstorage.Backend("local"), remote)
	old := storagetest.Commit(t, m, map[storage.OID]string{1: "old", 2: "other"})
	last := storagetest.Commit(t, m, map[storage.OID]string{1: "new"})
	wantSame(t, "pack", m.Pack(t.Context(), storage.PackOptions{Through: last}), nil)
	if data, err := storage.LoadSerial(t.Context(), m, 1, old); err == nil {
		t.Errorf("a backend still has the revision %q", data)
	}

	deletion, err := storage.Transact(t.Context(), m, storage.Meta{}, func(tx *storage.Tx) error { return tx.Delete(2) })
	wantSame(t, "delete", err, nil)
	wantSame(t, "pack", m.Pack(t.Context(), storage.PackOptions{Through: deletion}), nil)
	if m.Status().Membership.PackHorizon >= deletion {
		t.Error("the pack has reached a last transaction that a server may remove entirely")
	}
}

func openMirrorOf(t *testing.T, backends ...storage.Backend) *raidstorage.Mirror {
	t.Helper()
	m, err := raidstorage.Open(t.Context(), raidstorage.Config{
		Membership: &raidstorage.MemoryRegister{}, Backends: backends, Timeouts: raidstorage.Timeouts{PackSettle: 1},
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { m.Close() })
	return m
}
