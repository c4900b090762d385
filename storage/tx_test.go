package storage_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"net"
	"reflect"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/anishathalye/porcupine"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
	"github.com/zeoraid/raidstorage/zeoclient"
	"github.com/zeoraid/raidstorage/zeoserver"
)

func openFileMirror(t *testing.T) storage.Storage {
	t.Helper()
	dir := t.TempDir()
	m, err := raidstorage.Open(t.Context(), raidstorage.Config{Membership: &raidstorage.MemoryRegister{}, Backends: []storage.Backend{
		filestorage.Backend("a", dir+"/a.fs", filestorage.Options{BlobDir: dir + "/a"}),
		filestorage.Backend("b", dir+"/b.fs", filestorage.Options{BlobDir: dir + "/b"}),
	}})
	testutil.Must(t, err)
	t.Cleanup(func() { m.Close() })
	return m
}

// openClient serves s, and returns a client with a cache.
func openClient(t *testing.T, s storage.Storage) storage.Storage {
	t.Helper()
	return openClientWithCache(t, s, 1<<20)
}

func openClientWithCache(t *testing.T, s storage.Storage, cacheBytes int64) storage.Storage {
	t.Helper()
	server, err := zeoserver.New(zeoserver.Config{Storages: map[string]storage.Storage{"1": s}, TempDir: t.TempDir()})
	testutil.Must(t, err)
	l, err := net.Listen("tcp", "127.0.0.1:0")
	testutil.Must(t, err)
	var serving sync.WaitGroup
	serving.Go(func() { server.Serve(l) })
	t.Cleanup(func() { server.Close(); serving.Wait() })
	client, err := zeoclient.Open(t.Context(), zeoclient.Options{Addresses: []string{l.Addr().String()}, CacheBytes: cacheBytes, TempDir: t.TempDir()})
	testutil.Must(t, err)
	t.Cleanup(func() { client.Close() })
	return client
}

// bare hides the optional interfaces of a storage.
type bare struct{ storage.Forwarder }

func (bare) Supports(reflect.Type) bool { return false }

func onEachStorage(t *testing.T, test func(t *testing.T, s storage.Storage)) {
	for name, open := range map[string]func(*testing.T) storage.Storage{
		"file":   func(t *testing.T) storage.Storage { return openFile(t) },
		"mirror": openFileMirror,
		"client": func(t *testing.T) storage.Storage { return openClient(t, openFileMirror(t)) },
		"bare":   func(*testing.T) storage.Storage { return bare{storage.Forwarder{Inner: memstorage.New("mem")}} },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test(t, open(t))
		})
	}
}

// objects maps oids to their data. An empty string is a missing object.
type objects map[storage.OID]string

func (o objects) writeTo(tx *storage.Tx) (err error) {
	for oid, data := range o {
		if data == "" {
			err = errors.Join(err, tx.Delete(oid))
		} else {
			err = errors.Join(err, tx.Put(oid, []byte(data)))
		}
	}
	return err
}

func write(t *testing.T, s storage.Storage, o objects) storage.TID {
	t.Helper()
	tid, err := storage.Transact(t.Context(), s, storage.Meta{}, o.writeTo)
	testutil.Must(t, err)
	return tid
}

// get returns the data of oid, "" if it is missing, or the text of an error.
func get(tx *storage.Tx, oid storage.OID) string {
	data, err := tx.Get(oid)
	if err != nil && !is[*storage.NotFoundError](err) {
		return err.Error()
	}
	return string(data)
}

func wantIn(t *testing.T, tx *storage.Tx, want objects) {
	t.Helper()
	for oid, data := range want {
		if got := get(tx, oid); got != data {
			t.Errorf("object %v is %q, want %q", oid, got, data)
		}
	}
}

func wantObjects(t *testing.T, s storage.Storage, want objects) {
	t.Helper()
	testutil.Must(t, storage.View(t.Context(), s, func(tx *storage.Tx) error { wantIn(t, tx, want); return nil }))
}

func pack(t *testing.T, s storage.Storage, through storage.TID) {
	t.Helper()
	testutil.Must(t, s.(storage.Packer).Pack(t.Context(), storage.PackOptions{Through: through}))
}

func TestViewIgnoresLaterCommits(t *testing.T) {
	t.Parallel()
	onEachStorage(t, func(t *testing.T, s storage.Storage) {
		tid := write(t, s, objects{1: "old", 2: "old"})
		testutil.Must(t, storage.View(t.Context(), s, func(tx *storage.Tx) error {
			write(t, s, objects{1: "new", 2: "", 3: "new"})
			if wantIn(t, tx, objects{1: "old", 2: "old", 3: ""}); tx.TID() != tid {
				t.Errorf("the snapshot is at %v, want %v", tx.TID(), tid)
			}
			return nil
		}))
	})
}

func TestTransactSeesItsOwnChangesAndSharesNoBuffers(t *testing.T) {
	t.Parallel()
	s := openFile(t)
	write(t, s, objects{1: "one", 2: "two"})
	want := objects{1: "put", 2: "", 50: ""}
	_, err := storage.Transact(t.Context(), s, storage.Meta{}, func(tx *storage.Tx) error {
		buffer := []byte("put")
		testutil.Must(t, errors.Join(tx.Put(1, buffer), tx.Delete(2), tx.Put(50, buffer), tx.Delete(50), tx.Delete(51)))
		copy(buffer, "new")
		oid, err := tx.Create(buffer)
		want[oid] = "new"
		got, _ := tx.Get(1)
		clear(got)
		wantIn(t, tx, want)
		return err
	})
	testutil.Must(t, err)
	wantObjects(t, s, want)
}

func TestCreateSkipsTheOIDsThatTheTransactionHasChosen(t *testing.T) {
	t.Parallel()
	_, err := storage.Transact(t.Context(), memstorage.New("m"), storage.Meta{}, func(tx *storage.Tx) error {
		testutil.Must(t, errors.Join(tx.Put(1, []byte("one")), tx.Put(2, []byte("two"))))
		oid, err := tx.Create([]byte("new"))
		if oid <= 2 {
			t.Errorf("Create has overwritten object %v", oid)
		}
		return err
	})
	testutil.Must(t, err)
}

func TestTransactRunsAgainIfWhatItReadHasChanged(t *testing.T) {
	t.Parallel()
	onEachStorage(t, func(t *testing.T, s storage.Storage) {
		for i, c := range []struct{ before, after string }{{"old", "changed"}, {"old", ""}, {"", "created"}} {
			read, written := storage.OID(10+i), storage.OID(20+i)
			write(t, s, objects{read: c.before})
			runs := 0
			_, err := storage.Transact(t.Context(), s, storage.Meta{}, func(tx *storage.Tx) error {
				seen := get(tx, read)
				if runs++; runs == 1 {
					write(t, s, objects{read: c.after})
				}
				return tx.Put(written, []byte("saw "+seen))
			})
			testutil.Must(t, err)
			wantObjects(t, s, objects{written: "saw " + c.after})
		}
	})
}

func TestTransactIgnoresUnrelatedCommits(t *testing.T) {
	t.Parallel()
	onEachStorage(t, func(t *testing.T, s storage.Storage) {
		write(t, s, objects{1: "read"})
		runs := 0
		_, err := storage.Transact(t.Context(), s, storage.Meta{}, func(tx *storage.Tx) error {
			runs++
			write(t, s, objects{4: "unrelated"})
			return tx.Put(3, []byte(get(tx, 1)+get(tx, 2)))
		})
		if err != nil || runs != 1 {
			t.Errorf("Transact returned %v after %d runs", err, runs)
		}
	})
}

func TestTransactWithoutChangesCommitsNothing(t *testing.T) {
	t.Parallel()
	s := memstorage.New("mem")
	before := write(t, s, objects{1: "one"})
	tid := write(t, s, objects{2: ""})
	if last, _ := s.LastTID(t.Context()); tid != before || last != before {
		t.Errorf("Transact returned %v and the log ends at %v; want %v", tid, last, before)
	}
}

func TestIgnoredErrorsFailTheTransaction(t *testing.T) {
	t.Parallel()
	s := storagetest.Faulty(memstorage.New("mem"))
	write(t, s, objects{1: "one"})
	var leaked *storage.Tx
	_, err := storage.Transact(t.Context(), s, storage.Meta{}, func(tx *storage.Tx) error {
		leaked = tx
		testutil.Must(t, tx.Put(2, []byte("two")))
		s.Inject(storagetest.Fault{Call: storagetest.CallLoad, Kind: storagetest.Fail, Times: 1})
		tx.Get(1)
		return nil
	})
	if !errors.Is(err, storagetest.ErrInjected) {
		t.Errorf("after a failed load, Transact returned %v", err)
	}
	_, err = storage.Transact(t.Context(), s, storage.Meta{}, func(tx *storage.Tx) error { tx.Put(1, nil); return nil })
	if !is[*storage.InvalidError](err) {
		t.Errorf("after a Put without data, Transact returned %v", err)
	}
	if err := storage.View(t.Context(), s, func(tx *storage.Tx) error { tx.Delete(1); return nil }); !is[*storage.ReadOnlyError](err) {
		t.Errorf("after a change, View returned %v", err)
	}
	if _, err := leaked.Get(2); !is[*storage.TxnStateError](err) {
		t.Errorf("after the transaction, Get returned %v", err)
	}
	wantObjects(t, s, objects{1: "one", 2: ""})
}

func TestPackNeverMakesAnObjectOfASnapshotLookMissing(t *testing.T) {
	t.Parallel()
	for name, s := range map[string]storage.Storage{"file": openFile(t), "mirror": openFileMirror(t), "memory": memstorage.New("mem")} {
		for _, later := range []string{"changed", ""} {
			write(t, s, objects{1: "old"})
			err := storage.View(t.Context(), s, func(tx *storage.Tx) error {
				pack(t, s, write(t, s, objects{1: later}))
				_, err := tx.Get(1)
				return err
			})
			if !is[*storage.ReadConflictError](err) || is[*storage.NotFoundError](err) {
				t.Errorf("%s: View of an object that is now %q returned %v", name, later, err)
			}
		}
	}
}

func TestTransactNoticesADeletionThatAPackHasRemoved(t *testing.T) {
	t.Parallel()
	s := openFile(t)
	write(t, s, objects{1: "old"})
	runs := 0
	_, err := storage.Transact(t.Context(), s, storage.Meta{}, func(tx *storage.Tx) error {
		seen := get(tx, 1)
		if runs++; runs == 1 {
			pack(t, s, write(t, s, objects{1: ""}))
		}
		return tx.Put(1, []byte("saw "+seen))
	})
	testutil.Must(t, err)
	wantObjects(t, s, objects{1: "saw "})
}

// More objects than Update has attempts.
func TestUpdateStoresDeletedObjectsAsNewOnes(t *testing.T) {
	t.Parallel()
	onEachStorage(t, func(t *testing.T, s storage.Storage) {
		stored, deleted := make(objects), make(objects)
		for oid := range storage.OID(210) {
			stored[oid], deleted[oid] = "stored", ""
		}
		write(t, s, stored)
		write(t, s, deleted)
		runs := 0
		_, err := storage.Update(t.Context(), s, storage.Meta{}, func(txn storage.Txn) (err error) {
			runs++
			for oid, data := range stored {
				err = errors.Join(err, txn.Store(t.Context(), oid, 0, []byte(data)))
			}
			return err
		})
		if _, without := s.(bare); err != nil || runs > 2 && !without {
			t.Errorf("Update returned %v after %d runs", err, runs)
		}
		wantObjects(t, s, stored)
	})
}

func TestUpdateStoresADeletedBlobAsANewOne(t *testing.T) {
	t.Parallel()
	s := openFile(t)
	write(t, s, objects{1: "first"})
	write(t, s, objects{1: ""})
	_, err := storage.Update(t.Context(), s, storage.Meta{}, func(txn storage.Txn) error {
		return storage.StoreBlob(t.Context(), txn, 1, 0, []byte("second"), strings.NewReader("blob"))
	})
	testutil.Must(t, err)
	wantObjects(t, s, objects{1: "second"})
}

// lagging is a storage whose reads end at an earlier transaction than its votes do.
type lagging struct {
	storage.Forwarder
	visible storage.TID
}

func (l *lagging) LastTID(context.Context) (storage.TID, error) { return l.visible, nil }

func (l *lagging) LoadBefore(ctx context.Context, oid storage.OID, before storage.TID) (storage.Revision, error) {
	return l.Inner.LoadBefore(ctx, oid, min(before, l.visible+1))
}

func TestObjectThatIsNotVisibleYetIsNotTakenForMissing(t *testing.T) {
	t.Parallel()
	for _, written := range []storage.OID{1, 2} {
		db := memstorage.New("mem")
		s := &lagging{storage.Forwarder{Inner: db}, write(t, db, objects{3: "earlier"})}
		created, runs := write(t, db, objects{1: "created"}), 0
		_, err := storage.Transact(t.Context(), s, storage.Meta{}, func(tx *storage.Tx) error {
			if runs++; runs == 3 {
				s.visible = created
			}
			return tx.Put(written, []byte("saw "+get(tx, 1)))
		})
		if testutil.Must(t, err); runs != 4 {
			t.Errorf("the function ran %d times, want 4", runs)
		}
		wantObjects(t, db, objects{written: "saw created"})
	}
}

// step is what one transaction has read, and then written.
type step struct{ read, written objects }

// Each transaction is one operation on the whole database, so a linearizable history is strictly
// serializable. Transactions write objects that they have not read, and objects come and go.
func TestTransactionsAreSerializable(t *testing.T) {
	t.Parallel()
	const clients, each, size = 4, 25, 4
	model := porcupine.Model{
		Init: func() any { return [size]string{} },
		Step: func(state, input, _ any) (bool, any) {
			db, s := state.([size]string), input.(step)
			for oid, data := range s.read {
				if db[oid] != data {
					return false, db
				}
			}
			for oid, data := range s.written {
				db[oid] = data
			}
			return true, db
		},
	}
	onEachStorage(t, func(t *testing.T, s storage.Storage) {
		var clock atomic.Int64
		var wg sync.WaitGroup
		history := make([]porcupine.Operation, clients*each)
		for client := range clients {
			wg.Go(func() {
				random := rand.New(rand.NewPCG(uint64(client), 0))
				for i := client * each; i < (client+1)*each; i++ {
					oid := func() storage.OID { return storage.OID(random.IntN(size)) }
					op := step{read: objects{oid(): "", oid(): ""}}
					read := func(tx *storage.Tx) error {
						for oid := range maps.Clone(op.read) {
							op.read[oid] = get(tx, oid)
							runtime.Gosched()
						}
						return op.written.writeTo(tx)
					}
					call := clock.Add(1)
					var err error
					if kind := random.IntN(5); kind == 0 {
						err = storage.View(t.Context(), s, read)
					} else {
						op.written = objects{oid(): []string{"", fmt.Sprint(i)}[kind%2]}
						_, err = storage.Transact(t.Context(), s, storage.Meta{}, read)
					}
					if err != nil {
						t.Error(err)
					}
					history[i] = porcupine.Operation{ClientId: client, Input: op, Call: call, Return: clock.Add(1)}
				}
			})
		}
		if wg.Wait(); !porcupine.CheckOperations(model, history) {
			t.Errorf("the history is not serializable: %+v", history)
		}
	})
}
