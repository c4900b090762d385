package packcheck

import (
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/storage"
)

type replica string

func (r replica) Name() string             { return string(r) }
func (r replica) Storage() storage.Storage { return nil }

func names[V any](of map[replica]V) string {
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
		pack                After[replica]
		failed              replica
		serial              storage.TID // on a; b lacks the object
		lacks, keeps, older string
	}{
		"in use":                         {pack: After[replica]{Through: 30, Decided: true}, serial: 10, lacks: "b"},
		"garbage that was kept":          {pack: After[replica]{Through: 30, Decided: true, Garbage: garbage}, serial: 10, keeps: "a"},
		"garbage after a failed pack":    {pack: After[replica]{Through: 30, Decided: true, Garbage: garbage}, failed: "a", serial: 10},
		"garbage that was rewritten":     {pack: After[replica]{Through: 30, Decided: true, Garbage: garbage}, serial: 40, lacks: "b"},
		"unknown after a failed pack":    {pack: After[replica]{Through: 30}, failed: "a", serial: 10},
		"in use after a failed pack":     {pack: After[replica]{Through: 30, Decided: true}, failed: "a", serial: 10, lacks: "b"},
		"left over, and not collected":   {pack: After[replica]{Through: 30, GC: true, Earlier: missed}, serial: 10, keeps: "a"},
		"left over, without collection":  {pack: After[replica]{Through: 30, Earlier: missed}, serial: 10, older: "a"},
		"left over from a later time":    {pack: After[replica]{Through: 15, GC: true, Finder: "a", Earlier: missed}, serial: 10, older: "a"},
		"left over, and in use again":    {pack: After[replica]{Through: 30, GC: true, Finder: "a", Earlier: missed}, serial: 10, lacks: "b"},
		"newer than the pack it missed":  {pack: After[replica]{Through: 30, GC: true, Earlier: missed}, serial: 25, lacks: "b"},
		"missing on both, as of the cut": {pack: After[replica]{Through: 30, Decided: true}},
	} {
		f := &Findings[replica]{Lacks: make(Differences[replica]), Keeps: make(Differences[replica]), Older: make(map[replica]bool)}
		c.pack.Failed = func(r replica) bool { return r == c.failed }
		c.pack.classify(f, []replica{"a", "b"}, oid, []storage.TID{c.serial, 0})
		if got, want := [3]string{names(f.Lacks), names(f.Keeps), names(f.Older)}, [3]string{c.lacks, c.keeps, c.older}; got != want {
			t.Errorf("%s: lacks, keeps and older are %q, want %q", name, got, want)
		}
	}
}
