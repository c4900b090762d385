package raidstorage

import (
	"maps"
	"slices"
	"strings"
	"testing"
)

type namedReplica string

func (r namedReplica) Name() string     { return string(r) }
func (r namedReplica) Storage() Storage { return nil }

func replicaNames[V any](of map[namedReplica]V) string {
	var all strings.Builder
	for _, r := range slices.Sorted(maps.Keys(of)) {
		all.WriteString(r.Name())
	}
	return all.String()
}

// A replica that lacks an object is degraded, so only an object in use may count as lacking.
func TestOnlyAnObjectInUseCountsAsLacking(t *testing.T) {
	t.Parallel()
	const oid = 7
	garbage := []OID{oid}
	missed := earlierPacks{Horizon: 20, Unpacked: []string{"a"}}
	for name, c := range map[string]struct {
		pack                checkAfterPack[namedReplica]
		failed              namedReplica
		serial              TID // on a; b lacks the object
		lacks, keeps, older string
	}{
		"in use":                         {pack: checkAfterPack[namedReplica]{Through: 30, Decided: true}, serial: 10, lacks: "b"},
		"garbage that was kept":          {pack: checkAfterPack[namedReplica]{Through: 30, Decided: true, Garbage: garbage}, serial: 10, keeps: "a"},
		"garbage after a failed pack":    {pack: checkAfterPack[namedReplica]{Through: 30, Decided: true, Garbage: garbage}, failed: "a", serial: 10},
		"garbage that was rewritten":     {pack: checkAfterPack[namedReplica]{Through: 30, Decided: true, Garbage: garbage}, serial: 40, lacks: "b"},
		"unknown after a failed pack":    {pack: checkAfterPack[namedReplica]{Through: 30}, failed: "a", serial: 10},
		"in use after a failed pack":     {pack: checkAfterPack[namedReplica]{Through: 30, Decided: true}, failed: "a", serial: 10, lacks: "b"},
		"left over, and not collected":   {pack: checkAfterPack[namedReplica]{Through: 30, GC: true, Earlier: missed}, serial: 10, keeps: "a"},
		"left over, without collection":  {pack: checkAfterPack[namedReplica]{Through: 30, Earlier: missed}, serial: 10, older: "a"},
		"left over from a later time":    {pack: checkAfterPack[namedReplica]{Through: 15, GC: true, Finder: "a", Earlier: missed}, serial: 10, older: "a"},
		"left over, and in use again":    {pack: checkAfterPack[namedReplica]{Through: 30, GC: true, Finder: "a", Earlier: missed}, serial: 10, lacks: "b"},
		"newer than the pack it missed":  {pack: checkAfterPack[namedReplica]{Through: 30, GC: true, Earlier: missed}, serial: 25, lacks: "b"},
		"older than a pack that it had":  {pack: checkAfterPack[namedReplica]{Through: 30, Earlier: earlierPacks{Horizon: 20}}, serial: 10, lacks: "b"},
		"missing on both, as of the cut": {pack: checkAfterPack[namedReplica]{Through: 30, Decided: true}},
	} {
		f := &packFindings[namedReplica]{Lacks: make(packDifferences[namedReplica]), Keeps: make(packDifferences[namedReplica]), Older: make(map[namedReplica]bool)}
		c.pack.Failed = func(r namedReplica) bool { return r == c.failed }
		c.pack.classify(f, []namedReplica{"a", "b"}, oid, []TID{c.serial, 0})
		if got, want := [3]string{replicaNames(f.Lacks), replicaNames(f.Keeps), replicaNames(f.Older)}, [3]string{c.lacks, c.keeps, c.older}; got != want {
			t.Errorf("%s: lacks, keeps and older are %q, want %q", name, got, want)
		}
	}
}
