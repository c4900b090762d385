package raidstorage

import (
	"testing"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
)

// The source was packed to transaction 2, and both logs end with transaction 5. Object 7 is the one in question.
func TestAlignmentRemovesAndToleratesOnlyGarbage(t *testing.T) {
	t.Parallel()
	const (
		equal, keeps, refused, failed = "equal", "keeps garbage", "refused", "failed"

		without, garbage, inUse = "1 0=root", "1 0=root 7=a", "1 0=root>7 7=a"
	)
	for name, c := range map[string]struct {
		target, source                 string
		onTarget, onSource             diskBehavior
		targetUnpacked, sourceUnpacked bool
		want                           string
		removes                        bool
	}{
		"the target has garbage":            {target: garbage, source: without, want: equal, removes: true},
		"the source has missed a pack":      {target: garbage, source: without, sourceUnpacked: true, want: keeps},
		"damage hides the references":       {target: garbage, source: without, onTarget: diskBehavior{searchErr: errScriptedSector}, want: keeps},
		"the search for garbage fails":      {target: garbage, source: without, onTarget: diskBehavior{searchErr: errScriptedOutage}, want: failed},
		"the pack fails":                    {target: garbage, source: without, onTarget: diskBehavior{packErr: errScriptedOutage}, want: failed},
		"the source has lost a live object": {target: inUse, source: "1 0=root>7", want: refused},

		"the target lacks garbage":                 {target: without, source: garbage, want: equal},
		"it lacks a live object":                   {target: "1 0=root>7", source: inUse, want: refused},
		"it lacks one, and the search fails":       {target: "1 0=root>7", source: inUse, onSource: diskBehavior{searchErr: errScriptedOutage}, want: failed},
		"it lacks one, and both missed a pack":     {target: "1 0=root>7", source: inUse, targetUnpacked: true, sourceUnpacked: true, want: refused},
		"it lacks garbage, and both missed a pack": {target: without, source: garbage, targetUnpacked: true, sourceUnpacked: true, want: equal},
		"only the target has done the pack":        {target: without, source: garbage, sourceUnpacked: true, want: refused},
		"it lacks an object from after a pack":     {target: without + ", 3", source: without + ", 3 7=a", onSource: diskBehavior{collectsItself: true}, want: refused},
		"it has an object from after the pack":     {target: without + ", 3 7=a", source: without + ", 3", onTarget: diskBehavior{collectsItself: true}, want: refused},
		"it has other data under the same tid":     {target: "1 0=root>7 7=b", source: inUse, want: refused},
		"it has an older revision":                 {target: garbage + ", 2", source: garbage + ", 2 7=b", want: refused},
		"it has a revision that the source lacks":  {target: garbage + ", 2 7=b", source: garbage + ", 2", want: refused},
		"its server fails to pack": {target: garbage, source: without, want: failed,
			onTarget: diskBehavior{collectsItself: true, packErr: errScriptedOutage}},
	} {
		onScripts(t, name, 5, []string{c.target + ", 5 9=last", c.source + ", 5 9=last"}, func(t *testing.T, m *scriptedMirror) {
			m.disks[0].set(func(b *diskBehavior) { *b = c.onTarget })
			m.disks[1].set(func(b *diskBehavior) { *b = c.onSource })
			target, source, had := m.session(0), m.session(1), m.disks[0].has(7)
			a := &alignment{Env: m.env(), Target: target, Source: source, Serving: func() []*session { return []*session{source} },
				IsProvenDamage: isProvenDamage, Native: isNative(target),
				Last: scriptTID(5), Horizon: scriptTID(2), TargetHorizon: scriptTID(1),
				TargetUnpacked: c.targetUnpacked, SourceUnpacked: c.sourceUnpacked}
			var aligned alignedTarget
			extra, err := a.Compare(t.Context())
			if err == nil {
				aligned, err = a.Pack(t.Context(), extra)
			}
			got := equal
			switch {
			case errtype.Is[*alignError](err):
				got = refused
			case err != nil:
				got = failed
			case aligned.Keeps:
				got = keeps
			}
			if removed := had && !m.disks[0].has(7); got != c.want || removed != c.removes {
				t.Errorf("got %q (%v), removed: %v; want %q, %v", got, err, removed, c.want, c.removes)
			}
		})
	}
}

// Neither the logs' ends nor the numbers of objects show that b2 still has a revision that the pack has removed.
func TestBackendThatMissedARepeatedPackIsAligned(t *testing.T) {
	logs := []string{"1p 0=root, 2p, 3 7=new", "1p 0=root 7=old, 2p, 3 7=new"}
	onScripts(t, "stored again", 3, logs, func(t *testing.T, m *scriptedMirror) {
		mustScript(t, m.Disable(t.Context(), "b2", "test"))
		m.editEntry(1, markUnpacked)
		mustScript(t, m.Recover(t.Context(), "b2"))
		if rev, err := m.disks[1].LoadBefore(t.Context(), 7, scriptTID(3)); err == nil {
			t.Errorf("b2 still has %q", scriptText(rev.Data))
		}
	})
}

// Its last transaction is what shows that a backend is in sync.
func TestAlignmentDoesNotLetAServerPackItsLastTransaction(t *testing.T) {
	onScripts(t, "packed to the end", 3, []string{"1 0=a, 2 0=b, 3 0=c"}, func(t *testing.T, m *scriptedMirror) {
		a := &alignment{Env: m.env(), Target: m.session(0), Last: scriptTID(3), Horizon: scriptTID(3), Margin: packMargin}
		_, err := a.Pack(t.Context(), surplus{})
		mustScript(t, err)
		if got, want := scriptOf(m.disks[0].Iterate(t.Context(), 0, MaxTID)), "2p 0=b, 3 0=c"; got != want {
			t.Errorf("the log is %q, want %q", got, want)
		}
	})
}

// Otherwise no later pack would remove the garbage that it has copied.
func TestBackendThatIsFilledFromAnUnpackedOneCountsAsUnpacked(t *testing.T) {
	onScripts(t, "new disk", 1, []string{"1 0=root 7=garbage", ""}, func(t *testing.T, m *scriptedMirror) {
		mustScript(t, m.Disable(t.Context(), "b2", "test"))
		m.editEntry(0, markUnpacked)
		mustScript(t, m.Recover(t.Context(), "b2"))
		if unpacked := m.Status().Membership.Unpacked; len(unpacked) != 2 {
			t.Errorf("unpacked are %v, want both", unpacked)
		}
	})
}
