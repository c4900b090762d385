package mirrortests

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/memstorage"
)

// deferring is a storage whose deferred transactions are not durable before Flush.
type deferring struct {
	raidstorage.Storage
	volatile atomic.Int64
	flushes  atomic.Int64
	broken   atomic.Bool
}

func (d *deferring) Begin(ctx context.Context, meta raidstorage.Meta) (raidstorage.Txn, error) {
	txn, err := d.Storage.Begin(ctx, meta)
	if err != nil || !meta.Deferred {
		return txn, err
	}
	return &deferredTxn{txn, d}, nil
}

func (d *deferring) Flush(context.Context) error {
	if d.broken.Load() {
		return errors.New("the disk is gone")
	}
	d.flushes.Add(1)
	d.volatile.Store(0)
	return nil
}

type deferredTxn struct {
	raidstorage.Txn
	d *deferring
}

func (t *deferredTxn) Finish(ctx context.Context) (raidstorage.TID, error) {
	t.d.volatile.Add(1)
	return t.Txn.Finish(ctx)
}

// deferring makes every Open of backend i use the returned wrapper.
func (w *world) deferring(i int) *deferring {
	d := &deferring{}
	w.Config.Backends[i].Open = func(context.Context) (raidstorage.Storage, error) {
		d.Storage = w.Disks[i].Another(mirrorfixture.Name(i))
		return d, nil
	}
	return d
}

func TestV4BackendThatCannotFlushDoesNotJoin(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		target := w.deferring(1)
		m := w.Start()
		w.MustCommit(m, 1, "data")
		if err := m.Disable(t.Context(), "b2", "new disk"); err != nil {
			t.Fatal(err)
		}
		w.Disks[1] = memstorage.New("b2")
		target.broken.Store(true)
		if err := m.Recover(t.Context(), "b2"); err == nil {
			t.Error("the recovery succeeded")
		}
		w.WantInSync("b1")
	})
}

// A wrapper without Flush may forward transactions to a storage that has it (rule V4).
func TestV4WhatIsCopiedThroughAWrapperWithoutFlushIsDurable(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		target := w.deferring(1)
		open := w.Config.Backends[1].Open
		w.Config.Backends[1].Open = func(ctx context.Context) (raidstorage.Storage, error) {
			s, err := open(ctx)
			return struct{ raidstorage.Storage }{s}, err
		}
		m := w.Start()
		for n := range raidstorage.OID(3) {
			w.MustCommit(m, n, "data")
		}
		if err := m.Disable(t.Context(), "b2", "new disk"); err != nil {
			t.Fatal(err)
		}
		w.Disks[1] = memstorage.New("b2")
		if err := m.Recover(t.Context(), "b2"); err != nil {
			t.Fatal(err)
		}
		w.WantInSync("b1", "b2")
		if n := target.volatile.Load(); n > 0 {
			t.Errorf("the record names b2, and %d transactions are not durable there", n)
		}
	})
}
