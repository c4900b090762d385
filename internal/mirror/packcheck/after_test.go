package packcheck

import (
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/storage"
)

type namedReplica string

func (r namedReplica) Name() string             { return string(r) }
func (r namedReplica) Storage() storage.Storage { return nil }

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
	garbage := []storage.OID{oid}
	missed := Earlier{Horizon: 20, Unpacked: []string{"a"}}
	for name, c := range map[string]struct {
		pack                After[namedReplica]
		failed              namedReplica
		serial              storage.TID // on a; b lacks the object
		lacks, keeps, older string
	}{
		"in use":                         {pack: After[namedReplica]{Through: 30, Decided: true}, serial: 10, lacks: "b"},
		"garbage that was kept":          {pack: After[namedReplica]{Through: 30, Decided: true, Garbage: garbage}, serial: 10, keeps: "a"},
		"garbage after a failed pack":    {pack: After[namedReplica]{Through: 30, Decided: true, Garbage: garbage}, failed: "a", serial: 10},
		"garbage that was rewritten":     {pack: After[namedReplica]{Through: 30, Decided: true, Garbage: garbage}, serial: 40, lacks: "b"},
		"unknown after a failed pack":    {pack: After[namedReplica]{Through: 30}, failed: "a", serial: 10},
		"in use after a failed pack":     {pack: After[namedReplica]{Through: 30, Decided: true}, failed: "a", serial: 10, lacks: "b"},
		"left over, and not collected":   {pack: After[namedReplica]{Through: 30, GC: true, Earlier: missed}, serial: 10, keeps: "a"},
		"left over, without collection":  {pack: After[namedReplica]{Through: 30, Earlier: missed}, serial: 10, older: "a"},
		"left over from a later time":    {pack: After[namedReplica]{Through: 15, GC: true, Finder: "a", Earlier: missed}, serial: 10, older: "a"},
		"left over, and in use again":    {pack: After[namedReplica]{Through: 30, GC: true, Finder: "a", Earlier: missed}, serial: 10, lacks: "b"},
		"newer than the pack it missed":  {pack: After[namedReplica]{Through: 30, GC: true, Earlier: missed}, serial: 25, lacks: "b"},
		"older than a pack that it had":  {pack: After[namedReplica]{Through: 30, Earlier: Earlier{Horizon: 20}}, serial: 10, lacks: "b"},
		"missing on both, as of the cut": {pack: After[namedReplica]{Through: 30, Decided: true}},
	} {
		f := &Findings[namedReplica]{Lacks: make(Differences[namedReplica]), Keeps: make(Differences[namedReplica]), Older: make(map[namedReplica]bool)}
		c.pack.Failed = func(r namedReplica) bool { return r == c.failed }
		c.pack.classify(f, []namedReplica{"a", "b"}, oid, []storage.TID{c.serial, 0})
		if got, want := [3]string{replicaNames(f.Lacks), replicaNames(f.Keeps), replicaNames(f.Older)}, [3]string{c.lacks, c.keeps, c.older}; got != want {
			t.Errorf("%s: lacks, keeps and older are %q, want %q", name, got, want)
		}
	}
}
