package mirrortests

import (
	"context"
	"errors"
	"io/fs"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storagetest"
)

func TestBlobOfAnUnacknowledgedTransactionIsNotServed(t *testing.T) {
	scenario(t, 1, func(t *testing.T, w *world) {
		m := w.Start()
		tid := w.MustCommit(m, 2, "acknowledged") + 1
		w.Backend("b1").Inject(storagetest.Fault{Call: storagetest.CallNotify})
		storagetest.Transact(t, w.Disks[0], raidstorage.Meta{TID: tid}, func(txn raidstorage.Txn) error {
			return raidstorage.StoreBlob(t.Context(), txn, 1, 0, []byte(zodbBlobRecord), strings.NewReader("in doubt"))
		})
		_, err := m.OpenBlob(t.Context(), 1, tid)
		mirrorfixture.WantErr[*raidstorage.NotFoundError](t, "open", err)
	})
}

// Such a record does not show that it has a blob, so the answer of b1 would otherwise stand.
func TestBlobOfAnyRecordIsNotReportedMissingWhileItsHolderFails(t *testing.T) {
	for name, c := range map[string]struct {
		failure     error
		isLossKnown bool
	}{
		"failure of this process":       {&fs.PathError{Op: "open", Path: "blob", Err: syscall.EMFILE}, false},
		"b1 is known to lack that blob": {storagetest.ErrInjected, true},
	} {
		t.Run(name, func(t *testing.T) {
			scenario(t, 2, func(t *testing.T, w *world) {
				w.Config.ReadPolicy = raidstorage.PrimaryFirst
				m := w.Start()
				tid := commitOneBlob(t, m, storagetest.Pickled("no ZODB Blob"), "contents")
				w.Backend("b1").Inject(storagetest.Fault{Call: storagetest.CallOpenBlob, Err: &raidstorage.NotFoundError{OID: 1}})
				if c.isLossKnown {
					_, err := mirrorfixture.ReadBlob(m.OpenBlob(t.Context(), 1, tid))
					wantSame(t, "first read", err, nil)
					letPass(time.Minute)
				}
				w.Backend("b2").Inject(storagetest.Fault{Call: storagetest.CallOpenBlob, Err: c.failure})
				if _, err := m.OpenBlob(t.Context(), 1, tid); !errors.Is(err, c.failure) {
					t.Errorf("got %v, want the failure", err)
				}
			})
		})
	}
}

func TestBackendsThatLeaveTogetherDoNotTakeTheLastCopiesAlong(t *testing.T) {
	onUnrepairable(t, func(t *testing.T, d *disks, third raidstorage.Backend) {
		wantSame(t, "add", errors.Join(d.m.Add(t.Context(), third), d.m.Recover(t.Context(), third.Name)), nil)
		d.lose(0, 4, d.tids[5])
		change := d.m.Settings()
		change.Backends = change.Backends[:1]
		wantLastCopy(t, "change", d.m.Change(t.Context(), change))
	})
}

// refusesLostBlobs is a membership store that fails the first update that lists missing blobs.
type refusesLostBlobs struct {
	*raidstorage.MemoryRegister
	hasFailed bool
}

func (r *refusesLostBlobs) CompareAndSet(ctx context.Context, next raidstorage.Membership) error {
	if next.LostBlobs != nil && !r.hasFailed {
		r.hasFailed = true
		return mirrorfixture.ErrRegister
	}
	return r.MemoryRegister.CompareAndSet(ctx, next)
}

func TestBackendDoesNotJoinUnlessItsMissingBlobsAreOnRecord(t *testing.T) {
	onUnrepairable(t, func(t *testing.T, d *disks, _ raidstorage.Backend) {
		d.stop()
		d.loseAllBlobs(0)
		d.cfg.Membership = &refusesLostBlobs{MemoryRegister: &d.reg}
		d.m = mirrorfixture.Open(t, d.cfg)
		wantSame(t, "the recovery fails", errors.Is(d.m.Recover(t.Context(), "b1"), mirrorfixture.ErrRegister), true)
		wantStates(t, d.m, "b2")
	})
}

// A backend without sums would pass the damage on as intact (rule V16).
func TestCopyOfTheLogTakesADamagedBlobFromTheBackendThatKnowsIt(t *testing.T) {
	for name, keepsSums := range map[string]bool{"the other has no sums": false, "it has none for that blob": true} {
		t.Run(name, func(t *testing.T) {
			onCheckedFiles(t, 1, func(t *testing.T, d *disks) {
				d.fillWithoutSums() // otherwise every read prefers b1
				d.cfg.AutoRecover = raidstorage.AutoRecoverOff
				d.m = mirrorfixture.Open(t, d.cfg)
				tid := storagetest.Transact(t, d.m, raidstorage.Meta{}, func(txn raidstorage.Txn) error {
					return raidstorage.StoreBlob(t.Context(), txn, 9, 0, []byte(blobRecord), strings.NewReader("intact"))
				})
				d.replaceFile(d.blobFile(0, 9, tid), "rotten")
				memory := memstorage.Backend("b2")
				memory.Near = true // so it supplies the records
				if keepsSums {
					memory.Open = func(context.Context) (raidstorage.Storage, error) {
						keeper := &checkedDisk{StubKeeper: func(context.Context) error { return nil }}
						return checkedStorage{storagetest.Faulty(memstorage.New("b2")), keeper}, nil
					}
				}
				wantSame(t, "resync", errors.Join(d.m.Add(t.Context(), memory), d.m.Recover(t.Context(), "b2")), nil)
				var err error
				for txn := range d.m.Iterate(t.Context(), tid, tid) {
					for r := range txn.Records {
						_, err = mirrorfixture.ReadBlob(r.OpenBlob(heal.ForCopy(t.Context())))
					}
				}
				if heal.DamageOf(err) == nil {
					t.Errorf("got %v, want the damage", err)
				}
			})
		})
	}
}
