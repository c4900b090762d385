package mirrortests

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storagetest"
)

// A record that changes again before the repair is not overwritten.
func TestRepairDoesNotOverwriteARecordThatChangedAgain(t *testing.T) {
	t.Parallel()
	d := newDisks(t, 3)
	d.fill()
	d.corruptFile(1, "another object", 3, "#")
	n := 0
	d.faulty("b2").Inject(storagetest.Fault{Call: storagetest.CallMend, Kind: storagetest.Observe, Hook: func() {
		n++
		d.corruptFile(1, "ano#h", 5, string(rune('0'+n)))
	}})
	report := d.repair()
	if report.Repaired != 0 || !slices.Equal(report.Degraded, []string{"b2"}) || !strings.Contains(report.Listed[0].Detail, "repair failed") {
		t.Errorf("the report is %+v", report)
	}
	if !bytes.Contains(d.all(1)[d.file(1)], []byte(fmt.Sprintf("ano#h%dr object", n))) {
		t.Error("the repair overwrote a record that had changed again")
	}
	d.wantAsBefore(1)
}

// Commits and packs are excluded while a record is repaired.
func TestRepairExcludesCommitsAndPacks(t *testing.T) {
	t.Parallel()
	d := newDisks(t, 3)
	m := d.fill()
	d.corruptFile(1, "another object", 3, "#")
	d.rewriteBlob(2, "another blob")
	committed := make(chan error, 1)
	pack := func() {
		err := m.Pack(t.Context(), raidstorage.PackOptions{Through: d.tids[5], NoWait: true})
		if _, busy := errors.AsType[*raidstorage.BusyError](err); !busy {
			t.Errorf("a pack meanwhile: %v", err)
		}
	}
	d.faulty("b2").Inject(storagetest.Fault{Call: storagetest.CallMend, Kind: storagetest.Observe, Hook: func() {
		pack()
		go func() {
			_, err := mirrorfixture.Commit(m, 9, "meanwhile")
			committed <- err
		}()
		select {
		case err := <-committed:
			t.Errorf("a commit did not wait (%v)", err)
			committed <- err
		case <-time.After(100 * time.Millisecond):
		}
	}})
	d.faulty("b3").Inject(storagetest.Fault{Call: storagetest.CallMend, Kind: storagetest.Observe, Hook: pack})
	if report := d.repair(); report.Repaired != 2 || report.Findings != 2 {
		t.Errorf("the report is %+v", report)
	}
	if err := <-committed; err != nil {
		t.Error(err)
	}
	d.wantAsBefore()
}

// failBlobs makes the named backend return the result of err when a blob is opened.
func (d *disks) failBlobs(name string, err func(context.Context) error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.blobErrors[name] = err
}

// A backend that does not support repair is degraded, with a reason.
func TestBackendWithoutRepairSupportIsDegraded(t *testing.T) {
	scenario(t, 3, func(t *testing.T, w *world) {
		m := w.Start()
		w.Fill(m, 10)
		m.Close()
		w.forge(1, 5, func(txn *storagetest.LogTransaction) { txn.Records[0].Data += " rotten" })
		m = w.Start()
		report := verify(t, m, raidstorage.VerifyOptions{Repair: true})
		if report.Repaired != 0 || !slices.Equal(report.Degraded, []string{"b2"}) {
			t.Errorf("the report is %+v", report)
		}
		w.WaitState(m, "b2", raidstorage.StateFailed)
		if _, reason := mirrorfixture.State(m, "b2"); !strings.Contains(reason, "repair failed") || !strings.Contains(reason, "replace it with an empty storage") {
			t.Errorf("the reason is %s", reason)
		}
		w.WantInSync("b1", "b3")
	})
}

// With KeepAll, a verification only reports.
func TestKeepAllPreventsRepair(t *testing.T) {
	t.Parallel()
	d := newDisks(t, 3)
	d.fill()
	d.corruptFile(1, "another object", 3, "#")
	report := verify(t, d.m, raidstorage.VerifyOptions{Blobs: true, Repair: true, KeepAll: true})
	if report.Repaired != 0 || report.Wrong["b2"] == 0 || len(report.Degraded) > 0 || len(d.faulty("b2").Calls()) == 0 {
		t.Errorf("the report is %+v", report)
	}
	for _, c := range d.faulty("b2").Calls() {
		if c.Call == storagetest.CallMend {
			t.Error("a repair was attempted despite KeepAll")
		}
	}
	d.wantInSync("b1", "b2", "b3")
}

// A repair that hangs degrades its backend, not the mirror. If it resumes after the backend was
// reopened, it writes nothing.
func TestRepairOfAnOldSessionWritesNothing(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		d := newDisks(t, 3)
		d.cfg.Timeouts.Vote, d.cfg.Timeouts.Open = 3*time.Second, 5*time.Second
		m := d.fill()
		d.corruptFile(1, "another object", 3, "#")
		old := d.faulty("b2")
		old.Inject(storagetest.Fault{Call: storagetest.CallMend, Kind: storagetest.HangHard})
		report := d.repair()
		if report.Repaired != 0 || len(report.Listed) == 0 {
			t.Errorf("the report is %+v", report)
		}
		if _, err := mirrorfixture.Commit(m, 9, storagetest.Pickled("it goes on")); err != nil {
			t.Fatal(err)
		}
		hurt := d.all(1)
		d.m.Close() // abandons the old session
		second := mirrorfixture.Open(t, d.cfg)
		old.Release()
		if err := old.WaitIdle(t.Context(), storagetest.CallMend); err != nil {
			t.Fatal(err)
		}
		mends := 0
		for _, c := range old.Calls() {
			if c.Call != storagetest.CallMend {
				continue
			}
			mends++
			if !errors.Is(c.Err, raidstorage.ErrClosed) {
				t.Errorf("the old repair ended with %v", c.Err)
			}
		}
		if mends == 0 {
			t.Error("there was no old repair")
		}
		if !bytes.Equal(hurt[d.file(1)], d.all(1)[d.file(1)]) {
			t.Error("the old repair has written")
		}
		second.Close()
	})
}
