package archive_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/internal/testkit/seeded"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// TestRandomHistories checks that every archived transaction within the retention period restores
// exactly, and that no other restores wrongly. RAIDSTORAGE_ARCHIVE_HISTORIES sets their number.
func TestRandomHistories(t *testing.T) {
	t.Parallel()
	count, first := seeded.Histories(t, "RAIDSTORAGE_ARCHIVE_HISTORIES", seeded.Size(1, 3))
	for seed := first; seed < first+count; seed++ {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				newWorld(t, seed).play()
			})
		})
	}
}

type world struct {
	*site
	rand     *rand.Rand
	mirror   *raidstorage.Mirror
	term     uint64
	archiver *archive.Archiver
	stop     func() error

	states   map[storage.TID]string // the reachable objects after each transaction
	log      []storage.TID          // of the current mirror
	packed   storage.TID
	promised []storage.TID // reported as restorable
}

func newWorld(t *testing.T, seed uint64) *world {
	return &world{site: newSite(t, archive.Options{}), rand: rand.New(rand.NewPCG(seed, 0)), states: make(map[storage.TID]string)}
}

func (w *world) play() {
	w.cfg.Retention = 2 * time.Hour
	w.openMirror(memstorage.New("a"))
	w.committed(w.commit(w.db, "first", "first"))
	w.lead()
	for range 60 {
		switch n := w.rand.IntN(100); {
		case n < 45:
			w.change()
		case n < 52:
			w.undo()
		case n < 62:
			w.packSome(n == 61)
		case n < 68: // a crash
			w.store.setHook(func(string, string) error { return errStore })
			_ = w.stop()
			w.store.setHook(nil)
			w.lead()
		case n < 74: // a failover, which the old leader notices late
			stopOld := w.stop
			w.lead()
			w.change()
			pass(time.Duration(w.rand.IntN(90)) * time.Second)
			_ = stopOld()
		case n < 77:
			w.forceStart()
		case n < 85:
			w.injectFaults()
		default:
			pass(time.Duration(w.rand.IntN(80)) * time.Minute)
		}
		pass(time.Duration(w.rand.IntN(40)) * time.Second)
		r := w.archiver.Status().Restorable
		for _, tid := range w.log {
			if r.From <= tid && tid <= r.Through && !slices.Contains(w.promised, tid) {
				w.promised = append(w.promised, tid)
			}
		}
	}
	w.store.setHook(nil)
	pass(2 * time.Hour / 3)
	w.ok(w.stop())
	w.check()
}

func (w *world) openMirror(db *memstorage.Storage) {
	w.Cleanup(func() { db.Close() })
	open := func(context.Context) (storage.Storage, error) { return db.Another("a"), nil }
	m, err := raidstorage.Open(w.Context(), raidstorage.Config{Membership: &raidstorage.MemoryRegister{},
		Backends: []storage.Backend{{Name: "a", Open: open}, memstorage.Backend("b")}})
	w.ok(err)
	w.Cleanup(func() { m.Close() })
	w.ok(m.WaitFor(w.Context(), raidstorage.Optimal))
	w.mirror, w.db = m, m
}

func (w *world) lead() {
	w.term++
	w.archiver, w.stop = w.start(archive.Source{Storage: w.mirror, ID: "site", Term: w.term})
}

// forceStart continues with a replica that lacks the last transactions.
func (w *world) forceStart() {
	_ = w.stop()
	keep := max(1, len(w.log)-w.rand.IntN(4), slices.Index(w.log, w.packed)+1)
	w.log = w.log[:keep]
	db := w.clone(w.log[keep-1])
	w.ok(w.mirror.Close())
	pass(time.Minute)
	w.openMirror(db.(*memstorage.Storage))
	w.lead()
}

func (w *world) injectFaults() {
	var mu sync.Mutex
	left, faults := 4, rand.New(rand.NewPCG(w.rand.Uint64(), 0))
	w.store.setHook(func(string, string) error {
		mu.Lock()
		defer mu.Unlock()
		if left > 0 && faults.IntN(4) == 0 {
			left--
			return errStore
		}
		return nil
	})
}

func (w *world) change() {
	var blob []string
	if w.rand.IntN(2) == 0 {
		blob = append(blob, fmt.Sprint("blob ", w.rand.IntN(4))) // contents return after they have expired
	}
	w.committed(w.commit(w.db, fmt.Sprint(len(w.states)), blob...))
}

func (w *world) undo() {
	if last := w.log[len(w.log)-1]; len(w.log) > 1 && last > w.packed {
		w.committed(storagetest.Transact(w, w.db, storage.Meta{}, func(txn storage.Txn) error { return storage.Undo(w.Context(), txn, last) }))
	}
}

func (w *world) committed(tid storage.TID) {
	w.log, w.states[tid] = append(w.log, tid), w.state(w.db)
}

func (w *world) packSome(ignoreLimit bool) {
	through := w.log[len(w.log)-1-w.rand.IntN(min(3, len(w.log)))]
	if limit, err := w.archiver.PackLimit(); !ignoreLimit && (err != nil || limit < through) || through <= w.packed {
		return
	}
	w.pack(w.db, through)
	w.packed = through
}

// state describes the root object and, if the root refers to it, the blob object.
func (w *world) state(db storage.Storage) string {
	root, err := db.LoadBefore(w.Context(), 0, storage.MaxTID)
	w.ok(err)
	state := fmt.Sprintf("%v %q", root.Serial, root.Data)
	if rev, err := db.LoadBefore(w.Context(), 1, storage.MaxTID); err == nil {
		blob, err := db.(storage.BlobLoader).OpenBlob(w.Context(), 1, rev.Serial)
		w.ok(err)
		defer blob.Close()
		var contents strings.Builder
		_, err = io.Copy(&contents, blob)
		w.ok(err)
		state += fmt.Sprintf(" %v %q", rev.Serial, contents.String())
	}
	return state
}

func (w *world) check() {
	latest, err := w.restore(archive.Target{})
	w.ok(err)
	if got, want := w.state(latest), w.state(w.db); got != want {
		w.Fatalf("the latest state is %s, want %s", got, want)
	}
	timelines := w.timelines()
	for tid, want := range w.states {
		due := slices.Contains(w.promised, tid) && time.Since(tid.Time()) < w.cfg.Retention
		db, err := w.restore(archive.Target{At: tid})
		if errors.Is(err, archive.ErrOutOfRange) && !due {
			continue
		}
		if err != nil {
			w.Fatalf("restore %v: %v; timelines: %+v", tid, err, timelines)
		}
		last, err := db.LastTID(w.Context())
		w.ok(err)
		if last != tid && !due { // it was discarded before it was archived
			want = w.states[last]
		}
		if got := w.state(db); got != want {
			w.Fatalf("the state at %v is %s, want %s; timelines: %+v", tid, got, want, timelines)
		}
	}
	_, err = w.open().Verify(w.Context(), archive.VerifyOptions{Full: true, Source: w.db})
	w.ok(err)
}
