package points

import (
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/zeoraid/raidstorage/internal/inspect/sites"
	"github.com/zeoraid/raidstorage/internal/testkit/seeded"
	"github.com/zeoraid/raidstorage/storage"
)

// Writers take single steps in a random order. Some abort, some stall, and some repeat votes after a failover.
func TestNoPointSplitsATransaction(t *testing.T) {
	t.Parallel()
	names := []string{"10", "1", "2"} // in ZODB's order
	random := rand.New(rand.NewPCG(seeded.Seed(t), 0))
	for range 100 {
		last, clock := Point{"10": 1, "1": 1, "2": 1}, storage.TID(1)
		tracker, users := New(last, random.IntN(2) == 0), 1+random.IntN(3)
		var commits []Point
		begin := func(repeated bool) (steps []func()) {
			var finishes []func()
			parts, user, aborts := Point{}, []byte{byte(random.IntN(users))}, random.IntN(10) == 0
			for _, name := range slices.DeleteFunc(slices.Clone(names), func(string) bool { return random.IntN(3) == 0 }) {
				var v *Vote
				vote := func() { v = tracker.Mirror(name).Voted(user, nil) }
				if repeated {
					finishes = append(finishes, vote, tracker.Mirror(name).Hold())
				} else {
					steps = append(steps, vote)
				}
				finishes = append(finishes, func() { v.Finishing() }, func() {
					if clock++; !aborts {
						parts[name], last[name] = clock, clock
					}
					v.End(parts[name])
				})
			}
			commits = append(commits, parts)
			return append(steps, finishes...)
		}
		writers := make([][]func(), 2+random.IntN(12))
		for step := range 3000 {
			switch i := random.IntN(len(writers)); {
			case len(writers[i]) == 0:
				writers[i] = begin(step < 2)
			case i > 0 || step < 1000:
				writers[i][0]()
				writers[i] = writers[i][1:]
			}
		}
		for _, step := range slices.Concat(writers...) {
			step()
		}
		if got := tracker.Mirror("1").Last(nil); !maps.Equal(got, last) {
			t.Fatalf("the quiet server ends at %v, but its last point is %v", last, got)
		}
		for _, parts := range commits {
			for name, tid := range parts {
				m := tracker.Mirror(name)
				before, needs, shared := m.Last(Point{name: tid - 1}), m.Needs(tid), m.Halt(false).Shared
				for other, part := range parts {
					if other != name && (needs[other] < part || shared[other] < tid) {
						t.Fatalf("in mirror %s, transaction %v needs %v, and the last shared ones are %v", name, parts, needs, shared)
					}
					if before[other] >= part {
						t.Fatalf("point %v splits transaction %v", before, parts)
					}
				}
			}
		}
	}
}

func TestMemoryIsBounded(t *testing.T) {
	t.Parallel()
	tracker := New(Point{"1": 1, "2": 1}, false)
	first, tid := tracker.Mirror("1"), storage.TID(1)
	commit := func(v *Vote) {
		tid += 1 << 16
		v.Finishing()
		v.End(tid)
	}
	for range 2 * maxPoints {
		commit(first.Voted(nil, nil))
	}
	x, hung := first.Voted(nil, nil), tracker.Mirror("2").Voted(nil, nil)
	commit(x)
	for range 3 * maxQueued {
		commit(first.Voted(nil, nil))
	}
	if len(first.queue) > maxQueued || len(first.points) > maxPoints || first.Last(Point{"1": tid / 10}) == nil {
		t.Errorf("%d queued commits and %d points, from %v", len(first.queue), len(first.points), first.points[0])
	}
	if hung.End(0); first.Last(nil)["1"] != tid {
		t.Error("the points have not resumed")
	}
}

func TestRestartOfOneMirrorSplitsNoTransactionOfTheOthers(t *testing.T) {
	t.Parallel()
	tracker := New(Point{"a": 5, "b": 5, "restored": 5}, false)
	a, b := tracker.Mirror("a").Voted(nil, nil), tracker.Mirror("b").Voted(nil, nil)
	a.Finishing()
	a.End(6)
	tracker.Restart(Point{"restored": 2})
	if got := tracker.Mirror("a").Last(nil); !maps.Equal(got, Point{"a": 5, "b": 5, "restored": 2}) {
		t.Errorf("the point during the transaction is %v", got)
	}
	b.Finishing()
	b.End(7)
	if got := tracker.Mirror("a").Last(nil); !maps.Equal(got, Point{"a": 6, "b": 7, "restored": 2}) {
		t.Errorf("the point after the transaction is %v", got)
	}
}

// declare returns a map in which the named mirror is a site of its own.
func declare(name string) *sites.Map {
	return sites.New(nil, []sites.Site{{Databases: []sites.Database{{Storage: name}}}})
}

func TestAnotherSiteHoldsBackNoPoint(t *testing.T) {
	t.Parallel()
	tracker, declared := New(Point{"a": 5, "b": 5, "shop": 5}, false), declare("shop")
	tracker.Follow(func() *sites.Map { return declared })
	a, shop := tracker.Mirror("a"), tracker.Mirror("shop")
	v := a.Voted(nil, nil)
	shop.Voted(nil, nil) // it looks like a part of v, and never ends
	shop.Hold()
	v.Finishing()
	v.End(6)
	tracker.Restart(Point{"shop": 2})
	declared = declare("shop") // a reload
	a.Voted(nil, nil)
	for _, want := range []Point{{"a": 5, "b": 5}, {"a": 6, "b": 5}} {
		if got := a.Last(want); !maps.Equal(got, want) {
			t.Errorf("got point %v, want %v", got, want)
		}
	}
}

func TestReloadOfTheSitesSplitsNoTransaction(t *testing.T) {
	t.Parallel()
	tracker, declared := New(Point{"a": 5, "b": 5, "shop": 5}, false), declare("a")
	tracker.Follow(func() *sites.Map { return declared })
	a := tracker.Mirror("a")
	x, y := a.Voted(nil, nil), tracker.Mirror("b").Voted(nil, nil)
	x.Finishing()
	x.End(6)
	declared = declare("shop")
	tracker.Mirror("shop").Voted(nil, nil)
	y.Finishing()
	y.End(7)
	if during, after := a.Last(Point{"b": 6}), a.Last(nil); during != nil || !maps.Equal(after, Point{"a": 6, "b": 7}) {
		t.Errorf("the point is %v during the transaction, and %v after it", during, after)
	}
}
