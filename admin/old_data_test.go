package admin

import (
	"slices"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/monitor"
	"github.com/zeoraid/raidstorage/storage"
)

func TestBackendsThatPacksDoNotReachAreOldData(t *testing.T) {
	t.Parallel()
	const outdated = "outdated replica"
	for name, c := range map[string]struct {
		state            raidstorage.State
		last             storage.TID
		missed, unlisted bool
		want             []string
	}{
		"in sync":       {state: raidstorage.StateInSync, last: 1},
		"older host":    {state: raidstorage.StateInSync, last: 1, unlisted: true, want: []string{"not examined"}},
		"disabled":      {state: raidstorage.StateDisabled, want: []string{outdated}},
		"failed":        {state: raidstorage.StateFailed, want: []string{outdated}},
		"missed a pack": {state: raidstorage.StateFollowing, last: 1, missed: true, want: []string{outdated}},
		"empty spare":   {state: raidstorage.StateStandby, missed: true},
		"used spare":    {state: raidstorage.StateStandby, last: 1, want: []string{outdated}},
	} {
		var record raidstorage.Membership
		var usage monitor.Room
		if c.missed {
			record.Unpacked = []string{"a"}
		}
		if !c.unlisted {
			usage.OldFiles = new([]storage.OldFile)
		}
		var kinds []string
		for _, o := range oldDataOf(raidstorage.BackendStatus{Name: "a", State: c.state, LastTID: c.last}, record, usage) {
			kinds = append(kinds, o.Kind)
		}
		if !slices.Equal(kinds, c.want) {
			t.Errorf("%s: listed %q, want %q", name, kinds, c.want)
		}
	}
}
