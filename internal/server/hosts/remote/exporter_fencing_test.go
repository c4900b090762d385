package remote_test

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/internal/server/hosts/remote"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// exportedDisk is an exported backend in simulated time, with fault injection and a count of opens.
type exportedDisk struct {
	*testing.T
	*remote.Exporter
	db     *memstorage.Storage
	now    *storagetest.FaultyStorage // the storage that is currently open
	opened int
}

// withExportedDisk runs a test with an exportedDisk.
func withExportedDisk(t *testing.T, test func(d *exportedDisk)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		d := &exportedDisk{T: t, db: memstorage.New("disk")}
		d.Exporter = newExporter(t, func(context.Context) (raidstorage.Storage, error) {
			d.opened++
			d.now = storagetest.Faulty(d.db.Another("disk"))
			return d.now, nil
		})
		test(d)
	})
}

// export returns the session for a term, which must be granted immediately.
func (d *exportedDisk) export(term uint64) raidstorage.Storage {
	d.Helper()
	return export(d, d.Exporter, term)
}

// voted returns a transaction that has voted.
func (d *exportedDisk) voted(s raidstorage.Storage, oid raidstorage.OID, data string) raidstorage.Txn {
	d.Helper()
	txn, err := s.Begin(d.Context(), raidstorage.Meta{})
	if err != nil {
		d.Fatal(err)
	}
	if err := txn.Store(d.Context(), oid, 0, []byte(data)); err != nil {
		d.Fatal(err)
	}
	if _, err := txn.Vote(d.Context()); err != nil {
		d.Fatal(err)
	}
	return txn
}

// exportBlocked requests a session that must wait, and returns a channel that receives it.
func (d *exportedDisk) exportBlocked(term uint64, forWhat string) <-chan raidstorage.Storage {
	d.Helper()
	got := make(chan raidstorage.Storage, 1)
	go func() { got <- export(d, d.Exporter, term) }()
	synctest.Wait()
	if len(got) != 0 {
		d.Errorf("term %d did not wait for %s", term, forWhat)
	}
	return got
}

func (d *exportedDisk) wantFenced(what string, err error, term, newest uint64) {
	d.Helper()
	if got := mirrorfixture.WantErr[*raidstorage.DeposedError](d.T, what, err); got != nil && *got != (raidstorage.DeposedError{Term: term, Newest: newest}) {
		d.Errorf("%s: %v", what, got)
	}
}

// A new term aborts a voted transaction that its owner will never complete, and a vote that waits
// for it.
func TestNewTermAbortsVotes(t *testing.T) {
	withExportedDisk(t, func(d *exportedDisk) {
		old := d.export(1)
		voted := d.voted(old, 1, "late")
		waiting, err := old.Begin(d.Context(), raidstorage.Meta{})
		if err != nil {
			d.Fatal(err)
		}
		votes := make(chan error, 1)
		go func() {
			_, err := waiting.Vote(d.Context())
			votes <- err
		}()
		synctest.Wait()

		next := d.export(3)
		if _, err := mirrorfixture.Commit(next, 1, "new"); err != nil {
			d.Fatal(err)
		}
		d.wantFenced("the vote that waited", <-votes, 1, 3)
		_, err = voted.Finish(d.Context())
		d.wantFenced("the late finish", err, 1, 3)
		_, err = mirrorfixture.Commit(old, 2, "late")
		d.wantFenced("a late commit", err, 1, 3)
		_, err = old.LoadBefore(d.Context(), 1, raidstorage.MaxTID)
		d.wantFenced("a late read", err, 1, 3)
		_, err = d.Export(d.Context(), 2)
		d.wantFenced("a late leader", err, 2, 3)
		mirrorfixture.WantData(d.T, next, 1, "new")
		mirrorfixture.WantData(d.T, next, 2, "")
		if d.opened != 1 {
			d.Errorf("the member was opened %d times", d.opened)
		}
	})
}

// A finish that has started may still become durable, so the new leader must not read the log
// before it completes.
//
// Without rule H3: The old leader acknowledges a transaction after the new one has examined the
// logs. Or a power failure reverts what the new leader has served.
func TestANewTermWaitsForFinishes(t *testing.T) {
	for name, test := range map[string]struct {
		hangs  storagetest.Call
		finish func(context.Context, raidstorage.Txn) error
	}{
		"finish": {storagetest.CallFinish, func(ctx context.Context, txn raidstorage.Txn) error {
			_, err := txn.Finish(ctx)
			return err
		}},
		"started and awaited": {storagetest.CallAwait, func(ctx context.Context, txn raidstorage.Txn) error {
			wait, err := txn.(storage.FinishStarter).StartFinish(ctx)
			if err != nil {
				return err
			}
			return wait(ctx)
		}},
		"started and forgotten": {storagetest.CallAwait, func(ctx context.Context, txn raidstorage.Txn) error {
			_, err := txn.(storage.FinishStarter).StartFinish(ctx)
			return err
		}},
	} {
		t.Run(name, func(t *testing.T) {
			withExportedDisk(t, func(d *exportedDisk) {
				txn := d.voted(d.export(1), 1, "old")
				d.now.Inject(storagetest.Fault{Call: test.hangs, Kind: storagetest.HangHard})
				finished := make(chan error, 1)
				go func() { finished <- test.finish(d.Context(), txn) }()
				synctest.Wait()
				next := d.exportBlocked(2, "the finish")
				d.now.Release()
				mirrorfixture.WantData(d.T, <-next, 1, "old")
				if err := <-finished; err != nil {
					d.Error(err)
				}
			})
		})
	}
}

// The caller of the finish timed out, so only closing the backend proves that the finish is over.
func TestAbandonedFinishReopensTheBackend(t *testing.T) {
	withExportedDisk(t, func(d *exportedDisk) {
		txn := d.voted(d.export(1), 1, "old")
		d.now.Inject(storagetest.Fault{Call: storagetest.CallAwait, Kind: storagetest.Hang})
		wait, err := txn.(storage.FinishStarter).StartFinish(d.Context())
		if err != nil {
			d.Fatal(err)
		}
		ctx, cancel := context.WithTimeout(d.Context(), time.Second)
		defer cancel()
		if err := wait(ctx); !errors.Is(err, context.DeadlineExceeded) {
			d.Errorf("the wait ended with %v", err)
		}
		mirrorfixture.WantData(d.T, d.export(2), 1, "old")
		if d.opened != 2 {
			d.Errorf("the member was opened %d times, want 2", d.opened)
		}
	})
}

// A new term interrupts a pack, unless the pack is switching files.
func TestANewTermInterruptsPacks(t *testing.T) {
	for name, kind := range map[string]storagetest.Kind{"reading": storagetest.Hang, "switching": storagetest.HangHard} {
		t.Run(name, func(t *testing.T) {
			withExportedDisk(t, func(d *exportedDisk) {
				old := d.export(1)
				if _, err := mirrorfixture.Commit(old, 0, "root"); err != nil {
					d.Fatal(err)
				}
				d.now.Inject(storagetest.Fault{Call: storagetest.CallPack, Kind: kind})
				packed := make(chan error, 1)
				go func() {
					packed <- old.(raidstorage.Packer).Pack(d.Context(), raidstorage.PackOptions{Through: raidstorage.MaxTID})
				}()
				synctest.Wait()
				if kind == storagetest.HangHard {
					next := d.exportBlocked(2, "the pack")
					d.now.Release()
					<-next
				} else {
					d.export(2)
					d.wantFenced("the pack", <-packed, 1, 2)
				}
			})
		})
	}
}

// A staged pack that outlived its term would block all later packs.
func TestAStagedPackEndsWithItsTerm(t *testing.T) {
	withExportedDisk(t, func(d *exportedDisk) {
		old := d.export(1)
		tid, err := mirrorfixture.Commit(old, 0, "root")
		if err != nil {
			d.Fatal(err)
		}
		opts := raidstorage.PackOptions{Through: tid, Decided: true}
		staged, err := old.(storage.StagedPacker).StagePack(d.Context(), opts)
		if err != nil {
			d.Fatal(err)
		}
		next := d.export(2)
		d.wantFenced("the late switch", staged.Switch(d.Context()), 1, 2)
		if err := staged.End(d.Context()); err != nil {
			d.Error(err)
		}
		again, err := next.(storage.StagedPacker).StagePack(d.Context(), opts)
		if err != nil {
			d.Fatal(err)
		}
		if err := errors.Join(again.Switch(d.Context()), again.End(d.Context())); err != nil {
			d.Error(err)
		}
	})
}

// A mirror that has written requests another session in the same term only after a fault, and a
// failed backend is of no use to the next leader either. But a backend that took so long to open
// that the leader timed out is still open when the leader retries.
func TestWhenTheBackendIsReopened(t *testing.T) {
	withExportedDisk(t, func(d *exportedDisk) {
		want := func(opened int, why string) {
			d.Helper()
			if d.opened != opened {
				d.Errorf("%s: it was opened %d times, want %d", why, d.opened, opened)
			}
		}
		late := d.export(1)
		if _, err := late.LastTID(d.Context()); err != nil {
			d.Error(err)
		}
		first := d.export(1)
		want(1, "after a session that only read")
		if _, err := late.LastTID(d.Context()); !errors.Is(err, raidstorage.ErrClosed) {
			d.Errorf("the superseded session got %v, want ErrClosed", err)
		}
		if err := d.voted(first, 1, "one").Abort(d.Context()); err != nil {
			d.Error(err)
		}
		second := d.export(1)
		want(2, "the same term")
		if err := second.Close(); err != nil {
			d.Error(err)
		}
		third := d.export(2)
		want(2, "the next term")
		_, err := third.LoadBefore(d.Context(), 1, raidstorage.MaxTID)
		mirrorfixture.WantErr[*raidstorage.NotFoundError](d.T, "an object that is not there", err)
		fourth := d.export(3)
		want(2, "after a valid answer")
		d.now.Inject(storagetest.Fault{Call: storagetest.CallLoad})
		if _, err := fourth.LoadBefore(d.Context(), 1, raidstorage.MaxTID); !errors.Is(err, storagetest.ErrInjected) {
			d.Errorf("the fault came as %v", err)
		}
		fifth := d.export(4)
		want(3, "after a fault")
		answer, asked := make(chan struct{}), make(chan struct{})
		d.now.Inject(storagetest.Fault{Call: storagetest.CallLastTID, Hook: func() { <-answer }})
		go func() {
			defer close(asked)
			_, _ = fifth.LastTID(d.Context())
		}()
		synctest.Wait()
		d.export(4)
		want(4, "a question that was not answered")
		close(answer)
		<-asked
	})
}

// A slow open continues when its requester cancels, reports progress to the other requesters, and
// serves only the latest leader.
func TestSlowOpen(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		opened := 0
		l := newExporter(t, func(ctx context.Context) (raidstorage.Storage, error) {
			opened++
			if !raidstorage.MustExist(ctx) {
				t.Error("the storage need not exist")
			}
			for range 60 {
				select {
				case <-time.After(time.Second):
					raidstorage.StillOpening(ctx)
				case <-ctx.Done():
					return nil, ctx.Err()
				}
			}
			return memstorage.New("large"), nil
		})
		asks := func(term uint64, timeout time.Duration) (reports int, err error) {
			ctx, cancel := context.WithTimeout(t.Context(), timeout)
			defer cancel()
			_, err = l.Export(opening.ForMirror(ctx, true, func() { reports++ }), term)
			return reports, err
		}
		if _, err := asks(1, 10*time.Second); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("the request with a short timeout got %v, want DeadlineExceeded", err)
		}
		late := make(chan error, 1)
		go func() {
			_, err := asks(1, time.Minute)
			late <- err
		}()
		synctest.Wait()
		if reports, err := asks(2, time.Minute); err != nil || reports < 40 {
			t.Errorf("the request with a long timeout got %v after %d progress reports, want success after at least 40", err, reports)
		}
		mirrorfixture.WantErr[*raidstorage.DeposedError](t, "the leader before", <-late)
		if opened != 1 {
			t.Errorf("the backend was opened %d times, want 1", opened)
		}
	})
}

func TestFailedOpenIsRetried(t *testing.T) {
	t.Parallel()
	down := true
	l := newExporter(t, func(context.Context) (raidstorage.Storage, error) {
		if down {
			return nil, mirrorfixture.ErrDown
		}
		return memstorage.New("back"), nil
	})
	if _, err := l.Export(t.Context(), 1); !errors.Is(err, mirrorfixture.ErrDown) {
		t.Errorf("Export returned %v, want the error of the failed open", err)
	}
	down = false
	s := export(t, l, 1)
	if err := l.Close(); err != nil {
		t.Error(err)
	}
	if _, err := s.LastTID(t.Context()); !errors.Is(err, raidstorage.ErrClosed) {
		t.Errorf("LastTID after Close returned %v, want ErrClosed", err)
	}
	if _, err := l.Export(t.Context(), 2); !errors.Is(err, raidstorage.ErrClosed) {
		t.Errorf("Export after Close returned %v, want ErrClosed", err)
	}
}

// A removed file is still readable through its open descriptor, and would pass for a replica.
func TestRemovedFileIsNotExported(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	l := newExporter(t, inFile(dir, filestorage.Options{Durability: filestorage.NoSync}))
	if _, err := mirrorfixture.Commit(export(t, l, 1), 1, "a"); err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(dir, "Data.fs")
	if err := os.Rename(path, path+".away"); err != nil {
		t.Fatal(err)
	}
	must := opening.ForMirror(t.Context(), true, func() {})
	if _, err := l.Export(must, 2); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("Export of a removed file returned %v, want fs.ErrNotExist", err)
	}
	if err := os.Rename(path+".away", path); err != nil {
		t.Fatal(err)
	}
	s, err := l.Export(must, 2)
	if err != nil {
		t.Fatal(err)
	}
	mirrorfixture.WantData(t, s, 1, "a")
}

// flushed is a backend that counts calls of Flush.
type flushed struct {
	*memstorage.Storage
	times atomic.Int32
}

// Flush implements storage.Flusher.
func (f *flushed) Flush(context.Context) error {
	f.times.Add(1)
	return nil
}

// A recovery defers fsync, and may have stopped with its leader.
func TestNewTermFlushesDeferredTransactions(t *testing.T) {
	t.Parallel()
	f := &flushed{Storage: memstorage.New("a")}
	l := newExporter(t, func(context.Context) (raidstorage.Storage, error) { return f, nil })
	for i, deferred := range []bool{false, true} {
		s := export(t, l, uint64(i+1))
		txn, err := s.Begin(t.Context(), raidstorage.Meta{Deferred: deferred})
		if err != nil {
			t.Fatal(err)
		}
		if _, err := txn.Vote(t.Context()); err != nil {
			t.Fatal(err)
		}
		if _, err := txn.Finish(t.Context()); err != nil {
			t.Fatal(err)
		}
		if n := f.times.Load(); n != 0 {
			t.Errorf("all was made durable %d times before the end of term %d", n, i+1)
		}
	}
	export(t, l, 3)
	if n := f.times.Load(); n != 1 {
		t.Errorf("all was made durable %d times when the next leader had the member, want once", n)
	}
}
