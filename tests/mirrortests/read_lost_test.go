package mirrortests

import (
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/replica/health"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storagetest"
)

// newLostBank returns a bank with checked reads. Its balance is damaged on b1, and was copied from there to b2.
func newLostBank(t *testing.T) *bank {
	d := newDisks(t, 2)
	for i := range d.dirs {
		d.cfg.Backends[i] = filestorage.Backend(mirrorfixture.Name(i), d.file(i), filestorage.Options{})
	}
	d.cfg.ReadPolicy, d.cfg.CacheBytes = raidstorage.RoundRobin, -1
	b := newBank(d)
	b.flipOn(0, balanceField())
	b.flipOn(1, balanceField())
	b.wantLoadsFail()
	b.must(b.replace(1))
	return b
}

// wantLoadsFail checks that no backend serves the balance, and that each of them stays in service.
func (b *bank) wantLoadsFail() {
	b.t.Helper()
	for range 4 {
		rev, err := raidstorage.Load(b.t.Context(), b.m, 1)
		if err == nil || !strings.Contains(err.Error(), "object 0000000000000001") || !strings.Contains(err.Error(), "-accept-damage") {
			b.t.Fatalf("the load returns %q, %v", rev.Data, err)
		}
	}
	for rec, err := range b.m.CurrentRecords(b.t.Context(), 1) {
		if err == nil {
			b.t.Fatalf("the current records have %q", rec.Data)
		}
	}
	for _, backend := range b.m.Status().Backends {
		if backend.Counters.LoadErrors > 0 {
			b.t.Errorf("the load counts as a failure of %s", backend.Name)
		}
	}
}

func TestMarkedCopyIsServedOnlyAfterAcceptance(t *testing.T) {
	t.Parallel()
	b := newLostBank(t)
	b.wantLoadsFail()
	if health.Of(b.m).Readable("b2") {
		t.Error("a standby would load from the marked copy")
	}
	b.restart()
	b.wantLoadsFail()
	mirrorfixture.WantData(t, b.m, 2, storagetest.Pickled("a folder"))

	_, err := b.m.Verify(t.Context(), raidstorage.VerifyOptions{Repair: true, AcceptDamage: true})
	b.must(err)
	for range 2 {
		mirrorfixture.WantData(t, b.m, 1, storagetest.Pickled("balance=9000", 2))
	}
}

func TestUndoDoesNotRestoreADamagedRecord(t *testing.T) {
	t.Parallel()
	b := newLostBank(t)
	ctx := t.Context()
	overwritten := storagetest.Transact(t, b.m, raidstorage.Meta{}, func(txn raidstorage.Txn) error {
		return txn.Store(ctx, 1, b.tids[3], []byte(storagetest.Pickled("corrected", 2)))
	})
	_, err := raidstorage.Update(ctx, b.m, raidstorage.Meta{}, func(txn raidstorage.Txn) error { return raidstorage.Undo(ctx, txn, overwritten) })
	if err == nil || !strings.Contains(err.Error(), "-accept-damage") {
		t.Errorf("the undo returns %v", err)
	}
	mirrorfixture.WantData(t, b.m, 1, storagetest.Pickled("corrected", 2))
}
