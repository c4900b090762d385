package restore

import (
	"testing"

	"github.com/zeoraid/raidstorage/cmd/zeoraid/internal/location"
)

func TestEachReasonExcludesASource(t *testing.T) {
	t.Parallel()
	filled := &Mirror{Sources: []*Source{{Kind: Backup, Last: 9}}}
	run := Request{Options: location.Options{Run: "r"}}
	for name, c := range map[string]struct {
		request Request
		mirror  *Mirror
		source  Source
		want    bool
	}{
		"a backend":             {Request{}, filled, Source{Kind: Backend, End: 1}, false},
		"without the state":     {Request{}, filled, Source{Kind: Backend}, true},
		"blank beside data":     {Request{}, filled, Source{Kind: Backend, End: 1, Blank: true}, true},
		"blank like the rest":   {Request{}, &Mirror{}, Source{Kind: Backend, End: 1, Blank: true}, false},
		"set aside":             {Request{}, filled, Source{Kind: Saved, End: 1}, true},
		"set aside, for a time": {Request{At: location.Moment{TID: 1}}, filled, Source{Kind: Saved, End: 1}, false},
		"rescued":               {Request{}, filled, Source{Kind: Saved, End: 1, Rescued: true}, false},
		"a backend, for a run":  {run, filled, Source{Kind: Backend, End: 1}, true},
		"a backup, for a run":   {run, filled, Source{Kind: Backup, End: 1}, false},
	} {
		if got := c.request.excludes(c.mirror, &c.source); got != c.want {
			t.Errorf("%s: excluded is %v", name, got)
		}
	}
}
