package readahead

import (
	"math/rand/v2"
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/seeded"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// invalidate applies a commit of another client.
func (a *application) invalidate(oids []storage.OID) {
	a.last++
	a.client.model.Changed(a.last, oids, nil)
	for _, oid := range oids {
		a.changed[oid] = a.last
		delete(a.cache, oid)
	}
}

// commit applies a commit of this client, which caches what it stores.
func (a *application) commit(oids []storage.OID) {
	a.last++
	a.client.model.Changed(a.last, oids, a.client)
	a.client.Committed()
	for _, oid := range oids {
		a.changed[oid], a.cache[oid] = a.last, true
	}
}

func shuffled(r *rand.Rand, oids []storage.OID) (page []storage.OID) {
	for _, i := range r.Perm(len(oids)) {
		page = append(page, oids[i])
	}
	return page
}

func TestChangedObjectsTakeFewRoundTrips(t *testing.T) {
	r := rand.New(rand.NewPCG(seeded.Seed(t), 0))
	a, buckets := newApplication(t, NewModel(), unrelated(1000)), randomPage(r, 2*MaxObjects)
	a.render(buckets)
	for round := range 20 { // the log of changes wraps
		a.commit(buckets)
		a.invalidate(buckets)
		if round == 10 {
			a.client.SetHeld(nil, a.last)
		}
		if got := a.render(shuffled(r, buckets)); got.misses > 20 || got.received != got.needed {
			t.Fatalf("round %d took %+v", round, got)
		}
	}
}

func TestOnlyMergedObjectsReturnToTheirWriter(t *testing.T) {
	a := newApplication(t, NewModel(), unrelated(100))
	a.render([]storage.OID{1, 2})
	a.invalidate([]storage.OID{1})
	a.commit([]storage.OID{1, 2, 3})
	delete(a.cache, 1)
	if got := a.render([]storage.OID{4, 1}); got.misses != 1 || got.sent.Objects != 1 {
		t.Errorf("after a merge the loads took %+v", got)
	}
}

func TestChangesToObjectsThatAreNoLongerUsedStopBeingSent(t *testing.T) {
	r := rand.New(rand.NewPCG(seeded.Seed(t), 0))
	a, once := newApplication(t, NewModel(), unrelated(100)), randomPage(r, 300)
	a.render(once)
	var got totals
	for range 2 * maxIgnored {
		a.commit(nil)
		a.invalidate(once)
		got = a.render(randomPage(r, 1))
	}
	if got.sent.Objects > 0 {
		t.Errorf("the last load took %+v", got)
	}
}

func TestImportSendsAReaderNoMoreThanItsCredit(t *testing.T) {
	r := rand.New(rand.NewPCG(seeded.Seed(t), 0))
	a, page := newApplication(t, NewModel(), unrelated(1000)), randomPage(r, 2000)
	a.render(page)
	a.totals = totals{}
	for range 10 {
		a.invalidate(page)
		a.load(0, storage.OID(r.Uint32()))
	}
	if a.sent.Objects == 0 || float64(a.received) > maxCredit+bytesPerNeeded*float64(a.needed) {
		t.Errorf("ten loads took %+v", a.totals)
	}
}

// index has a root with 50 buckets, each of which has 50 leaves.
func index(oid storage.OID) []byte {
	var refs []storage.OID
	for i := range storage.OID(50) {
		if oid <= 50 {
			refs = append(refs, 50*oid+i+1)
		}
	}
	return []byte(storagetest.Pickled("node", refs...))
}

func TestWriterFindsScatteredKeysInFewRoundTrips(t *testing.T) {
	var misses [2]int
	for commits := range misses {
		r, a := rand.New(rand.NewPCG(seeded.Seed(t), 0)), newApplication(t, NewModel(), index)
		for range 10 {
			for range commits {
				a.commit(nil)
			}
			for range 30 {
				leaf := storage.OID(51 + r.IntN(2500))
				misses[commits] += a.render([]storage.OID{0, (leaf - 1) / 50, leaf}).misses
			}
		}
	}
	if misses[1] > misses[0]/3 {
		t.Errorf("a reader took %d round trips, and a writer %d", misses[0], misses[1])
	}
}

func TestUnusedGuessesOfAWriterStop(t *testing.T) {
	r, a := rand.New(rand.NewPCG(seeded.Seed(t), 0)), newApplication(t, NewModel(), tree(1<<40))
	var got totals
	for range 4 {
		a.commit(nil)
		got = a.render(randomPage(r, 500))
	}
	if got.sent.Objects > 0 {
		t.Errorf("the last random loads took %+v", got)
	}
}

func TestCommitsEarnLimitedCredit(t *testing.T) {
	r := rand.New(rand.NewPCG(seeded.Seed(t), 0))
	for commits, credit := range map[int]float64{1: commitCredit + maxCredit, 100: maxWriterCredit} {
		a, page := newApplication(t, NewModel(), unrelated(20000)), randomPage(r, 1000)
		a.render(page)
		for range commits {
			a.commit(nil)
		}
		a.totals = totals{}
		for range 30 {
			a.invalidate(page)
			a.load(0, storage.OID(r.Uint32()))
		}
		if a.received < maxCredit*2 || float64(a.received) > credit+bytesPerNeeded*float64(a.needed) {
			t.Errorf("after %d commits the loads took %+v", commits, a.totals)
		}
	}
}

func TestWriterIsSentNoLargeObjectOnASmallChance(t *testing.T) {
	large, reads := unrelated(40000), map[storage.OID]int{}
	a := newApplication(t, NewModel(), func(oid storage.OID) []byte {
		if oid == 0 {
			return index(oid)
		}
		reads[oid]++
		return large(oid)
	})
	for range 3 {
		a.commit(nil)
		a.invalidate([]storage.OID{0})
		a.load(0, 0)
	}
	if a.sent.Objects > 0 || reads[1] != 1 {
		t.Errorf("three loads of the parent took %+v, and read a child %d times", a.totals, reads[1])
	}
}

func TestUsefulChangesDoNotKeepLargerUnusedOnesComing(t *testing.T) {
	const n = 300
	r, small, large := rand.New(rand.NewPCG(seeded.Seed(t), 0)), unrelated(200), unrelated(4000)
	a := newApplication(t, NewModel(), func(oid storage.OID) []byte {
		if oid < n {
			return small(oid)
		}
		return large(oid)
	})
	var all []storage.OID
	for oid := range storage.OID(n + n/10) {
		all = append(all, oid)
	}
	a.render(shuffled(r, all))
	var got totals
	for range 20 {
		a.commit(nil)
		a.invalidate(all)
		got = a.render(shuffled(r, all[:n])[:n/3])
	}
	if got.misses > 3 || got.sent.Bytes > int64(n*len(small(0))+10*len(large(0))) { // a few are successors of used ones
		t.Errorf("the last round took %+v", got)
	}
}
