package zeoserver_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
	"github.com/zeoraid/raidstorage/zeoclient"
	"github.com/zeoraid/raidstorage/zeoserver"
)

func TestPackWarnsOfTransactionsInTheFuture(t *testing.T) {
	t.Parallel()
	ahead := &memstorage.Storage{Clock: func() time.Time { return time.Now().AddDate(3, 0, 0) }}
	storagetest.Commit(t, ahead, map[storage.OID]string{0: emptyRecord})
	srv := serve(t, zeoserver.Config{Storages: map[string]storage.Storage{"1": ahead}})
	srv.connect(t).must("pack", zeowire.Float(float64(time.Now().Unix())), zeowire.Bool(true))
	srv.logged(t, "dated in the future")
}

// serveRevisions serves a storage with two revisions of the root object, whose tids are ahead of the clock by
// the given time. left counts the revisions.
func serveRevisions(t *testing.T, ahead time.Duration) (srv *server, left func() int) {
	s := &memstorage.Storage{Clock: func() time.Time { return time.Now().Add(ahead) }}
	for i := range 2 {
		storagetest.Commit(t, s, map[storage.OID]string{0: storagetest.Pickled(strings.Repeat("x", i))})
	}
	return serve(t, zeoserver.Config{Storages: map[string]storage.Storage{"1": s}}), func() int {
		history, err := s.History(t.Context(), 0, 10)
		if err != nil {
			t.Fatal(err)
		}
		return len(history)
	}
}

func secondsFromNow(d time.Duration) zeowire.Value {
	return zeowire.Float(float64(time.Now().Add(d).Unix()))
}

func TestPackTimeInTheFutureIsRefused(t *testing.T) {
	t.Parallel()
	srv, left := serveRevisions(t, 0)
	c := srv.connect(t)
	milliseconds := zeowire.Float(float64(time.Now().UnixMilli())) // later than MaxTID
	for _, at := range []zeowire.Value{secondsFromNow(4 * time.Hour), secondsFromNow(8760 * time.Hour), milliseconds} {
		for _, wait := range []bool{true, false} {
			c.failsWith(zeowire.ClassStorage, "is in the future; check the clocks", "pack", at, zeowire.Bool(wait))
		}
	}
	srv.logged(t, `outcome=refused err="pack time `)
	if n := left(); n != 2 {
		t.Errorf("%d revisions are left, want 2", n)
	}
}

func TestPackTimeMayBeAheadOfTheClock(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		tids, time time.Duration
	}{
		"as in the tests of ZODB": {0, 10000 * time.Second},
		"if the tids are":         {240 * time.Hour, 264 * time.Hour},
	} {
		t.Run(name, func(t *testing.T) {
			srv, left := serveRevisions(t, c.tids)
			srv.connect(t).must("pack", secondsFromNow(c.time), zeowire.Bool(true))
			if n := left(); n != 1 {
				t.Errorf("%d revisions are left, want 1", n)
			}
		})
	}
}

func TestGoClientPacksToMaxTID(t *testing.T) {
	t.Parallel()
	srv, left := serveRevisions(t, 0)
	c, err := zeoclient.Open(t.Context(), zeoclient.Options{Addresses: []string{srv.addr}})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	if err := c.Pack(t.Context(), storage.PackOptions{Through: storage.MaxTID, GC: true}); err != nil || left() != 1 {
		t.Errorf("%d revisions are left, want 1: %v", left(), err)
	}
}

func TestMirrorOfAServerPacksToMaxTID(t *testing.T) {
	t.Parallel()
	srv, left := serveRevisions(t, 0)
	open := func(ctx context.Context) (storage.Storage, error) {
		return zeoclient.Open(ctx, zeoclient.Options{Addresses: []string{srv.addr}})
	}
	m, err := raidstorage.Open(t.Context(), raidstorage.Config{Membership: &raidstorage.MemoryRegister{}, Backends: []storage.Backend{{Name: "a", Open: open}}})
	if err != nil {
		t.Fatal(err)
	}
	defer m.Close()
	if err := m.Pack(t.Context(), storage.PackOptions{Through: storage.MaxTID, GC: true}); err != nil || left() != 1 {
		t.Errorf("%d revisions are left, want 1: %v", left(), err)
	}
}

func TestClientsGetTheSizeAfterTheMirrorsOwnPack(t *testing.T) {
	t.Parallel()
	m := storagetest.NewMirror(t, "a", "b")
	storagetest.Commit(t, m, map[storage.OID]string{0: storagetest.Pickled("root"), 1: storagetest.Pickled("garbage")})
	last := storagetest.Commit(t, m, map[storage.OID]string{0: storagetest.Pickled("later")})
	c := serve(t, serving(m)).connect(t)
	if err := m.Pack(t.Context(), storage.PackOptions{Through: last, GC: true}); err != nil {
		t.Fatal(err)
	}
	_, bytes, err := m.Size(t.Context())
	want := zeowire.Tuple(zeowire.Dict(zeowire.Entry("length", number(1)), zeowire.Entry("size", number(bytes))))
	if got := c.nextAsync(zeowire.Info).Args; err != nil || !got.Equal(want) {
		t.Errorf("the client got %v, want %v (%v)", got, want, err)
	}
}

func TestNoPackGCOnEitherSideKeepsUnreferencedObjects(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ server, client, gc bool }{
		"server":          {server: true, gc: true},
		"client":          {client: true},
		"client, with GC": {client: true, gc: true},
		"neither":         {gc: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := memstorage.New("memory")
			old := storagetest.Commit(t, s, map[storage.OID]string{0: storagetest.Pickled("old"), 1: storagetest.Pickled("unreferenced")})
			storagetest.Commit(t, s, map[storage.OID]string{0: storagetest.Pickled("new")})
			srv := serve(t, zeoserver.Config{Storages: map[string]storage.Storage{"1": s}, NoPackGC: c.server})
			client, err := zeoclient.Open(t.Context(), zeoclient.Options{Addresses: []string{srv.addr}, NoPackGC: c.client})
			if err != nil {
				t.Fatal(err)
			}
			defer client.Close()
			if err := client.Pack(t.Context(), storage.PackOptions{Through: storage.MaxTID, GC: c.gc}); err != nil {
				t.Fatal(err)
			}
			if _, err := storage.LoadSerial(t.Context(), s, 0, old); !errors.Is(err, storage.ErrNotFound) {
				t.Errorf("loading the old revision returned %v", err)
			}
			if _, err := storage.Load(t.Context(), s, 1); (err == nil) != (c.server || c.client) {
				t.Errorf("loading the unreferenced object returned %v", err)
			}
		})
	}
}

// Python's server accepts both calls, and a storage neither.
func TestClientMayAskForAnEmptyPackOrHistory(t *testing.T) {
	t.Parallel()
	srv, _ := serveRevisions(t, 0)
	c := srv.connect(t)
	c.must("pack", zeowire.Float(-1e10), zeowire.Bool(true))
	if items, _ := c.must("history", zeowire.OID(0), zeowire.Int(0)).Items(); len(items) != 0 {
		t.Errorf("the history has %d entries", len(items))
	}
}
