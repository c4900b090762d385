package mirrortests

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"reflect"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/format/pickleref"
	"github.com/zeoraid/raidstorage/internal/inspect/past"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

const blobPickle = "\x80\x03cZODB.blob\nBlob\nq\x00.\x80\x03N."

func rewindTo(t *testing.T, m *raidstorage.Mirror, to storage.TID) (past.Report, error) {
	return past.MirrorOf(m).Rewind(t.Context(), past.RewindOptions{To: to})
}

func mustRewind(t *testing.T, m *raidstorage.Mirror, to storage.TID) past.Report {
	t.Helper()
	report, err := rewindTo(t, m, to)
	if err != nil {
		t.Fatalf("rewind to %v: %v", to, err)
	}
	return report
}

// reachableState returns the data and the blob of each object that is reachable from the root.
// It omits dangling references.
func reachableState(t *testing.T, s storage.Storage) map[storage.OID]string {
	t.Helper()
	state := make(map[storage.OID]string)
	for queue := []storage.OID{0}; len(queue) > 0; queue = queue[1:] {
		oid := queue[0]
		if _, seen := state[oid]; seen {
			continue
		}
		rev, err := storage.Load(t.Context(), s, oid)
		if _, missing := errors.AsType[*storage.NotFoundError](err); missing {
			continue
		}
		if err != nil {
			t.Fatal(err)
		}
		if state[oid] = string(rev.Data); state[oid] == blobPickle {
			state[oid], err = mirrorfixture.ReadBlob(storage.Forwarder{Inner: s}.OpenBlob(t.Context(), oid, rev.Serial))
		} else {
			queue, err = pickleref.References(queue, rev.Data)
		}
		if err != nil {
			t.Fatalf("object %v: %v", oid, err)
		}
	}
	return state
}

func (w *world) commitBlob(m storage.Storage, oid storage.OID, contents string) storage.TID {
	w.T.Helper()
	ctx := w.T.Context()
	tid, err := storage.Update(ctx, m, storage.Meta{User: []byte("uploader")}, func(txn storage.Txn) error {
		return storage.StoreBlob(ctx, txn, oid, w.Serial(m, oid), []byte(blobPickle), strings.NewReader(contents))
	})
	if err != nil {
		w.T.Fatal(err)
	}
	return tid
}

// Without rule E4: A client that still holds a reference stores it, and the reference dangles.
func TestRewindReportsAndNotifies(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		w.MustCommit(m, 0, storagetest.Pickled("root", 1))
		to := w.commitBlob(m, 1, "old")
		w.commitBlob(m, 1, "new")
		w.commitBlob(m, 2, "created")
		from := w.MustCommit(m, 0, storagetest.Pickled("root", 2))
		var notified []storage.Invalidation
		defer m.Subscribe(func(inv storage.Invalidation) { notified = append(notified, inv) })()

		want := past.Report{To: to, From: from, Transactions: 3, Objects: 2, Blobs: 1, Created: 1,
			Users: []past.User{{Name: "uploader", Transactions: 2}, {Transactions: 1}}}
		got, err := past.MirrorOf(m).Rewind(t.Context(), past.RewindOptions{To: to, DryRun: true})
		if err != nil || !reflect.DeepEqual(got, want) || m.Status().LastTID != from {
			t.Fatalf("dry run = %+v, %v; want %+v and no commit", got, err, want)
		}
		got = mustRewind(t, m, to)
		if want.TID = m.Status().LastTID; !reflect.DeepEqual(got, want) {
			t.Errorf("rewind = %+v, want %+v", got, want)
		}
		if diff := cmp.Diff([]storage.Invalidation{{TID: got.TID, OIDs: []storage.OID{0, 1}}}, notified); diff != "" {
			t.Errorf("invalidations (-want +got):\n%s", diff)
		}
		mirrorfixture.WantData(t, m, 2, blobPickle) // rule E4
		if again := mustRewind(t, m, got.TID); again.TID != 0 {
			t.Errorf("a rewind to the present committed %v", again.TID)
		}
	})
}

// TestE3RewindIncludesACommitThatHoldsTheLock lets a transaction finish only when the rewind has
// staged everything else and waits for the commit lock.
//
// Without rule E3: T1 changes two objects, of which only one is staged, and half of T1 survives. Or
// the rewind conflicts forever on a busy site.
func TestE3RewindIncludesACommitThatHoldsTheLock(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		ctx := t.Context()
		m := w.Start()
		w.commitBlob(m, 2, "old")
		w.MustCommit(m, 1, storagetest.Pickled("old"))
		to := w.MustCommit(m, 0, storagetest.Pickled("root", 1, 2))
		want := reachableState(t, m)
		serial := w.MustCommit(m, 1, storagetest.Pickled("staged before the lock"))
		txn, err := m.Begin(ctx, storage.Meta{})
		if err != nil {
			t.Fatal(err)
		}
		err = errors.Join(txn.Store(ctx, 1, serial, []byte(storagetest.Pickled("late"))),
			storage.StoreBlob(ctx, txn, 2, w.Serial(m, 2), []byte(blobPickle), strings.NewReader("late")))
		if _, voteErr := txn.Vote(ctx); err != nil || voteErr != nil {
			t.Fatal(err, voteErr)
		}
		var wg sync.WaitGroup
		wg.Go(func() {
			if report, err := rewindTo(t, m, to); err != nil || report.Transactions != 2 {
				t.Errorf("rewind = %+v, %v; want 2 transactions", report, err)
			}
		})
		synctest.Wait()
		busy := m.Pack(ctx, storage.PackOptions{Through: storage.MaxTID, NoWait: true})
		mirrorfixture.WantErr[*storage.BusyError](t, "a pack during the rewind", busy)
		if _, err := txn.Finish(ctx); err != nil {
			t.Error(err)
		}
		wg.Wait()
		if diff := cmp.Diff(want, reachableState(t, m)); diff != "" {
			t.Errorf("state (-want +got):\n%s", diff)
		}
	})
}

func TestRewindTimesOutBehindAHungClient(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		tids := w.tree(m)
		txn, err := m.Begin(t.Context(), storage.Meta{})
		if err == nil {
			_, err = txn.Vote(t.Context())
		}
		if err != nil {
			t.Fatal(err)
		}
		if _, err := rewindTo(t, m, tids[0]); err == nil || !strings.Contains(err.Error(), "commit lock") {
			t.Errorf("rewind: %v, want an error that names the commit lock", err)
		}
		if err := txn.Abort(t.Context()); err != nil {
			t.Fatal(err)
		}
		w.MustCommit(m, 2, storagetest.Pickled("commits continue"))
		mirrorfixture.WantData(t, m, 1, storagetest.Pickled("child 2"))
	})
}

func TestRewindRefusesUnavailableTimes(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		tids := w.tree(m)
		refused := func(to storage.TID, reason string) {
			t.Helper()
			_, err := rewindTo(t, m, to)
			if e := mirrorfixture.WantErr[*storage.InvalidError](t, "rewind", err); !strings.Contains(e.Reason, reason) {
				t.Errorf("rewind to %v: %v, want %q", to, err, reason)
			}
		}
		refused(1, "before the first transaction")
		refused(storage.TIDFromTime(time.Now().Add(time.Hour)), "in the future")
		w.observe("b1", storagetest.CallStagePack, func() {
			_, err := rewindTo(t, m, tids[1])
			mirrorfixture.WantErr[*storage.BusyError](t, "a rewind during a pack", err)
		})
		mustPack(t, m, tids[1])
		refused(tids[0], "was packed")
		if last := m.Status().LastTID; last != tids[2] {
			t.Errorf("a refused rewind committed %v", last)
		}
	})
}

// lostBlobRevision is a backend that has lost the blob of one revision.
type lostBlobRevision struct {
	storage.Forwarder
	serial *storage.TID
}

func (s lostBlobRevision) OpenBlob(ctx context.Context, oid storage.OID, serial storage.TID) (io.ReadCloser, error) {
	if serial == *s.serial {
		return nil, &storage.NotFoundError{OID: oid, Serial: serial}
	}
	return s.Forwarder.OpenBlob(ctx, oid, serial)
}

func TestRewindWithALostBlob(t *testing.T) {
	scenario(t, 1, func(t *testing.T, w *world) {
		var lost storage.TID
		open := w.Config.Backends[0].Open
		w.Config.Backends[0].Open = func(ctx context.Context) (storage.Storage, error) {
			s, err := open(ctx)
			return lostBlobRevision{storage.Forwarder{Inner: s}, &lost}, err
		}
		m := w.Start()
		w.MustCommit(m, 0, storagetest.Pickled("old", 1))
		lost = w.commitBlob(m, 1, "old")
		w.commitBlob(m, 1, "new")
		last := w.MustCommit(m, 0, storagetest.Pickled("new", 1))
		if _, err := rewindTo(t, m, lost); !errors.Is(err, past.ErrMissingBlob) || m.Status().LastTID != last {
			t.Fatalf("rewind: %v; want a refusal and no commit", err)
		}
		report, err := past.MirrorOf(m).Rewind(t.Context(), past.RewindOptions{To: lost, AllowMissingBlobs: true})
		want := map[storage.OID]string{0: storagetest.Pickled("old", 1), 1: "new"}
		if got := reachableState(t, m); err != nil || report.MissingBlobs != 1 || !maps.Equal(got, want) {
			t.Errorf("rewind = %+v, %v; state %v", report, err, got)
		}
	})
}

func TestRewindSurvivesAFailingBackend(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m := w.Start()
		tids := w.tree(m)
		w.Backend("b2").Inject(storagetest.Fault{Call: storagetest.CallVote, Times: 1})
		mustRewind(t, m, tids[0])
		mirrorfixture.WantData(t, m, 1, storagetest.Pickled("child 0"))
	})
}

// TestInterruptedRewindIsAtomic crashes the mirror, or disconnects one backend, at each step of a
// rewind.
func TestInterruptedRewindIsAtomic(t *testing.T) {
	for _, call := range []storagetest.Call{
		storagetest.CallNext, storagetest.CallLoad, storagetest.CallOpenBlob, storagetest.CallStore,
		storagetest.CallStoreBlob, storagetest.CallVote, storagetest.CallFinish,
	} {
		for _, crash := range []bool{false, true} {
			t.Run(fmt.Sprintf("%s/crash=%v", call, crash), func(t *testing.T) {
				scenario(t, 2, func(t *testing.T, w *world) { w.interruptRewind(t, call, crash) })
			})
		}
	}
}

func (w *world) interruptRewind(t *testing.T, call storagetest.Call, crash bool) {
	m := w.Start()
	edit := func(text string) storage.TID {
		w.commitBlob(m, 1, text+" 1")
		w.commitBlob(m, 2, text+" 2")
		return w.MustCommit(m, 0, storagetest.Pickled(text, 1, 2))
	}
	to := edit("old")
	want := reachableState(t, m)
	edit("new")
	before := reachableState(t, m)

	var calls atomic.Int32
	for _, name := range []string{"b1", "b2"} {
		backend := w.Backend(name)
		backend.Inject(storagetest.Fault{Call: call, Kind: storagetest.Observe, Hook: func() {
			switch {
			case calls.Add(1) != 2: // the second call leaves the step half done
			case crash:
				w.Die()
			default:
				backend.CutOff()
			}
		}})
	}
	_, err := rewindTo(t, m, to)
	if calls.Load() < 2 {
		t.Fatalf("the rewind was not interrupted: %v", err)
	}
	if crash {
		w.Crash(m)
		m = w.Start()
		w.WantEqual("b1", "b2")
	}
	if got := reachableState(t, m); !maps.Equal(got, want) && (err == nil || !maps.Equal(got, before)) {
		t.Fatalf("the rewind returned %v and left the state %q", err, got)
	}
	w.MustCommit(m, 3, storagetest.Pickled("commits continue"))
	mustRewind(t, m, to)
	if diff := cmp.Diff(want, reachableState(t, m)); diff != "" {
		t.Errorf("state after repeating the rewind (-want +got):\n%s", diff)
	}
}

func TestE6DescriptionOfAnotherUserDoesNotPreventAPack(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		w.MakeZEOLike("b1", "b2")
		m := w.Start()
		tids := w.tree(m)
		time.Sleep(time.Second) // simulated
		meta := storage.Meta{User: []byte("editor"), Description: []byte("zeoraid rewind to " + tids[0].String())}
		storagetest.Transact(t, m, meta, func(txn storage.Txn) error {
			return txn.Store(t.Context(), 1, tids[2], []byte(storagetest.Pickled("edited")))
		})
		mustPack(t, m, tids[2])
	})
}

// Without rule E6: A folder is deleted on Monday and restored on Tuesday. A pack to Monday night
// removes its objects.
func TestE6ZEOServersAreNotPackedIntoRewoundHistory(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		w.MakeZEOLike("b1", "b2")
		m := w.Start()
		to := w.tree(m)[2]
		want := reachableState(t, m)
		unlinked := w.MustCommit(m, 0, storagetest.Pickled("root without its child"))
		time.Sleep(time.Second) // simulated
		mustRewind(t, m, to)
		err := m.Pack(t.Context(), storage.PackOptions{Through: unlinked, GC: true})
		mirrorfixture.WantErr[*storage.InvalidError](t, "Pack", err)
		mustPack(t, m, to)
		mustPack(t, m, storage.MaxTID)
		if diff := cmp.Diff(want, reachableState(t, m)); diff != "" {
			t.Errorf("state (-want +got):\n%s", diff)
		}
	})
}
