package siblings_test

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/inspect/points"
	"github.com/zeoraid/raidstorage/internal/inspect/siblings"
	"github.com/zeoraid/raidstorage/internal/replica/health"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// site is a server whose mirrors each have two backends in memory, and a root object.
type site struct {
	*testing.T
	dbs     map[string]*database
	set     *siblings.Set
	tracker *points.Tracker
}

type database struct {
	*raidstorage.Mirror
	*mirrorfixture.World
	name string
}

// objects holds new records by oid.
type objects = map[storage.OID]string

func simulate(t *testing.T, test func(s *site, a, b *database)) {
	simulateWith(t, nil, test)
}

// simulateWith runs test with the mirrors a, b and c. configure may change them before they are opened.
func simulateWith(t *testing.T, configure func(*database), test func(s *site, a, b *database)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := &site{T: t, dbs: make(map[string]*database)}
		for _, name := range []string{"a", "b", "c"} {
			if s.dbs[name] = (&database{World: mirrorfixture.NewWorld(t, 2), name: name}); configure != nil {
				configure(s.dbs[name])
			}
		}
		s.start(false)
		for _, db := range s.dbs {
			db.put(objects{0: near()})
		}
		test(s, s.dbs["a"], s.dbs["b"])
	})
}

func (s *site) start(takeover bool) {
	s.set = siblings.NewSet()
	storages, start := make(map[string]storage.Storage), make(points.Point)
	for name, db := range s.dbs {
		siblings.Configure(&db.Config, s.set.Of(name))
		db.Mirror = db.Start()
		storages[name], start[name] = db.Mirror, db.Status().LastTID
	}
	s.tracker = points.New(start, takeover)
	for name, db := range s.dbs {
		health.Of(db.Mirror).(points.Tracked).Track(s.tracker.Mirror(name))
	}
	s.set.Opened(storages)
}

func (s *site) restart(takeover bool) {
	for _, db := range s.dbs {
		_ = db.Close() // it may have crashed
		db.Register.Renew()
		db.Heal()
	}
	s.start(takeover)
}

func (s *site) must(err error) {
	s.Helper()
	testutil.Must(s, err)
}

// near returns a record that refers to objects of its own database.
func near(oids ...storage.OID) string { return storagetest.Pickled("", oids...) }

// far returns a record that refers to an object of a database whose name no storage has.
func far(oid storage.OID, local ...storage.OID) string { return listed('n', oid, local) }

func listed(tag byte, oid storage.OID, local []storage.OID) string {
	raw := oid.Bytes()
	args := "U\x04elseC\x08" + string(raw[:])
	if tag == 'w' {
		args = "C\x08" + string(raw[:]) + "U\x04else"
	}
	return strings.TrimSuffix(near(local...), ".") + "U\x03far](U\x01" + string(tag) + args + "\x86eQs."
}

func (db *database) put(records objects) storage.TID {
	return storagetest.Commit(db.T, db.Mirror, records)
}

// vote returns a transaction that has voted to change the root object.
func (db *database) vote(record string) storage.Txn {
	ctx := db.T.Context()
	txn, err := db.Begin(ctx, storage.Meta{})
	if err == nil {
		err = txn.Store(ctx, 0, db.Serial(db.Mirror, 0), []byte(record))
	}
	if err == nil {
		_, err = txn.Vote(ctx)
	}
	if err != nil {
		db.T.Fatal(err)
	}
	return txn
}

func (db *database) undo(tid storage.TID) {
	storagetest.Transact(db.T, db.Mirror, storage.Meta{}, func(txn storage.Txn) error { return txn.(storage.UndoTxn).Undo(db.T.Context(), tid) })
}

func (db *database) pack() error {
	return db.Pack(db.T.Context(), storage.PackOptions{Through: storage.MaxTID, GC: true})
}

// packed packs db, and returns what the pack has reported at its cut.
func (db *database) packed() (p raidstorage.PackProgress) {
	db.T.Helper()
	db.before(storagetest.CallSwitch, func() { p = *db.Status().Pack })
	if err := db.pack(); err != nil {
		db.T.Fatal(err)
	}
	return p
}

// keepNotes gives db a membership store that can hold notes.
func (db *database) keepNotes() { db.Config.Membership = new(raidstorage.MemoryRegister) }

// startPack returns when the pack has ended, or waits for something.
func (db *database) startPack() (wait func() error) {
	result := make(chan error, 1)
	go func() { result <- db.pack() }()
	synctest.Wait()
	return func() error { return <-result }
}

// before runs f once, before the next such call to a backend.
func (db *database) before(call storagetest.Call, f func()) {
	var done atomic.Bool // the backends switch concurrently
	for _, b := range db.Config.Backends {
		db.Backend(b.Name).Inject(storagetest.Fault{Call: call, Kind: storagetest.Observe, Hook: func() {
			if done.CompareAndSwap(false, true) {
				f()
			}
		}})
	}
	db.T.Cleanup(func() {
		if !done.Load() {
			db.T.Errorf("mirror %s had no call %s", db.name, call)
		}
	})
}

// want checks which objects other than the root each backend has.
func (db *database) want(oids ...storage.OID) {
	db.T.Helper()
	for _, disk := range db.Disks {
		var got []storage.OID
		for oid := storage.OID(1); oid < 10; oid++ {
			_, err := disk.LoadBefore(context.Background(), oid, storage.MaxTID)
			if _, missing := errors.AsType[*storage.NotFoundError](err); !missing {
				got = append(got, oid)
			}
		}
		if !slices.Equal(got, oids) {
			db.T.Errorf("a backend of mirror %s has the objects %v, want %v", db.name, got, oids)
		}
	}
}

// countReads returns the number of transactions that have been read from the backends.
func (db *database) countReads() (n int) {
	for _, b := range db.Config.Backends {
		for _, c := range db.Backend(b.Name).Calls() {
			if c.Call == storagetest.CallNext || c.Call == storagetest.CallFindGarbage {
				n++
			}
		}
	}
	return n
}
