package consistent

import (
	"maps"
	"testing"

	"github.com/zeoraid/raidstorage/internal/inspect/points"
	"github.com/zeoraid/raidstorage/internal/inspect/sites"
	"github.com/zeoraid/raidstorage/internal/replica/health"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

func TestEachReasonKeepsACommit(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		commit commit
		other  Mirror // it ends at 5
		want   bool
	}{
		"nothing is known":            {commit{}, Mirror{Limit: 5}, false},
		"the other loses nothing":     {commit{refers: []string{"files"}}, Mirror{Limit: 5, Complete: true}, true},
		"the other is cut":            {commit{}, Mirror{Limit: 6, Complete: true}, false},
		"it loses nothing shared":     {commit{}, Mirror{Limit: 5, Shared: points.Point{"1": 5}}, true},
		"it loses a shared commit":    {commit{}, Mirror{Limit: 5, Shared: points.Point{"1": 6}}, false},
		"the commit has no part":      {commit{needs: points.Point{}}, Mirror{Limit: 5}, true},
		"its part is kept":            {commit{needs: points.Point{"2": 5}}, Mirror{Limit: 5}, true},
		"its part is lost":            {commit{needs: points.Point{"2": 6}}, Mirror{Limit: 5}, false},
		"it may refer to what's lost": {commit{needs: points.Point{}, refers: []string{"files"}}, Mirror{Limit: 5}, false},
	} {
		c.other.Name = "2"
		s := search{{Mirror: Mirror{Name: "1", Resolve: sites.New([]string{"1", "2"}, nil).Resolve}}, {Mirror: c.other}}
		if got := s.keeps(s[0], c.commit, points.Point{"2": 5}); got != c.want {
			t.Errorf("%s: kept is %v", name, got)
		}
	}
}

// Mirror 3 loses its part of a transaction with 2, which must then give up a later one with 1. Mirror 4 shares
// nothing, but finally refers to another database.
func TestCutsSpreadOnlyThroughPartsAndReferences(t *testing.T) {
	t.Parallel()
	tracker, logs := points.New(points.Point{"1": 0, "2": 0, "3": 0, "4": 0}, false), make(map[string]storage.Storage)
	var oid storage.OID
	commit := func(data string, names ...string) points.Point {
		votes, tids := make(map[string]*points.Vote), make(points.Point)
		for _, name := range names {
			votes[name] = tracker.Mirror(name).Voted(nil, nil)
		}
		for _, name := range names {
			if logs[name] == nil {
				logs[name] = &trackedLog{memstorage.New(""), health.LinkTo(monitor{tracker: tracker.Mirror(name)})}
			}
			votes[name].Finishing()
			oid++
			tids[name] = storagetest.Commit(t, logs[name], map[storage.OID]string{oid: data})
			votes[name].End(tids[name])
		}
		return tids
	}
	plain := storagetest.Pickled("x")
	const reference = "\x80\x03cm\nC\n.\x80\x03]X\x01\x00\x00\x00naX\x01\x00\x00\x003C\x08\x00\x00\x00\x00\x00\x00\x00\x07\x86aQ."
	want := commit(plain, "1", "2", "3", "4")
	commit(plain, "2", "3")
	maps.Copy(want, commit(plain, "1"))
	limits := commit(plain, "1", "2")
	maps.Copy(want, commit(plain, "4"))
	limits["3"], limits["4"] = want["3"], commit(reference, "4")["4"]
	site := sites.Site{Databases: []sites.Database{{Name: "main", Storage: "4"}, {Name: "3", Storage: "3"}}}
	for _, declared := range [][]sites.Site{{site}, nil} {
		var all []Mirror
		for name, limit := range limits {
			all = append(all, Mirror{Name: name, Log: logs[name], Limit: limit, Resolve: sites.New([]string{"1", "2", "3", "4"}, declared).Resolve})
		}
		isUncertain := declared == nil
		if isUncertain {
			want["4"] = limits["4"]
		}
		if r, err := Find(t.Context(), all); err != nil || r.Warning != "" || !maps.Equal(r.Ends, want) || r.MayDangle != isUncertain {
			t.Errorf("with the sites %v: got %+v, %v; want %v", declared, r, err, want)
		}
	}
}
