package consistent

import (
	"maps"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/internal/inspect/points"
	"github.com/zeoraid/raidstorage/internal/replica/health"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

type monitor struct {
	health.Monitor
	tracker *points.Mirror
}

func (m monitor) Tracked() *points.Mirror { return m.tracker }

type trackedLog struct {
	storage.Storage
	health.Link
}

func TestFindGoesBackOnlyWithReason(t *testing.T) {
	t.Parallel()
	ctx, start := t.Context(), time.Now().Add(-24*time.Hour)
	at := func(second int) storage.TID {
		return storage.TIDFromTime(start.Add(time.Duration(second) * time.Second))
	}
	extend := func(s storage.Storage, seconds ...int) storage.Storage {
		for _, second := range seconds {
			_, err := storage.Update(ctx, s, storage.Meta{TID: at(second)}, func(txn storage.Txn) error {
				return txn.Store(ctx, storage.OID(second), 0, []byte(storagetest.Pickled("x")))
			})
			testutil.Must(t, err)
		}
		return s
	}
	logOf := func(seconds ...int) storage.Storage { return extend(memstorage.New(""), seconds...) }

	// Each transaction reaches the second database a second after the first.
	tracker, logs := points.New(points.Point{"1": 0, "2": 0}, false), map[string]storage.Storage{"1": logOf(), "2": logOf()}
	for _, second := range []int{0, 10000, 20000} {
		for i, v := range []*points.Vote{tracker.Mirror("1").Voted(nil, nil), tracker.Mirror("2").Voted(nil, nil)} {
			v.Finishing()
			v.End(at(second + i))
		}
		extend(logs["1"], second)
		extend(logs["2"], second+1)
	}
	archives := make(map[string][]*archive.Archive)
	for name, log := range logs {
		store := archive.Dir(t.TempDir())
		a, err := archive.Init(ctx, store, archive.Options{})
		testutil.Must(t, err)
		archiver, err := archive.NewArchiver(store, archive.Config{})
		testutil.Must(t, err)
		testutil.Must(t,
			archiver.Sync(ctx, archive.Source{Storage: &trackedLog{log, health.LinkTo(monitor{tracker: tracker.Mirror(name)})}}))
		archives[name] = []*archive.Archive{a}
	}
	for name, c := range map[string]struct {
		log                 storage.Storage // of the first database
		first, second, want int             // the limits, and the end of the first database
		warns               bool
	}{
		"complete":                  {nil, 20000, 20001, 20000, false},
		"split after a quiet night": {nil, 20000, 10001, 10000, false},
		"one backup hours behind":   {nil, 20000, 1, 20000, true},
		"log just ahead":            {logOf(0, 10000, 20000, 20005), 20005, 20001, 20000, false},
		"backup outage":             {logOf(0, 10000, 20000, 20500), 20500, 20001, 20500, true},
		"another timeline":          {logOf(0, 10000, 20005), 20005, 20001, 20005, true},
	} {
		r, err := Find(ctx, []Mirror{{Name: "1", Archives: archives["1"], Log: c.log, Limit: at(c.first)}, {Name: "2", Archives: archives["2"], Limit: at(c.second)}})
		if want := (points.Point{"1": at(c.want), "2": at(c.second)}); err != nil || !maps.Equal(r.Ends, want) || (r.Warning != "") != c.warns {
			t.Errorf("%s: got %v, %q, %v; want %v", name, r.Ends, r.Warning, err, want)
		}
	}
}
