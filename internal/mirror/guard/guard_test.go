package guard_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"testing/iotest"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/base/readers"
	"github.com/zeoraid/raidstorage/internal/mirror/guard"
	"github.com/zeoraid/raidstorage/internal/replica/inventory"
	"github.com/zeoraid/raidstorage/storage"
)

const timeout = 10 * time.Second

// owner stands in for the mirror.
type owner struct {
	read   time.Duration
	faults atomic.Int32
}

func (*owner) Name() string                 { return "backend" }
func (*owner) Failed() bool                 { return false }
func (*owner) Faulted() <-chan struct{}     { return nil }
func (o *owner) FailRead(error)             { o.faults.Add(1) }
func (*owner) MayBeBusy(time.Duration) bool { return false }
func (*owner) Panicked(p any) error         { return fmt.Errorf("panic: %v", p) }
func (*owner) Notify(storage.Invalidation)  {}

func (*owner) MayBeMarked(storage.TID) bool { return false }

func (o *owner) Timeouts() guard.Timeouts {
	return guard.Timeouts{Read: o.read, Write: timeout, Pack: timeout, Check: timeout, Close: timeout}
}

func (*owner) Start(f func()) bool {
	go f()
	return true
}

// backend is a storage whose reads call step. It has one transaction with four records, and a blob of four bytes.
type backend struct {
	storage.Storage
	step     func(context.Context) error
	iterates atomic.Int32 // iterations that have not ended
	open     atomic.Int32 // blobs and inventories
}

func (*backend) Name() string { return "storage" }
func (*backend) Close() error { return nil }

func (b *backend) LastTID(ctx context.Context) (storage.TID, error) { return 1, b.step(ctx) }

func (b *backend) Iterate(ctx context.Context, _, _ storage.TID) iter.Seq2[*storage.Transaction, error] {
	return func(yield func(*storage.Transaction, error) bool) {
		b.iterates.Add(1)
		defer b.iterates.Add(-1)
		runtime.LockOSThread() // as for a cursor of a C library
		defer runtime.UnlockOSThread()
		yield(&storage.Transaction{Records: func(yield func(storage.Record, error) bool) {
			for i := 0; i < 4 && yield(storage.Record{}, b.step(ctx)); i++ {
			}
		}}, nil)
	}
}

type closer func()

func (c closer) Close() error {
	c()
	return nil
}

type blobReader struct {
	step func() error
	left int
}

func (r *blobReader) Read(p []byte) (int, error) {
	if err := r.step(); err != nil {
		return 0, err
	}
	p[0] = 'x'
	if r.left--; r.left == 0 {
		return 1, io.EOF
	}
	return 1, nil
}

func (b *backend) OpenBlob(ctx context.Context, _ storage.OID, _ storage.TID) (io.ReadCloser, error) {
	if err := b.step(ctx); err != nil {
		return nil, err
	}
	b.open.Add(1)
	return readers.WithCloser(&blobReader{func() error { return b.step(context.WithoutCancel(ctx)) }, 4}, closer(func() { b.open.Add(-1) })), nil
}

type takenInventory struct {
	inventory.Inventory
	b *backend
}

func (b *backend) TakeInventory(ctx context.Context, _ storage.TID) (inventory.Inventory, error) {
	if err := b.step(ctx); err != nil {
		return nil, err
	}
	b.open.Add(1)
	return takenInventory{b: b}, nil
}

func (v takenInventory) Scan(ctx context.Context, _ inventory.Limit) (inventory.Scanned, error) {
	return inventory.Scanned{}, v.b.step(ctx)
}

func (v takenInventory) Close() { v.b.open.Add(-1) }

// fixture is a guarded backend whose steps take nine seconds, until it hangs.
type fixture struct {
	*backend
	owner   *owner
	replica *guard.Replica
	serve   *guard.Storage
	hangs   atomic.Bool
	release chan struct{}
}

func simulate(t *testing.T, test func(*testing.T, *fixture)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := &fixture{backend: &backend{}, owner: &owner{read: timeout}, release: make(chan struct{})}
		f.step = func(ctx context.Context) error {
			if f.hangs.Load() {
				<-f.release
				return nil
			}
			return backoff.Sleep(ctx, 9*time.Second)
		}
		f.replica = guard.New(f.backend, f.owner, new(guard.History))
		f.serve = f.replica.For(guard.Serve)
		test(t, f)
		close(f.release)
		if err := f.replica.Close(func() {}, func() {}); err != nil {
			t.Error(err)
		}
		if synctest.Wait(); f.iterates.Load() != 0 || f.open.Load() != 0 {
			t.Errorf("%d iterations, and %d blobs or inventories, are left open", f.iterates.Load(), f.open.Load())
		}
	})
}

func wantTimeout(t *testing.T, after time.Duration, call func() error) {
	t.Helper()
	start := time.Now()
	if err, took := call(), time.Since(start); !guard.IsTimeout(err) || took < after || took > after+time.Second {
		t.Errorf("got %v after %v, want a timeout after %v", err, took, after)
	}
}

func (f *fixture) lastTID(ctx context.Context) func() error {
	return func() error {
		_, err := f.serve.LastTID(ctx)
		return err
	}
}

func TestEachCallGetsTheCurrentTimeout(t *testing.T) {
	simulate(t, func(t *testing.T, f *fixture) {
		if err := f.lastTID(t.Context())(); err != nil {
			t.Error(err)
		}
		f.owner.read = time.Second
		wantTimeout(t, time.Second, f.lastTID(t.Context()))
	})
}

func TestOnlyAFailureWhileServingIsAFault(t *testing.T) {
	simulate(t, func(t *testing.T, f *fixture) {
		canceled, cancel := context.WithCancel(t.Context())
		cancel()
		for name, c := range map[string]struct {
			ctx     context.Context
			purpose guard.Purpose
			err     error
			faults  int32
		}{
			"failure":      {t.Context(), guard.Serve, io.ErrClosedPipe, 1},
			"last backend": {t.Context(), guard.ServeLast, io.ErrClosedPipe, 0},
			"maintenance":  {t.Context(), guard.Maintain, io.ErrClosedPipe, 0},
			"answer":       {t.Context(), guard.Serve, &storage.NotFoundError{}, 0},
			"refusal":      {t.Context(), guard.Serve, &storage.UnavailableError{}, 0},
			"local":        {t.Context(), guard.Serve, &readers.SpoolError{Err: io.ErrClosedPipe}, 0},
			"canceled":     {canceled, guard.Serve, context.Canceled, 0},
		} {
			f.step = func(context.Context) error { return c.err }
			_, err := f.replica.For(c.purpose).LastTID(c.ctx)
			if faults := f.owner.faults.Swap(0); !errors.Is(err, c.err) || faults != c.faults {
				t.Errorf("%s: got %v and %d faults, want %v and %d", name, err, faults, c.err, c.faults)
			}
		}
	})
}

func TestIterationIsLimitedInEachStepOnly(t *testing.T) {
	simulate(t, func(t *testing.T, f *fixture) {
		wantTimeout(t, 3*time.Hour+37*time.Second, func() error {
			for txn := range f.serve.Iterate(t.Context(), 0, storage.MaxTID) {
				n := 0
				for _, err := range txn.Records {
					if err != nil {
						return err
					}
					<-time.After(time.Hour)
					n++
					f.hangs.Store(n == 3)
				}
			}
			return nil
		})
		if f.iterates.Load() != 1 || f.owner.faults.Load() != 1 {
			t.Errorf("%d iterations are open after %d faults; want the one whose step still runs, and one", f.iterates.Load(), f.owner.faults.Load())
		}
	})
}

func TestIterationEndsIfItsConsumerPanics(t *testing.T) {
	simulate(t, func(t *testing.T, f *fixture) {
		defer func() {
			if recover() != "consumer" || f.owner.faults.Load() != 0 {
				t.Error("the panic was taken for one of the backend")
			}
		}()
		for range f.serve.Iterate(t.Context(), 0, storage.MaxTID) {
			panic("consumer")
		}
	})
}

func TestSlowBlobIsReadAfterItsContextHasEnded(t *testing.T) {
	simulate(t, func(t *testing.T, f *fixture) {
		ctx, cancel := context.WithCancel(t.Context())
		blob, err := f.serve.OpenBlob(ctx, 1, 1)
		if cancel(); err != nil {
			t.Fatal(err)
		}
		defer blob.Close()
		if contents, err := io.ReadAll(blob); string(contents) != "xxxx" || err != nil {
			t.Errorf("read %q, %v", contents, err)
		}
	})
}

func TestAbandonedReadLeavesTheCallersBufferAlone(t *testing.T) {
	simulate(t, func(t *testing.T, f *fixture) {
		blob, err := f.serve.OpenBlob(t.Context(), 1, 1)
		if err != nil {
			t.Fatal(err)
		}
		defer blob.Close()
		f.hangs.Store(true)
		buf := []byte("mine")
		wantTimeout(t, timeout, func() error {
			_, err := blob.Read(buf)
			return err
		})
		f.release <- struct{}{}
		if synctest.Wait(); string(buf) != "mine" {
			t.Errorf("the buffer holds %q", buf)
		}
	})
}

func TestABlobThatOutlivesItsContextIsLimitedToo(t *testing.T) {
	simulate(t, func(t *testing.T, f *fixture) {
		ctx, cancel := context.WithCancel(t.Context())
		blob, err := f.serve.OpenBlob(ctx, 1, 1)
		if cancel(); err != nil {
			t.Fatal(err)
		}
		defer blob.Close()
		f.hangs.Store(true)
		wantTimeout(t, timeout, func() error {
			_, err := io.ReadAll(blob)
			return err
		})
	})
}

func TestAHangingProbeIsReportedBeforeItReturns(t *testing.T) {
	simulate(t, func(t *testing.T, f *fixture) {
		f.hangs.Store(true)
		wantTimeout(t, timeout, func() error {
			_, err := f.replica.CheckLastTID(t.Context(), func(error) { f.release <- struct{}{} })
			return err
		})
	})
}

func TestWhatArrivesTooLateIsClosed(t *testing.T) {
	simulate(t, func(t *testing.T, f *fixture) {
		taken, err := f.serve.TakeInventory(t.Context(), 0)
		if err != nil {
			t.Fatal(err)
		}
		defer taken.Close()
		f.hangs.Store(true)
		for _, call := range []func() (any, error){
			func() (any, error) { return f.serve.OpenBlob(t.Context(), 1, 1) },
			func() (any, error) { return f.serve.TakeInventory(t.Context(), 0) },
			func() (any, error) { return taken.Scan(t.Context(), inventory.Limit{}) },
		} {
			wantTimeout(t, timeout, func() error {
				_, err := call()
				return err
			})
		}
	})
}

func TestHangingReadsAreLimitedInNumber(t *testing.T) {
	simulate(t, func(t *testing.T, f *fixture) {
		f.hangs.Store(true)
		for range 64 {
			impatient, cancel := context.WithTimeout(t.Context(), time.Millisecond)
			wantTimeout(t, time.Millisecond, f.lastTID(impatient))
			cancel()
		}
		if n := f.owner.faults.Load(); n > 0 {
			t.Errorf("the impatience of callers has caused %d faults", n)
		}
		wantTimeout(t, timeout, f.lastTID(t.Context()))
		wantTimeout(t, 0, f.lastTID(t.Context()))
		f.hangs.Store(false)
		blob, err := f.serve.OpenBlob(t.Context(), 1, 1)
		if err != nil {
			t.Fatalf("another kind of read: %v", err)
		}
		blob.Close()
	})
}

func TestShorterCopyOfABlobDoesNotEndIt(t *testing.T) {
	t.Parallel()
	copies := []string{"01", "012345"}
	first := io.MultiReader(strings.NewReader("012"), iotest.ErrReader(io.ErrUnexpectedEOF))
	contents, err := io.ReadAll(guard.Resuming(io.NopCloser(first), func(error) io.ReadCloser {
		next := copies[0]
		copies = copies[1:]
		return io.NopCloser(strings.NewReader(next))
	}))
	if string(contents) != "012345" || err != nil {
		t.Errorf("read %q, %v", contents, err)
	}
}

// remoteBackend answers health checks with step.
type remoteBackend struct{ *backend }

func (b remoteBackend) Check(ctx context.Context) error { return b.step(ctx) }
func (remoteBackend) Server() string                    { return "server" }
func (remoteBackend) Heard() time.Time                  { return time.Time{} }

func TestCheckOfABusyServerIsLimitedToo(t *testing.T) {
	simulate(t, func(t *testing.T, f *fixture) {
		f.hangs.Store(true)
		f.replica.Close(func() {}, func() {})
		f.replica = guard.New(remoteBackend{f.backend}, f.owner, new(guard.History))
		wantTimeout(t, 2*timeout, func() error {
			_, err := f.replica.For(guard.Maintain).LastTID(t.Context())
			return err
		})
	})
}
