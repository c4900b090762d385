package readahead

import (
	"bytes"
	"compress/zlib"
	"math"
	"math/rand/v2"
	"runtime"
	"slices"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/seeded"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// database returns the record of an object, or nil.
type database func(storage.OID) []byte

// unrelated has objects of the given size without references.
func unrelated(size int) database {
	record := []byte(storagetest.Pickled(strings.Repeat("x", size)))
	return func(storage.OID) []byte { return record }
}

// tree has n objects, in which object i references 4i+1 to 4i+4.
func tree(n storage.OID) database {
	return func(oid storage.OID) []byte {
		if oid >= n {
			return nil
		}
		return []byte(storagetest.Pickled("node", children(oid, n)...))
	}
}

func children(oid, n storage.OID) (refs []storage.OID) {
	for child := 4*oid + 1; child <= 4*oid+4 && child < n; child++ {
		refs = append(refs, child)
	}
	return refs
}

func depthFirst(oid, n storage.OID) []storage.OID {
	page := []storage.OID{oid}
	for _, child := range children(oid, n) {
		page = append(page, depthFirst(child, n)...)
	}
	return page
}

func randomPage(r *rand.Rand, n int) (page []storage.OID) {
	for range n {
		page = append(page, storage.OID(r.Uint32()))
	}
	return page
}

// application is a client with an unlimited cache.
type application struct {
	t        *testing.T
	client   *Client
	db       database
	maxBytes int
	cache    map[storage.OID]bool // whether the object has been used
	used     map[int64][]storage.OID
	changed  map[storage.OID]storage.TID
	last     storage.TID
	reply    Usage
	totals
}

type totals struct {
	misses, needed, received int
	sent, reported           Usage
}

func newApplication(t *testing.T, m *Model, db database) *application {
	return &application{t: t, client: m.NewClient(), db: db, maxBytes: math.MaxInt, cache: map[storage.OID]bool{}, used: map[int64][]storage.OID{},
		changed: map[storage.OID]storage.TID{}, last: 1}
}

func (a *application) Load(oid storage.OID) storage.Revision {
	return storage.Revision{Data: a.db(oid), Serial: max(a.changed[oid], 1)}
}

func (a *application) Send(oid storage.OID, rev storage.Revision) {
	if _, ok := a.cache[oid]; ok {
		a.t.Fatalf("object %v was sent to a client that has it", oid)
	}
	a.cache[oid] = false
	a.reply.Objects++
	a.reply.Bytes += int64(len(rev.Data))
}

func (a *application) load(stream int64, oid storage.OID) {
	used, cached := a.cache[oid]
	if used {
		return
	}
	a.cache[oid] = true
	rev := a.Load(oid)
	a.needed += len(rev.Data) + overhead
	if cached {
		a.used[stream] = append(a.used[stream], oid)
		return
	}
	a.misses++
	a.reply = Usage{}
	reported := a.client.Answer(Miss{Stream: stream, Used: a.used[stream], OID: oid, Before: a.last + 1, Revision: rev, MaxBytes: a.maxBytes}, a)
	delete(a.used, stream)
	if a.reply.Objects > MaxObjects || a.reply.Bytes > int64(min(a.maxBytes, MaxBytes)) {
		a.t.Fatalf("a reply has %+v", a.reply)
	}
	a.sent = Usage{a.sent.Objects + a.reply.Objects, a.sent.Bytes + a.reply.Bytes}
	a.reported = Usage{a.reported.Objects + reported.Objects, a.reported.Bytes + reported.Bytes}
	a.received += len(rev.Data) + int(a.reply.Bytes) + overhead*int(1+a.reply.Objects)
}

// render loads a page and returns what that took.
func (a *application) render(page []storage.OID) totals {
	a.totals = totals{}
	for _, oid := range page {
		a.load(0, oid)
	}
	return a.totals
}

func TestLearnedPageTakesFewRoundTrips(t *testing.T) {
	page := randomPage(rand.New(rand.NewPCG(seeded.Seed(t), 0)), 1000)
	m, db := NewModel(), unrelated(200)
	if got := newApplication(t, m, db).render(page); got.misses != len(page) || got.sent.Objects != 0 {
		t.Fatalf("without references or history: %+v", got)
	}
	for range maxVisits + 2 { // the model must keep learning from reported hits
		if got := newApplication(t, m, db).render(page); got.misses > 30 || got.received != got.needed {
			t.Fatalf("a known page took %+v", got)
		}
	}
	slices.Reverse(page) // a new release of the application
	for range maxVisits {
		newApplication(t, m, db).render(page[:300])
	}
	if got := newApplication(t, m, db).render(page[:300]); got.misses > 10 {
		t.Errorf("a changed page took %+v", got)
	}
}

func TestUnseenStructuresTakeFewRoundTrips(t *testing.T) {
	const n = 3000
	var list []storage.OID
	for i := range storage.OID(1000) {
		list = append(list, 1+i*7919%1000)
	}
	compressed := func(oid storage.OID) []byte {
		b := bytes.NewBufferString(".z")
		w, _ := zlib.NewWriterLevel(b, zlib.NoCompression)
		w.Write(tree(200)(oid))
		w.Close()
		return b.Bytes()
	}
	for name, c := range map[string]struct {
		db   database
		page []storage.OID
	}{
		"tree":       {tree(n), depthFirst(0, n)},
		"compressed": {compressed, depthFirst(0, 200)},
		"bucket chain": {func(oid storage.OID) []byte { return []byte(storagetest.Pickled("bucket", oid+1000)) },
			func() (page []storage.OID) {
				for i := range storage.OID(1000) {
					page = append(page, 1000*i)
				}
				return page
			}()},
		"long list": {func(oid storage.OID) []byte {
			if oid == 0 {
				return []byte(storagetest.Pickled("list", list...))
			}
			return []byte(storagetest.Pickled("item"))
		}, append([]storage.OID{0}, list...)},
	} {
		got := newApplication(t, NewModel(), c.db).render(c.page)
		if got.misses > len(c.page)/10 || got.received > 2*got.needed {
			t.Errorf("%s: %d loads took %+v", name, len(c.page), got)
		}
	}
}

func TestUnusedGuessesStop(t *testing.T) {
	r := rand.New(rand.NewPCG(seeded.Seed(t), 0))
	a := newApplication(t, NewModel(), tree(1<<40))
	first := a.render(randomPage(r, 500))
	if first.sent.Objects == 0 || float64(first.received) > initialCredit+bytesPerNeeded*float64(first.needed) {
		t.Errorf("the first random loads took %+v", first)
	}
	if later := a.render(randomPage(r, 500)); later.sent.Objects > 0 {
		t.Errorf("later random loads took %+v", later)
	}
	if scan := a.render(depthFirst(0, 4000)); scan.misses > 1000 {
		t.Errorf("a scan after random loads took %+v", scan)
	}
}

// The model's rates are high here, so only the credit can stop the waste.
func TestCreditBoundsTheBytes(t *testing.T) {
	page := randomPage(rand.New(rand.NewPCG(seeded.Seed(t), 0)), 4000)
	m, db := NewModel(), unrelated(1000)
	newApplication(t, m, db).render(page)
	a := newApplication(t, m, db)
	for i := 0; i < len(page); i += 400 {
		a.load(0, page[i])
	}
	if a.sent.Objects == 0 || float64(a.received) > initialCredit+bytesPerNeeded*float64(a.needed) {
		t.Errorf("sparse loads took %+v", a.totals)
	}
}

func TestThreadsAreLearnedSeparately(t *testing.T) {
	r := rand.New(rand.NewPCG(seeded.Seed(t), 0))
	pages := [2][]storage.OID{randomPage(r, 500), randomPage(r, 500)}
	m, db := NewModel(), unrelated(200)
	for range 2 {
		a := newApplication(t, m, db)
		for i := range 1000 {
			a.load(int64(i%2), pages[i%2][i/2])
		}
	}
	if got := newApplication(t, m, db).render(pages[1]); got.misses > 15 || got.received != got.needed {
		t.Errorf("one thread's page took %+v", got)
	}
}

func TestClientCacheIsTracked(t *testing.T) {
	page := randomPage(rand.New(rand.NewPCG(seeded.Seed(t), 0)), 1000)
	m, db := NewModel(), unrelated(200)
	newApplication(t, m, db).render(page)

	a := newApplication(t, m, db) // Send fails the test if it sends any of these
	for _, oid := range page[100:600] {
		a.cache[oid] = true
	}
	a.client.SetHeld(page[100:600], 1)
	a.maxBytes = 20 << 10
	a.render(page)
	a.load(0, 1<<40) // reports the last hits
	if a.misses > 20 || a.reported != a.sent {
		t.Errorf("a warm client took %+v", a.totals)
	}

	a = newApplication(t, m, db)
	a.client.SetHeld(page, 1) // no longer true
	if got := a.render(page); got.misses > 20 {
		t.Errorf("after an outdated SetHeld the page took %+v", got)
	}
	clear(a.cache) // evicted without notice
	clear(a.used)
	if got := a.render(page); got.misses > 40 {
		t.Errorf("after an eviction the page took %+v", got)
	}

	clear(a.cache)
	clear(a.used)
	a.client.reply = math.MaxUint32 - 1
	a.client.SetHeld(nil, 1)
	if got := a.render(page); got.misses > 20 {
		t.Errorf("while the reply counter wrapped, the page took %+v", got)
	}
}

func TestMemoryIsBounded(t *testing.T) {
	heap := func() uint64 {
		var stats runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&stats)
		return stats.HeapAlloc
	}
	before := heap()
	m := NewModel()
	a := &application{t: t, client: m.NewClient(), db: unrelated(1)}
	r := rand.New(rand.NewPCG(seeded.Seed(t), 0))
	for stream := range int64(10000) {
		rev := storage.Revision{Data: []byte(storagetest.Pickled("", randomPage(r, 8)...))}
		used := randomPage(r, 40)
		m.Changed(storage.TID(stream), used, nil)
		a.client.Answer(Miss{Stream: stream, Used: used, Before: storage.MaxTID, Revision: rev}, a)
	}
	both := heap()
	a.client = nil
	if model := heap(); model-before > 7<<20 || both-model > 1500<<10 {
		t.Errorf("the model takes %d bytes and the client %d", model-before, both-model)
	}
	runtime.KeepAlive(m)
}
