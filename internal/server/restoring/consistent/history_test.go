package consistent

import (
	"context"
	"io"
	"iter"
	"maps"
	"sync/atomic"
	"testing"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/internal/inspect/points"
	"github.com/zeoraid/raidstorage/internal/replica/health"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// pair is a site of two mirrors. After a shared transaction, mirror 1 commits twice alone, and then a second shared
// one, whose part mirror 2 loses.
type pair struct {
	*testing.T
	tracker *points.Tracker
	logs    map[string]*memstorage.Storage
	first   []storage.TID // the log of mirror 1
	second  storage.TID   // the limit of mirror 2
	left    atomic.Int64  // the read that counts it down to 0 fails
}

func newPair(t *testing.T) *pair {
	p := &pair{T: t, tracker: points.New(points.Point{"1": 0, "2": 0}, false)}
	p.logs = map[string]*memstorage.Storage{"1": memstorage.New("1"), "2": memstorage.New("2")}
	commit := func(name string, v *points.Vote) storage.TID {
		v.Finishing()
		tid := storagetest.Commit(t, p.logs[name], map[storage.OID]string{storage.OID(len(p.first)): storagetest.Pickled("x")})
		v.End(tid)
		return tid
	}
	vote := func(name string) *points.Vote { return p.tracker.Mirror(name).Voted(nil, nil) }
	x, y := vote("1"), vote("2")
	p.first = append(p.first, commit("1", x))
	p.second = commit("2", y)
	commit("2", vote("2")) // it is lost too, so the later points are out of reach
	for range 2 {
		p.first = append(p.first, commit("1", vote("1")))
	}
	x, y = vote("1"), vote("2")
	p.first = append(p.first, commit("1", x))
	commit("2", y)
	return p
}

func (p *pair) must(err error) {
	p.Helper()
	testutil.Must(p, err)
}

func (p *pair) fault() error {
	if p.left.Add(-1) == 0 {
		return storagetest.ErrInjected
	}
	return nil
}

func (p *pair) served(name string) storage.Storage {
	return &trackedLog{flakyLog{p.logs[name], p}, health.LinkTo(monitor{tracker: p.tracker.Mirror(name)})}
}

func (p *pair) backUp(log storage.Storage) []*archive.Archive {
	store := flakyStore{archive.Dir(p.TempDir()), p}
	a, err := archive.Init(p.Context(), store, archive.Options{})
	p.must(err)
	archiver, err := archive.NewArchiver(store, archive.Config{})
	p.must(err)
	p.must(archiver.Sync(p.Context(), archive.Source{Storage: log}))
	return []*archive.Archive{a}
}

type flakyStore struct {
	archive.Store
	site *pair
}

func (s flakyStore) Get(ctx context.Context, key string) (io.ReadCloser, error) {
	if err := s.site.fault(); err != nil {
		return nil, err
	}
	return s.Store.Get(ctx, key)
}

type flakyLog struct {
	storage.Storage
	site *pair
}

func (s flakyLog) Iterate(ctx context.Context, from, through storage.TID) iter.Seq2[*storage.Transaction, error] {
	return func(yield func(*storage.Transaction, error) bool) {
		for txn, err := range s.Storage.Iterate(ctx, from, through) {
			if err == nil {
				err = s.site.fault()
			}
			if !yield(txn, err) || err != nil {
				return
			}
		}
	}
}

// Each read fails in turn. Any other result would give up commits without need, or split a transaction.
func TestFailedReadDoesNotChangeTheChoice(t *testing.T) {
	t.Parallel()
	p := newPair(t)
	want := points.Point{"1": p.first[2], "2": p.second}
	for from, mirrors := range map[string][]Mirror{
		"logs":        {{Log: p.served("1")}, {Log: p.served("2")}},
		"one archive": {{Archives: p.backUp(p.served("1"))}, {Log: p.logs["2"]}},
		"archives":    {{Archives: p.backUp(p.served("1"))}, {Archives: p.backUp(p.served("2"))}},
	} {
		mirrors[0].Name, mirrors[0].Limit, mirrors[1].Name, mirrors[1].Limit = "1", p.first[3], "2", p.second
		for n, fired := int64(1), true; fired; n++ {
			p.left.Store(n)
			r, err := Find(t.Context(), mirrors)
			fired = p.left.Swap(0) <= 0
			if refused := fired && err != nil; !refused && (!maps.Equal(r.Ends, want) || r.Warning != "") {
				t.Errorf("%s, read %d: got %+v, %v; want %v", from, n, r, err, want)
			}
		}
	}
}

func TestPointThatTheHistoryCannotReturnToIsNotChosen(t *testing.T) {
	t.Parallel()
	for name, history := range map[string]func(*pair) Mirror{
		"the log was packed beyond it": func(p *pair) Mirror {
			p.must(p.logs["1"].Pack(t.Context(), storage.PackOptions{Through: p.first[3], Decided: true, Garbage: []storage.OID{1}}))
			return Mirror{Log: p.served("1")}
		},
		"it would empty the mirror": func(p *pair) Mirror {
			p.tracker = points.New(points.Point{"1": 0, "2": p.second}, false)
			x, y := p.tracker.Mirror("1").Voted(nil, nil), p.tracker.Mirror("2").Voted(nil, nil)
			x.Finishing()
			x.End(p.first[0])
			y.Finishing()
			y.End(p.second + 1)
			return Mirror{Log: p.served("1")}
		},
		"the archive has another timeline": func(p *pair) Mirror {
			other := memstorage.New("1")
			for oid, tid := range []storage.TID{p.first[0] - 1, p.first[3]} {
				storagetest.Transact(t, other, storage.Meta{TID: tid}, func(txn storage.Txn) error {
					return txn.Store(t.Context(), storage.OID(oid), 0, []byte(storagetest.Pickled("y")))
				})
			}
			return Mirror{Archives: p.backUp(other)}
		},
	} {
		p := newPair(t)
		first := history(p)
		first.Name, first.Limit = "1", p.first[3]
		r, err := Find(t.Context(), []Mirror{first, {Name: "2", Log: p.served("2"), Limit: p.second}})
		if err != nil || r.Ends["1"] != first.Limit || r.Warning == "" {
			t.Errorf("%s: got %+v, %v; want the limits and a warning", name, r, err)
		}
	}
}
