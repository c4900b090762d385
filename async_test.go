package raidstorage

import (
	"testing"
	"testing/synctest"

	"github.com/zeoraid/raidstorage/internal/mirror/roster"
)

// A follower that counts as packed is not compared again, so it must have removed exactly what the others have.
func TestFollowerIsPackedOnlyWhereItRemovesWhatTheOthersHave(t *testing.T) {
	t.Parallel()
	const garbage, inUse = "1 0=root 7=a, 2 0=root, 3", "1 0=root 7=a, 2 0=root>7, 3"
	for name, c := range map[string]struct {
		log                     string
		collectsItself, damaged bool
		pack                    scheduledPack
		removes, done           bool
	}{
		"the same garbage":          {log: garbage, removes: true, done: true},
		"an object that it uses":    {log: inUse},
		"it missed an earlier pack": {log: garbage, pack: scheduledPack{before: true}},
		"it was behind":             {log: garbage, pack: scheduledPack{behind: true}},

		"a server":                             {log: garbage, collectsItself: true, removes: true, done: true},
		"a server that would remove more":      {log: garbage, collectsItself: true, pack: scheduledPack{gcMayDiffer: true}},
		"a server that would overlook damage":  {log: garbage, collectsItself: true, damaged: true},
		"a server that missed a later time":    {log: garbage, collectsItself: true, pack: scheduledPack{earlier: true}, removes: true},
		"a server that was behind":             {log: garbage, collectsItself: true, pack: scheduledPack{behind: true}, removes: true},
		"a server that must stop before a cut": {log: garbage, collectsItself: true, pack: scheduledPack{cut: scriptTID(2)}, removes: true},
	} {
		onScripts(t, name, 3, []string{c.log}, func(t *testing.T, m *scriptedMirror) {
			m.disks[0].set(func(b *diskBehavior) { b.collectsItself = c.collectsItself })
			if c.damaged {
				m.damage.AddTransaction("b1", scriptTID(2))
			}
			p := c.pack
			p.opts, p.decided = PackOptions{Through: scriptTID(2), GC: true, Garbage: []OID{7}}, true
			if p.cut == 0 {
				p.cut = scriptTID(3)
			}
			done, err := p.pack(t.Context(), m.Mirror, m.session(0))
			if removed := !m.disks[0].has(7); removed != c.removes || done != c.done {
				t.Errorf("removed: %v, done: %v (%v); want %v, %v", removed, done, err, c.removes, c.done)
			}
		})
	}
}

// Rule S15: equal ends prove nothing once the mirror has accepted a rewritten log.
func TestOpenFollowerIsComparedAgainAfterARewrite(t *testing.T) {
	const log = "1 1=a, 2 2=b"
	onScripts(t, "other data", 2, []string{log, log}, func(t *testing.T, m *scriptedMirror) {
		mustScript(t, m.Demote(t.Context(), "b2"))
		synctest.Wait()
		m.disks[0].write("1 1=rewritten, 2 2=b")
		m.editEntry(1, func(e *roster.Entry) { e.MissedRewrite = true })
		m.wakeAll()
		synctest.Wait()
		if b := m.Status().Backends[1]; b.State != StateFailed {
			t.Errorf("b2 is %v", b.State)
		}
	})
}
