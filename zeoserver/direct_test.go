package zeoserver_test

import (
	"slices"
	"sync"
	"testing"

	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

func TestDirectCommitsOnAServedMirrorReachItsClientsInOrder(t *testing.T) {
	t.Parallel()
	const each = 50
	m := storagetest.NewMirror(t, "a", "b")
	cfg := serving(storage.Forwarder{Inner: m})
	cfg.InvalidationQueueSize = 1 // the queue cannot hide a repeated notification
	first, second := serve(t, cfg), serve(t, cfg)
	watchers := []*client{first.connect(t), second.connect(t)}
	writer := first.connect(t)
	defer m.Subscribe(func(inv storage.Invalidation) { t.Errorf("Subscribe reported the mirror's own commit %v", inv) })()

	var direct sync.WaitGroup
	for o := range storage.OID(2) {
		direct.Go(func() {
			for range each {
				if _, err := storage.Transact(t.Context(), m, storage.Meta{}, func(tx *storage.Tx) error { return tx.Put(o, []byte("direct")) }); err != nil {
					t.Error(err)
				}
			}
		})
	}
	var serial storage.TID
	for range each {
		serial = writer.commit(write{2, serial, "client"})
	}
	direct.Wait()

	log, err := storagetest.Log(t.Context(), m)
	if err != nil || len(log) != 3*each {
		t.Fatalf("the log has %d transactions: %v", len(log), err)
	}
	for _, c := range watchers {
		for _, txn := range log {
			if tid, oids := c.invalidated(); tid != txn.TID || !slices.Equal(oids, []uint64{uint64(txn.Records[0].OID)}) {
				t.Fatalf("invalidation of %v by %v, want %v by %v", oids, tid, txn.Records[0].OID, txn.TID)
			}
		}
	}
}

// minimalWrapper has no optional interface, and in particular is no Notifier.
type minimalWrapper struct{ storage.Storage }

func (w minimalWrapper) Unwrap() storage.Storage { return w.Storage }

func TestAnInDoubtDirectCommitReachesClientsThroughAWrapper(t *testing.T) {
	t.Parallel()
	m := storagetest.NewMirror(t, "a", "b")
	watcher := serve(t, serving(minimalWrapper{m})).connect(t)
	for _, name := range []string{"a", "b"} {
		m.Backend(name).Inject(storagetest.Fault{Call: storagetest.CallFinish, Kind: storagetest.LoseReply, Times: 1})
	}
	want, err := storage.Transact(t.Context(), m, storage.Meta{}, func(tx *storage.Tx) error { return tx.Put(1, []byte("direct")) })
	if err != nil {
		t.Fatal(err)
	}
	if tid, oids := watcher.invalidated(); tid != want || !slices.Equal(oids, []uint64{1}) {
		t.Errorf("invalidation of %v by %v, want [1] by %v", oids, tid, want)
	}
}
