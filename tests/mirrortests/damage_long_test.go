//go:build long

package mirrortests

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
)

func (b *bank) wantClean() {
	b.t.Helper()
	warned := b.m.Status().Warnings
	if b.restart(); len(warned) > 0 || b.warns(raidstorage.WarningDamage) {
		b.t.Errorf("warnings: %v, and after a restart %v", warned, b.m.Status().Warnings)
	}
	if report := verify(b.t, b.m, raidstorage.VerifyOptions{}); report.Findings > 0 {
		b.t.Errorf("findings: %v", report.Listed)
	}
}

func TestCopiedDamageEndsWithARepairOrAcceptance(t *testing.T) {
	t.Parallel()
	for _, hasBackup := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			d := newDisks(t, 3)
			d.cfg.Backends[2].Role = raidstorage.RoleAsync
			b := newBank(d)
			_, archiver := b.archived()
			b.flip(balanceField())
			b.must(errors.Join(b.replace(1), b.replace(2)))
			time.Sleep(time.Minute)
			b.wantReported()
			if hasBackup {
				b.cfg.Archives = func() []raidstorage.Archive {
					return []raidstorage.Archive{{Name: "offsite", Iterate: archiver.Iterate}}
				}
			}
			b.restart()
			time.Sleep(time.Minute)
			if report := verify(t, b.m, raidstorage.VerifyOptions{AcceptDamage: true}); report.Repaired != report.Findings {
				t.Errorf("findings: %v", report.Listed)
			}
			for _, name := range []string{"b1", "b2", "b3"} {
				if right := b.isRight(b.storage(name)); right != hasBackup {
					t.Errorf("with backup: %v; %s has the committed data: %v", hasBackup, name, right)
				}
			}
			b.wantClean()
		})
	}
}

// The intact backend was away while the damage was copied, and is the minority when it returns.
func TestCopiedDamageDoesNotEvictTheIntactBackend(t *testing.T) {
	t.Parallel()
	for _, f := range []logField{{anchor: "deposit"}, {anchor: account(), offset: -19}, balanceField()} {
		synctest.Test(t, func(t *testing.T) {
			b := newBank(newDisks(t, 3))
			b.must(b.replace(2)) // its checksums are now those of a copy
			b.disable("b3")
			b.flip(f)
			b.must(errors.Join(b.replace(1), b.m.Recover(t.Context(), "b3")))
			verify(t, b.m, raidstorage.VerifyOptions{})
			b.wantRight("b3")
			b.disable("b1")
			b.disable("b2")
			for _, name := range []string{"b1", "b2"} {
				b.must(b.m.RecoverWith(t.Context(), name, raidstorage.RecoverOptions{Rollback: true}))
				b.wantRight(name)
			}
			synctest.Wait()
			b.wantClean()
		})
	}
}
