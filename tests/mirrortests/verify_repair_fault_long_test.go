//go:build long

package mirrortests

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"sync"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storagetest"
)

// The scrub repairs damage concurrently with commits and packs.
func TestScrubRepairsWhileTheDatabaseIsUsed(t *testing.T) {
	t.Parallel()
	d := newDisks(t, 3)
	d.cfg.Scrub = raidstorage.Scrub{Interval: time.Millisecond, BytesPerSecond: 1 << 30, Repair: true}
	d.cfg.Timeouts.PackSettle = time.Millisecond
	m := d.fill()
	var users sync.WaitGroup
	defer users.Wait()
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	// After each pack, a run extends to the latest transaction. Writers without a limit could keep it from ending.
	const commitsPerRun = 20
	for i := range raidstorage.OID(3) {
		users.Go(func() {
			for n := 1; ctx.Err() == nil; n++ {
				if _, err := mirrorfixture.Commit(m, 10+i, storagetest.Pickled(fmt.Sprint("user ", n))); err != nil {
					t.Errorf("commit: %v", err)
					return
				}
				if n%commitsPerRun == 0 {
					awaitEndOfScrub(ctx, m)
				}
			}
		})
	}
	users.Go(func() {
		for ctx.Err() == nil {
			err := m.Pack(ctx, raidstorage.PackOptions{Through: d.tids[0], NoWait: true})
			if awaitsRepair := errtype.Is[*raidstorage.DifferenceError](err); err != nil && !awaitsRepair && ctx.Err() == nil {
				t.Errorf("pack: %v", err)
				return
			}
			select {
			case <-ctx.Done():
			case <-time.After(300 * time.Millisecond): // otherwise the scrub is always preempted
			}
		}
	})
	events := m.Watch(ctx)
	repaired := func() {
		late := time.After(20 * time.Second)
		for {
			select {
			case e, ok := <-events:
				if ok && e.Kind == raidstorage.EventRepair {
					return
				}
				if ok {
					continue
				}
			case <-late:
			}
			st := m.Status()
			t.Fatalf("the repair does not come: %+v, the last run: %+v, backends: %+v", st.Scrub, st.Scrub.Last, st.Backends)
		}
	}
	words := []string{"another object", "a third object", "the second revision"}
	for i, word := range words {
		d.corruptFile(i, word, 2, "#")
		repaired()
	}
	stop()
	users.Wait()
	d.wantInSync("b1", "b2", "b3")
	m.Close()
	for i := range d.dirs {
		report, err := filestorage.Check(t.Context(), d.file(i), filestorage.InspectOptions{})
		if err != nil || report.Findings != 0 {
			t.Errorf("check of %s: %+v %v", mirrorfixture.Name(i), report, err)
		}
		for _, word := range words {
			if !bytes.Contains(d.all(i)[d.file(i)], []byte(word)) {
				t.Errorf("%s lacks %q", mirrorfixture.Name(i), word)
			}
		}
	}
}

// awaitEndOfScrub returns when the scrub completes a run, or ctx is done.
func awaitEndOfScrub(ctx context.Context, m *raidstorage.Mirror) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	for e := range m.Watch(ctx) {
		if e.Kind == raidstorage.EventScrub {
			return
		}
	}
}

// Each repair decision rereads the transaction under the commit slot. A heavily damaged transaction
// must not take quadratic time.
func TestRepairOfALargeDamagedTransactionEnds(t *testing.T) {
	t.Parallel()
	const records = 1000
	d := newDisks(t, 2)
	d.fill()
	tid := storagetest.Transact(t, d.m, raidstorage.Meta{}, func(txn raidstorage.Txn) error {
		for i := range raidstorage.OID(records) {
			if err := txn.Store(t.Context(), 100+i, 0, []byte(storagetest.Pickled(fmt.Sprintf("number %04d of the many", i)))); err != nil {
				return err
			}
		}
		return nil
	})
	d.corruptWith(func() {
		b, err := os.ReadFile(d.file(1))
		if err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(d.file(1), bytes.ReplaceAll(b, []byte("of the many"), []byte("of the mXny")), 0o600); err != nil {
			t.Fatal(err)
		}
	})
	before := d.readsOf(tid)
	report := d.repair()
	reads := d.readsOf(tid) - before
	if report.Repaired != 0 || report.Findings != 4*records || // found in the log and in the current objects
		len(report.Degraded) > 0 {
		t.Errorf("%d findings, %d repaired, degraded %v", report.Findings, report.Repaired, report.Degraded)
	}
	if reads > 300 {
		t.Errorf("the transaction was read %d times", reads)
	}
	d.wantUnchanged()
}

// readsOf counts how often the first backend has read the transaction.
func (d *disks) readsOf(tid raidstorage.TID) (n int) {
	for _, c := range d.faulty("b1").Calls() {
		if c.Call == storagetest.CallIterate && c.TID == tid {
			n++
		}
	}
	return n
}
