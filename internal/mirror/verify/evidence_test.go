package verify_test

import (
	"context"
	"iter"
	"slices"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/mirror/verify"
	"github.com/zeoraid/raidstorage/internal/state/damage"
	"github.com/zeoraid/raidstorage/storage"
)

func TestReplicaIsDegradedOnlyOnEvidence(t *testing.T) {
	runScripted(t, verify.Options{}, nil, []scriptedCase{
		{"majority", "good | good | evil", "good | good | evil degraded"},
		{"tie", "good | evil", "good reported | evil reported"},
		{"one of two lacks the transaction", "good | -", "good | - degraded"},
		{"most lack it", "good | - | -", "good degraded | - | -"},
		{"unconfirmed majority", "good | evil unconfirmed | evil unconfirmed", "good reported | evil reported | evil reported"},
		{"damaged majority", "good | good marked renamed | good marked renamed",
			"good reported | good damaged reported | good damaged reported"},
		{"other extension", "good | good extended", "good reported | good reported"},
		{"flaw", "good flawed | good", "good degraded | good"},
		{"all have flaws", "good flawed | good flawed | good joins", "good reported | good reported | good"},
		{"the replica without a flaw may be wrong too", "good flawed | evil", "good reported | evil reported"},
		{"a checksum alone is not repaired", "evil wrong | good right", "evil damaged reported | good"},
	})
}

func TestPackExplainsAMissingRecordOnlyOnEvidence(t *testing.T) {
	runScripted(t, verify.Options{}, func(m *scriptedMirror) { m.horizon = scriptedTID }, []scriptedCase{
		{"removed", "good | -", "good | -"},
		{"earlier revision", "good | - behind", "good | - degraded"},
		{"no packed replica to ask", "good unpacked | - behind unpacked", "good | - reported"},
	})
}

func TestFailedLoadDoesNotExplainAMissingRecord(t *testing.T) {
	t.Parallel()
	m := newScripted(t, "good | - unloadable")
	m.horizon = scriptedTID
	if report := m.run(verify.Options{}); report.Unread["b"] == "" || m.replicas[0].adopted.Agreed {
		t.Errorf("the replicas count as equal: %+v", report)
	}
}

func TestRecordIsOverwrittenOnlyOnEvidence(t *testing.T) {
	runScripted(t, verify.Options{Repair: true}, nil, []scriptedCase{
		{"majority", "good | good | evil", "good | good | good"},
		{"tie", "good | evil", "good reported | evil reported"},
		{"invalid majority", "!bad | !bad | good", "!bad | !bad | good reported"},
		{"majority through a replica that has joined", "good | evil | evil joins", "good reported | evil reported | evil"},
		{"majority that has been lost", "this | this | that | that joins", "this | this | that degraded | that"},

		{"valid pickle", "!bad | good", "good | good"},
		{"valid pickle while a backend is absent", "!bad | evil | good absent", "!bad reported | evil reported | good"},
		{"valid pickle of another length", "!b | good", "!b reported | good reported"},
		{"no valid pickle", "!bad | !ugh", "!bad reported | !ugh reported"},
		{"pickle with extra bytes", "odd+ | !bad", "odd+ reported | !bad reported"},

		{"checksum that does not cover the data", "evil right reuses | good | good", "good | good | good"},
		{"checksums that contradict each other", "good right | evil right", "good reported | evil reported"},
		{"data that restores the checksum", "evil wrong | good plain", "good | good"},
		{"data that does not", "evil wrong | ugly plain", "evil damaged reported | ugly reported"},
		{"data that cannot be tried", "evil wrong unprovable | ugly plain", "evil damaged reported | ugly reported"},
		{"undamaged copies that differ", "evil marked | good | ugly", "evil damaged reported | good reported | ugly reported"},

		{"repair without effect", "good | good | evil stuck", "good | good | evil degraded"},
		{"repair that fails", "good | good | evil refuses", "good | good | evil degraded"},
	})
}

func TestKeepAllOverridesEveryRepair(t *testing.T) {
	runScripted(t, verify.Options{KeepAll: true, Repair: true, AcceptDamage: true, Unattended: true, Blobs: true}, nil, []scriptedCase{
		{"majority", "good | good | evil", "good | good | evil reported"},
		{"checksum", "evil wrong | good right", "evil damaged reported | good"},
		{"damaged transaction", "evil wrong", "evil damaged reported"},
		{"lost blob", "blob= setaside", "blob= reported"},
		{"damaged blob", "blob=evil lost", "blob=evil damaged reported"},
	})
}

func TestScrubWithoutRepairRewritesOnlyWhatAChecksumProves(t *testing.T) {
	runScripted(t, verify.Options{Unattended: true}, nil, []scriptedCase{
		{"proven", "evil wrong | good right", "good | good"},
		{"source without a checksum", "evil wrong | ugly", "evil damaged reported | ugly"},
		{"sources that differ", "evil wrong | ugly right | good right", "evil damaged reported | ugly reported | good reported"},
		{"source that reuses data", "evil wrong | ugly right reuses", "evil damaged reported | ugly"},
		{"target that reuses data", "good wrong reuses | ugly right", "good damaged reported | ugly"},
		{"target without a checksum", "evil wrong | good right | ugly", "good | good | ugly degraded"},
	})
}

func TestDamageMarkEndsOnlyWithAnIntactVersion(t *testing.T) {
	runScripted(t, verify.Options{Repair: true}, nil, []scriptedCase{
		{"intact copy", "good marked | good", "good | good"},
		{"follower that no checksum condemns", "this marked | this | that follows", "this | this | that"},
		{"no intact copy", "evil wrong", "evil damaged reported"},
		{"copy of the damage that has no mark", "evil wrong | evil", "evil damaged reported | evil"},
		{"original that has no mark", "evil wrong unmarked | evil marked", "evil damaged reported | evil damaged reported"},
		{"mark that cannot be cleared", "good marked keepsmark | good", "good damaged reported | good"},
		{"transaction that cannot be reread", "evil wrong flaky", "evil damaged reported"},
	})
}

func TestDamagedTransactionIsRestoredFromAnArchive(t *testing.T) {
	prepare := func(m *scriptedMirror) {
		m.addArchivedLog("ugly marked")
		m.addArchivedLog("good")
	}
	runScripted(t, verify.Options{Repair: true}, prepare, []scriptedCase{
		{"intact version", "evil wrong", "good"},
		{"a copy with a right checksum prevails", "evil marked | best right", "best | best"},
		{"other metadata", "evil marked renamed", "evil damaged reported"},
		{"other extension", "evil marked extended", "evil damaged reported"},
		{"repair that fails", "evil wrong refuses", "evil damaged reported"},
		{"a copy without damage is not overwritten", "ugly marked | evil", "good | evil reported"},
	})
}

func TestRepairWithoutFindingsLeftLeavesEqualReplicas(t *testing.T) {
	t.Parallel()
	copies := []string{"good", "good right", "good marked", "evil", "evil marked", "evil wrong", "ugly", "ugly marked", "ugly wrong"}
	var scripts []string
	for i, first := range copies {
		for j, second := range copies {
			scripts = append(scripts, first+" | "+second)
			for _, third := range copies[max(i, j):] {
				scripts = append(scripts, first+" | "+second+" | "+third)
			}
		}
	}
	for _, script := range scripts {
		for _, archived := range []string{"good", "evil"} {
			m := newScripted(t, script)
			m.addArchivedLog(archived)
			report := m.run(verify.Options{Repair: true})
			for _, r := range m.replicas {
				if first := m.replicas[0]; report.Findings == report.Repaired && r.data != first.data {
					t.Errorf("%q, archive %q: all is repaired, but %q differs from %q", script, archived, r.data, first.data)
				}
			}
		}
	}
}

// The replicas count as compared once they have sums, so loads would reach both while the verification is still running.
func TestDifferenceIsListedBeforeTheLastStepsOfAVerification(t *testing.T) {
	t.Parallel()
	m := newScripted(t, "good | evil")
	listed := false
	m.Verifier = verify.New(m, verify.Config{Clock: time.Now, Damage: m.known,
		CheckFiles: func(context.Context, []string) { listed = m.known.Has("b", damage.Record) },
	})
	m.run(verify.Options{})
	if !listed {
		t.Error("the difference was not listed yet")
	}
}

func TestDamagedArchiveRestoresNothing(t *testing.T) {
	runScripted(t, verify.Options{Repair: true}, func(m *scriptedMirror) { m.addArchivedLog("ugly marked") }, []scriptedCase{
		{"mark", "evil wrong", "evil damaged reported"},
	})
}

func TestLaterTransactionOfAnArchiveRestoresNothing(t *testing.T) {
	prepare := func(m *scriptedMirror) {
		m.addArchivedLog("next")
		m.archives[0].Iterate = func(context.Context, storage.TID, storage.TID) iter.Seq2[*storage.Transaction, error] {
			return func(yield func(*storage.Transaction, error) bool) {
				yield(parseReplica("next").transaction(scriptedTID+1), nil)
			}
		}
	}
	runScripted(t, verify.Options{Repair: true}, prepare, []scriptedCase{{"tid", "evil wrong", "evil damaged reported"}})
}

func TestDamageIsAcceptedOnlyIfNoBetterCopyCanExist(t *testing.T) {
	runScripted(t, verify.Options{Repair: true, AcceptDamage: true}, nil, []scriptedCase{
		{"equal copies", "evil wrong | evil marked", "evil | evil"},
		{"absent backend", "evil wrong | good absent", "evil damaged reported | good"},
		{"backend that cannot be reread", "evil wrong | good follows flaky", "evil damaged reported | good"},
		{"copies that differ", "evil wrong | ugly marked follows", "evil damaged reported | ugly damaged reported"},
	})
}

func TestDamageIsNotAcceptedWhileAnArchiveFails(t *testing.T) {
	runScripted(t, verify.Options{Repair: true, AcceptDamage: true}, func(m *scriptedMirror) { m.addArchivedLog("good broken") },
		[]scriptedCase{{"transaction", "evil wrong", "evil damaged reported"}})
}

// A repair gives up on the archives after many searches in vain, but an acceptance cannot be undone.
func TestAcceptanceSearchesTheArchivesForEveryTransaction(t *testing.T) {
	t.Parallel()
	m := newScripted(t, "evil wrong")
	m.replicas[0].earlier = 150
	m.addArchivedLog("good")
	m.wantOutcome(m.run(verify.Options{Repair: true, AcceptDamage: true}), "good")
}

func TestRereadNamesEveryBackendThatStillHasTheDamage(t *testing.T) {
	t.Parallel()
	for script, want := range map[string][]string{
		"evil marked plain | evil":        nil, // it cannot lose its mark
		"evil marked plain | evil marked": {"a", "b"},
		"evil marked plain | evil plain":  {"a"},
		"evil marked plain | good":        {"a"},
		"evil marked | evil":              {"a"},
		"good | good corrupt":             {"b"},
		"good | -":                        {"b"}, // its tid may be damaged
	} {
		got, _, err := newScripted(t, script).DamagedOn(t.Context(), scriptedTID)
		if !slices.Equal(got, want) || err != nil {
			t.Errorf("%s: got %q, %v; want %q", script, got, err, want)
		}
	}
	if _, _, err := newScripted(t, "good | evil wrong broken").DamagedOn(t.Context(), scriptedTID); err == nil {
		t.Error("a backend that cannot be read counts as intact")
	}
}
