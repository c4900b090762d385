package raidstorage

import (
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/zeoraid/raidstorage/internal/mirror/roster"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
)

func (m *scriptedMirror) reportUnrepairable(i int) {
	m.backendNamed(m.disks[i].Name()).Report(heal.Fault{Path: "/disk/Data.fs", Length: 4096, Outcome: heal.Unrepairable})
	synctest.Wait()
}

// failOnce makes the first iteration fail that starts at transaction n.
func (d *scriptedDisk) failOnce(n int, err error) {
	var failed atomic.Bool
	d.set(func(b *diskBehavior) {
		b.onTxn = func(from TID, _ *Transaction) error {
			if from == scriptTID(n) && !failed.Swap(true) {
				return err
			}
			return nil
		}
	})
}

func TestLogThatMayBeTheOnlyCopyIsNotSetAside(t *testing.T) {
	t.Parallel()
	const log, foreign = "1 1=a, 2 2=b, 3 3=c, 4 4=d", "1 1=w, 2 2=x, 3 3=y, 4 4=z"
	unrepairable := func(m *scriptedMirror) {
		m.disks[1].failAt(1, errScriptedSector)
		m.reportUnrepairable(1)
	}
	replacedAfterDamage := func(m *scriptedMirror) {
		m.reportUnrepairable(1)
		m.disks[1].write(foreign)
	}
	missRewrite := func(m *scriptedMirror) { m.editEntry(1, func(e *roster.Entry) { e.MissedRewrite = true }) }
	for name, c := range map[string]struct {
		prepare            func(*scriptedMirror)
		rollback, setAside bool
	}{
		"the source has all of a damaged log": {prepare: unrepairable, setAside: true},
		"the source has a bad sector too":     {prepare: func(m *scriptedMirror) { unrepairable(m); m.disks[0].failAt(2, errScriptedSector) }},
		"the source is unrepairable too":      {prepare: func(m *scriptedMirror) { unrepairable(m); m.reportUnrepairable(0) }},
		"the source has a damaged version": {prepare: func(m *scriptedMirror) {
			unrepairable(m)
			m.disks[0].write("1 1=a, 2! 2=x, 3 3=c, 4 4=d")
		}},
		"another database fails to answer": {rollback: true, prepare: func(m *scriptedMirror) {
			replacedAfterDamage(m)
			m.disks[1].failOnce(4, errScriptedOutage)
		}},
		"the source's damage hides another database": {rollback: true, prepare: func(m *scriptedMirror) {
			replacedAfterDamage(m)
			m.disks[0].failOnce(4, errScriptedSector)
		}},
		"another database has the same tids": {rollback: true, prepare: func(m *scriptedMirror) {
			held, err := landmarkAt(m.t.Context(), m.disks[0], scriptTID(4))
			mustScript(m.t, err)
			m.editEntry(1, func(e *roster.Entry) { e.Held = (*roster.Landmark)(held) })
			m.disks[1].write(foreign)
		}},
		"a rewritten source has a bad sector": {rollback: true, prepare: func(m *scriptedMirror) {
			missRewrite(m)
			m.disks[0].failAt(2, errScriptedSector)
		}},
		"an outage interrupts the comparison after a rewrite": {rollback: true, prepare: func(m *scriptedMirror) {
			missRewrite(m)
			m.disks[1].failAt(2, errScriptedOutage)
		}},
	} {
		onScripts(t, name, 4, []string{log, log}, func(t *testing.T, m *scriptedMirror) {
			mustScript(t, m.Disable(t.Context(), "b2", "test"))
			c.prepare(m)
			err := m.RecoverWith(t.Context(), "b2", RecoverOptions{Rollback: c.rollback})
			if got := m.disks[1].get().wasTruncated; got != c.setAside || !got && err == nil {
				t.Errorf("set aside: %v, want %v; Recover returned %v", got, c.setAside, err)
			}
		})
	}
}

// Rule M4: if the reply to a join was lost, the backend may be confirmed while the next recovery compares it.
func TestBackendThatIsInSyncAgainIsNotRolledBack(t *testing.T) {
	const log = "1 1=a, 2 1=b"
	onScripts(t, "outdated verdict", 2, []string{log, log}, func(t *testing.T, m *scriptedMirror) {
		s := m.session(1)
		c := &comparison{recovery: s.b.newRecovery(s, RecoverOptions{}, joinMode{})}
		c.found.End = scriptTID(2)
		_, err := c.execute(t.Context(), roster.Verdict{Action: roster.Cut, Reason: roster.InFlight, After: scriptTID(1)})
		if err == nil || m.disks[1].get().wasTruncated {
			t.Errorf("b2 was rolled back (%v)", err)
		}
	})
}
