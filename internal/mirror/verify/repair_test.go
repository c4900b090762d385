package verify_test

import (
	"os"
	"slices"
	"testing"

	"github.com/zeoraid/raidstorage/internal/mirror/verify"
	"github.com/zeoraid/raidstorage/storagetest"
)

func TestChecksumOutvotesADamagedMajority(t *testing.T) {
	t.Parallel()
	m := newMirror(t, 3)
	m.commit(0, "precious", "")
	m.damage(0, "precious", "precioux")
	m.damage(1, "precious", "precioux")
	report := m.run(verify.Options{})
	wantFindings(t, report, "a: record differs", "b: record differs", "a: object differs", "b: object differs")
	wantStrings(t, "degraded", report.Degraded)

	wantFindings(t, m.run(verify.Options{Repair: true}), "a: record differs, wrong, repaired", "b: record differs, wrong, repaired")
	wantStrings(t, "repaired", m.repaired, "a", "b")
	wantFindings(t, m.run(verify.Options{}))
}

func TestFailedRepairMarksTheReplicaEvenIfItMustStay(t *testing.T) {
	t.Parallel()
	m := newMirror(t, 2)
	m.quorum = 2
	m.commit(0, "precious", "")
	m.damage(1, "precious", "precioux")
	m.all[1].Inject(storagetest.Fault{Call: storagetest.CallMend, Kind: storagetest.Fail})
	report := m.run(verify.Options{Repair: true})
	wantStrings(t, "damaged", slices.Compact(m.damaged), "b")
	if report.Repaired != 0 || report.Kept == "" || m.all[1].Failed() {
		t.Errorf("got report %+v; failure of b: %v", report, m.all[1].failure)
	}
}

func TestBlobRepair(t *testing.T) {
	t.Parallel()
	repair := verify.Options{Blobs: true, Repair: true}
	for name, c := range map[string]struct {
		opts          verify.Options
		before, after []string
		findings      []string
	}{
		"majority": {repair, []string{"good", "evil", "good"}, []string{"good", "good", "good"},
			[]string{"b: record differs, wrong, repaired"}},
		"no majority": {repair, []string{"good", "evil"}, []string{"good", "evil"},
			[]string{"a: record differs", "b: record differs"}},
		"overwriting needs Repair": {verify.Options{Blobs: true}, []string{"good", "evil", "good"}, []string{"good", "evil", "good"},
			[]string{"b: record differs, wrong"}},
		"restoring does not": {verify.Options{}, []string{"", "good", ""}, []string{"good", "good", "good"},
			[]string{"a: blob missing, wrong, repaired", "c: blob missing, wrong, repaired"}},
		"KeepAll restores nothing": {verify.Options{Repair: true, KeepAll: true}, []string{"", "good"}, []string{"", "good"},
			[]string{"a: blob missing, wrong"}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			m := newMirror(t, len(c.before))
			tid := m.commit(1, "", "good")
			for i, content := range c.before {
				m.setBlob(i, 1, tid, content)
			}
			wantFindings(t, m.run(c.opts), c.findings...)
			m.wantBlobs(1, tid, c.after...)
		})
	}
}

func TestHardLinkedBlobsHaveOneVote(t *testing.T) {
	t.Parallel()
	m := newMirror(t, 3)
	tid := m.commit(1, "", "good")
	m.setBlob(0, 1, tid, "evil")
	m.setBlob(1, 1, tid, "")
	m.check(os.Link(m.blobPath(0, 1, tid), m.blobPath(1, 1, tid)))
	m.run(verify.Options{Blobs: true, Repair: true})
	m.wantBlobs(1, tid, "evil", "evil", "good")
}

func TestBlobVotesAreRecountedUnderTheCommitLock(t *testing.T) {
	t.Parallel()
	m := newMirror(t, 3)
	tid := m.commit(1, "", "good")
	m.setBlob(1, 1, tid, "evil")
	m.all[1].Inject(storagetest.Fault{Call: storagetest.CallStageBlob, Kind: storagetest.Observe, Hook: func() { m.remove("c") }})
	wantFindings(t, m.run(verify.Options{Blobs: true, Repair: true}), "b: record differs")
	m.wantBlobs(1, tid, "good", "evil", "good")
}
