package raidstorage

import (
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
)

// resolveDoubts compares the tails, as after commits of the given transactions with an unknown outcome.
func (m *scriptedMirror) resolveDoubts(doubtful ...int) error {
	mustScript(m.t, m.pipeline.lock(m.t.Context()))
	defer m.pipeline.unlock()
	for _, n := range doubtful {
		m.inDoubt.tids[scriptTID(n)] = true
	}
	return m.inDoubt.resolve(m.t.Context())
}

// Transaction 2 is the last acknowledged one, and 4 is in doubt (rules S2, S5 and S6).
func TestResolveKeepsOnlyBackendsWithEqualLogs(t *testing.T) {
	t.Parallel()
	const acknowledged, inDoubt = "1 1=a, 2 1=b", "1 1=a, 2 1=b, 4 1=d"
	for name, c := range map[string]struct {
		logs         []string
		inSync, kept string // kept is empty if nothing may be committed
	}{
		"a prefix":                      {[]string{acknowledged, inDoubt, acknowledged}, "b1 b2 b3", inDoubt},
		"other data under the last tid": {[]string{"1 1=a, 2 1=x", acknowledged, acknowledged}, "b2 b3", acknowledged},
		"other data before the doubt":   {[]string{"1 1=a, 2 1=x", inDoubt, inDoubt}, "b2 b3", inDoubt},
		"a foreign one before it":       {[]string{acknowledged + ", 3 1=x", inDoubt, inDoubt}, "b2 b3", inDoubt},
		"a foreign one after it":        {[]string{inDoubt + ", 5 1=x", inDoubt, inDoubt}, "b2 b3", inDoubt},
		"only a foreign one":            {[]string{acknowledged + ", 5 1=x", acknowledged, acknowledged}, "b2 b3", acknowledged},
		"a lost acknowledged one":       {[]string{"1 1=a", acknowledged, acknowledged}, "b2 b3", acknowledged},
		"no two are equal":              {[]string{"1 1=a, 2 1=x", "1 1=a, 2 1=y", acknowledged}, "b1 b2 b3", ""},
		"all have lost it":              {[]string{"1 1=a", "1 1=a", "1 1=a"}, "b1 b2 b3", ""},
	} {
		onScripts(t, name, 2, c.logs, func(t *testing.T, m *scriptedMirror) {
			if err := m.resolveDoubts(4); (err != nil) != (c.kept == "") {
				t.Fatalf("resolve returned %v", err)
			}
			m.wantInSync(c.inSync)
			if visible := scriptOf(m.Iterate(t.Context(), 0, MaxTID)); c.kept != "" && visible != c.kept {
				t.Errorf("clients see %q, want %q", visible, c.kept)
			}
			if last, _ := m.LastTID(t.Context()); last > scriptTID(4) {
				t.Errorf("clients see the foreign tid %v", last)
			}
			for _, d := range m.disks {
				got := scriptOf(d.Iterate(t.Context(), 0, MaxTID))
				if c.kept != "" && m.membership().Backends.IsInSync(d.Name()) && got != c.kept {
					t.Errorf("%s has %q, want %q", d.Name(), got, c.kept)
				}
			}
		})
	}
}

// Two backends that both fail to find it would otherwise count as equal.
func TestTailsAreNotEqualWithoutTheirLastTransaction(t *testing.T) {
	onScripts(t, "hidden", 1, []string{"1 1=a", "1 1=b"}, func(t *testing.T, m *scriptedMirror) {
		for _, d := range m.disks {
			d.set(func(b *diskBehavior) { b.hidesLog = true })
		}
		if err := m.resolveDoubts(); err == nil {
			t.Error("commits may continue")
		}
	})
}

func failRecords(txn *Transaction, after int) {
	records := txn.Records
	txn.Records = func(yield func(Record, error) bool) {
		n := 0
		for r, err := range records {
			if n++; n > after {
				yield(Record{}, errScriptedOutage)
				return
			}
			if !yield(r, err) {
				return
			}
		}
	}
}

// Rule R3: clients would otherwise keep the old revisions in their caches.
func TestTransactionInDoubtBecomesVisibleOnlyWithItsInvalidation(t *testing.T) {
	t.Parallel()
	const log = "1 1=a, 2 1=b 2=c"
	for name, fail := range map[string]func(*Transaction) error{
		"the transaction is unreadable": func(*Transaction) error { return errScriptedOutage },
		"a record is unreadable":        func(txn *Transaction) error { failRecords(txn, 1); return nil },
	} {
		onScripts(t, name, 1, []string{log, log}, func(t *testing.T, m *scriptedMirror) {
			var received atomic.Pointer[Invalidation]
			m.Subscribe(func(inv Invalidation) { received.Store(&inv) })
			m.disks[0].set(func(b *diskBehavior) {
				b.onTxn = func(from TID, txn *Transaction) error {
					if from == scriptTID(1)+1 {
						return fail(txn)
					}
					return nil
				}
			})
			_ = m.resolveDoubts(2) // b2 completes it
			synctest.Wait()
			if inv := received.Load(); inv == nil || inv.TID != scriptTID(2) || !slices.Equal(inv.OIDs, []OID{1, 2}) {
				t.Errorf("the invalidation is %+v", inv)
			}
			m.wantInSync("b2")
		})
	}
}

// Rule M2: the remaining backend answers, but has silently lost a transaction.
func TestLastCompleteBackendCannotBeDisabled(t *testing.T) {
	onScripts(t, "lost transaction", 2, []string{"1 1=a, 2 1=b", "1 1=a"}, func(t *testing.T, m *scriptedMirror) {
		if err := m.Disable(t.Context(), "b1", "test"); err == nil {
			t.Error("b1 was disabled")
		}
		m.wantInSync("b1 b2")
	})
}
