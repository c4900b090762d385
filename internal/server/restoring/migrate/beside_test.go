package migrate

import (
	"log/slog"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/state/statekinds"
)

// A backend that was absent has an outdated copy, which may lack a referrer.
func TestFirstStartInheritsTheNewestCopyOfTheState(t *testing.T) {
	const current = `{"other":{}}`
	for newest := range 3 {
		all := make(besideData, 3)
		for i := range all {
			all[i].copied = dataState{Time: time.Unix(int64(100+i), 0), Notes: notes{statekinds.Referrers: []byte(`{}`)}}
		}
		all[newest].copied = dataState{Time: time.Unix(200, 0), Notes: notes{statekinds.Referrers: []byte(current)}}
		got, err := all.state(false, slog.New(slog.DiscardHandler))
		if referrers := string(got.Notes[statekinds.Referrers]); err != nil || referrers != current {
			t.Errorf("copy %d is the newest, but the referrers are %s, %v", newest, referrers, err)
		}
	}
}
