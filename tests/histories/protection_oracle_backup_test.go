package histories_test

import (
	"testing/synctest"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
)

// checkBackup is the oracle Backup. The backup becomes healthy without an operator. As soon as it is, a restore gives
// what clients read. No step leaves damage, so none excuses a difference here; see wantDamageReported.
func (r *protRun) checkBackup() {
	if r.backup == nil {
		return
	}
	r.await(func(s raidstorage.Status) string { return r.backup.problem(s.LastTID) })
	// A read of the mirror ends states that the next oracle should meet. That one compares the mirror with the model.
	served := protPick[raidstorage.Storage](r, r.m, r.model)
	if differences := r.compare(served, r.restoreBackup(archive.Target{})); len(differences) > 0 {
		r.fatalf("the backup is healthy, but its restore differs: %v", differences)
	}
	r.backup.restores.Add(1)
}

// restoreBackup returns the name of the restored files.
func (r *protRun) restoreBackup(target archive.Target) string {
	name := r.tempName("restored")
	s := r.openAlone(name, filestorage.Sync)
	defer s.Close()
	a, err := archive.Open(r.ctx, r.backup.store, archive.Options{TempDir: r.dir})
	r.must("open the backup", err)
	_, err = a.Restore(r.ctx, s, target)
	r.must("restore the backup", err)
	r.must("close", s.Close())
	return name
}

func (r *protRun) compare(served raidstorage.Storage, copied string) map[mirrorfixture.Revision]string {
	s := r.openAlone(copied, filestorage.NoSync)
	defer s.Close()
	differences, err := mirrorfixture.CompareRestored(heal.Direct(r.ctx), served, s) // a verification gets damaged blobs too
	r.must("compare "+copied, err)
	return differences
}

// wantDamageReported checks that a new server with only the copied files reports each of their differences from
// what was committed.
func (r *protRun) wantDamageReported(copied string) {
	unreported := r.compare(r.model, copied)
	m, err := raidstorage.Open(r.ctx, raidstorage.Config{
		StateDir: r.tempDir("state"), TempDir: r.dir, Backends: []raidstorage.Backend{r.rotRun.backend(copied)},
	})
	r.must("serve "+copied, err)
	defer m.Close()
	synctest.Wait()
	report, err := m.Verify(r.ctx, raidstorage.VerifyOptions{Blobs: true, NoReferences: true})
	r.note("verification of %s, which has %d differences: %v, findings %v", copied, len(unreported), err, report.Listed)
	for _, finding := range report.Listed {
		delete(unreported, mirrorfixture.Revision{OID: finding.OID, TID: finding.TID})
	}
	if len(unreported) > 0 {
		r.fatalf("damage passes for intact in %s: %v", copied, unreported)
	}
}
