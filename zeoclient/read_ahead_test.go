package zeoclient_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/testkit/seeded"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
	"github.com/zeoraid/raidstorage/zeoclient"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// readAheadFrom serves s, and returns the options of a client that reads ahead.
func readAheadFrom(t *testing.T, s storage.Storage, msgpack bool) (*zeoserver.Server, zeoclient.Options) {
	t.Helper()
	now := time.Now()
	server, err := zeoserver.New(zeoserver.Config{
		Storages: map[string]storage.Storage{"1": s}, Msgpack: msgpack, TempDir: t.TempDir(),
		Clock: func() time.Time { return now }, // so that a busy machine omits no extras
	})
	if err != nil {
		t.Fatal(err)
	}
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	var serving sync.WaitGroup
	serving.Go(func() { _ = server.Serve(listener) })
	t.Cleanup(func() {
		_ = server.Close()
		serving.Wait()
	})
	return server, zeoclient.Options{Addresses: []string{listener.Addr().String()}, CacheBytes: 1 << 20, ReadAhead: true}
}

func connected(t *testing.T, opts zeoclient.Options) *zeoclient.Storage {
	s := open(t, opts)
	t.Cleanup(func() { _ = s.Close() })
	return s
}

// ringNode returns the record of an object in a ring of n.
func ringNode(text string, oid, n storage.OID) string {
	return storagetest.Pickled(text, (oid+1)%n, (oid+2)%n)
}

func commitRing(t *testing.T, s storage.Storage, n storage.OID) storage.TID {
	objects := map[storage.OID]string{}
	for oid := range n {
		objects[oid] = ringNode("first", oid, n)
	}
	return storagetest.Commit(t, s, objects)
}

// An optional load must not fault a backend, whatever it answers.
//
// Without rule R6: A record that is not in the page cache degrades a healthy backend.
func TestOptionalLoadOfAMirror(t *testing.T) {
	t.Parallel()
	mirror := storagetest.NewMirror(t, "a", "b")
	tid := commitRing(t, mirror, 3)
	optional := loadhint.Optional(t.Context())
	mirror.Backend("a").Inject(storagetest.Fault{Call: storagetest.CallLoad})
	if r, err := mirror.LoadBefore(optional, 1, storage.MaxTID); err != nil || r.Serial != tid {
		t.Errorf("with one failing backend: %+v, %v", r, err)
	}
	if _, err := mirror.LoadBefore(optional, 9, storage.MaxTID); !errors.Is(err, loadhint.ErrWouldWait) {
		t.Errorf("an unconfirmed absence returned %v", err)
	}
	if status := mirror.Status(); status.Backends[0].State != raidstorage.StateInSync {
		t.Errorf("the status is %+v", status)
	}
}

// observation is the result of a load by a client that knew of the transactions up to known.
type observation struct {
	oid           storage.OID
	before, known storage.TID
	storage.Revision
}

// check compares o with all revisions that its object ever had, oldest first.
func (o observation) check(revisions []storage.Revision) error {
	for i, want := range revisions {
		if want.Serial != o.Serial {
			continue
		}
		if i+1 < len(revisions) {
			want.Next = revisions[i+1].Serial
		}
		stale := want.Next != 0 && want.Next < min(o.before, o.known+1)
		wrongNext := o.Next != want.Next && (o.Next != 0 || want.Next <= o.known)
		if string(o.Data) != string(want.Data) || o.Serial >= o.before || stale || wrongNext {
			return fmt.Errorf("%+v, but the storage has %+v", o, want)
		}
		return nil
	}
	return fmt.Errorf("%+v was never committed", o)
}

// aheadHistory is a random history of commits, undos, packs and reconnections, during which the
// threads of one client read ahead.
type aheadHistory struct {
	t         *testing.T
	backing   *memstorage.Storage
	client    *zeoclient.Storage
	socket    atomic.Pointer[net.Conn]
	revisions map[storage.OID][]storage.Revision // used only by the writer
	progress  chan struct{}                      // readers offer a value for each load

	mu     sync.Mutex
	tids   []storage.TID
	packed storage.TID
}

const ringSize = 60

func TestReadAheadMatchesTheStorage(t *testing.T) {
	t.Parallel()
	count, first := seeded.Histories(t, "RAIDSTORAGE_READ_AHEAD", seeded.Size(1, 2))
	for seed := first; seed < first+count; seed++ {
		t.Run(fmt.Sprint(seed), func(t *testing.T) { runAheadHistory(t, seed) })
	}
}

func runAheadHistory(t *testing.T, seed uint64) {
	h := &aheadHistory{t: t, backing: memstorage.New("m"), revisions: map[storage.OID][]storage.Revision{}, progress: make(chan struct{})}
	h.record(commitRing(t, h.backing, ringSize))
	server, opts := readAheadFrom(t, h.backing, seed%2 == 0)
	other := connected(t, opts)
	opts.CacheBytes = 8 << 10 << (seed / 2 % 2 * 7) // smaller or larger than the database
	opts.Dial = func(ctx context.Context, network, address string) (net.Conn, error) {
		nc, err := new(net.Dialer).DialContext(ctx, network, address)
		if err == nil {
			h.socket.Store(&nc)
		}
		return nc, err
	}
	h.client = connected(t, opts)

	ctx, stop := context.WithCancel(t.Context())
	var streams loadhint.Streams
	var readers sync.WaitGroup
	var seen [3][]observation
	for i := range seen {
		readers.Go(func() { seen[i] = h.read(streams.New(ctx), rand.New(rand.NewPCG(seed, uint64(i+1)))) })
	}
	defer readers.Wait()
	defer stop()
	r := rand.New(rand.NewPCG(seed, 0))
	for step := range 150 {
		h.write(r, other, step)
		for range r.IntN(40) {
			<-h.progress
		}
	}
	stop()
	readers.Wait()
	for _, observations := range seen {
		for _, o := range observations {
			if err := o.check(h.revisions[o.oid]); err != nil {
				t.Fatal(err)
			}
		}
	}
	if got := server.Status()["1"].ReadAhead; got.Used < 100 {
		t.Errorf("the history hardly read ahead: %+v", got)
	}
}

// record notes the revisions of the last transaction.
func (h *aheadHistory) record(tid storage.TID) {
	for oid := range storage.OID(ringSize) {
		if r, _ := storage.Load(h.t.Context(), h.backing, oid); r.Serial == tid {
			h.revisions[oid] = append(h.revisions[oid], r)
		}
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.tids = append(h.tids, tid)
}

func (h *aheadHistory) write(r *rand.Rand, writer *zeoclient.Storage, step int) {
	ctx := h.t.Context()
	last := h.tids[len(h.tids)-1]
	switch choice := r.IntN(50); {
	case choice == 0:
		_ = (*h.socket.Load()).Close()
	case choice < 3 && len(h.tids) > 5:
		through := h.tids[len(h.tids)-5]
		h.mu.Lock()
		h.packed = through
		h.mu.Unlock()
		if err := writer.Pack(ctx, storage.PackOptions{Through: through, GC: true}); err != nil {
			h.t.Fatal(err)
		}
	case choice < 10 && len(h.tids) > 1:
		h.record(storagetest.Transact(h.t, writer, storage.Meta{}, func(txn storage.Txn) error { return storage.Undo(ctx, txn, last) }))
	default:
		if choice < 25 && h.isConnected(ctx) {
			writer = h.client
		}
		h.record(storagetest.Transact(h.t, writer, storage.Meta{}, func(txn storage.Txn) (err error) {
			for _, i := range r.Perm(ringSize)[:1+r.IntN(20)] {
				oid := storage.OID(i)
				current := h.revisions[oid][len(h.revisions[oid])-1]
				err = errors.Join(err, txn.Store(ctx, oid, current.Serial, []byte(ringNode(fmt.Sprint(step), oid, ringSize))))
			}
			return err
		}))
	}
}

func (h *aheadHistory) isConnected(ctx context.Context) bool {
	_, err := h.client.LastTID(ctx)
	return err == nil
}

// read walks along the ring at current and historical snapshots until ctx is done.
func (h *aheadHistory) read(ctx context.Context, r *rand.Rand) (seen []observation) {
	for ctx.Err() == nil {
		known, err := h.client.LastTID(ctx)
		if err != nil {
			continue
		}
		h.mu.Lock()
		past := min(h.tids[max(len(h.tids)-1-r.IntN(8), 0)], known)
		h.mu.Unlock()
		before := []storage.TID{storage.MaxTID, known + 1, past + 1}[r.IntN(3)]
		for oid, n := storage.OID(r.IntN(ringSize)), r.IntN(30); n > 0; oid, n = (oid+1)%ringSize, n-1 {
			rev, err := h.client.LoadBefore(ctx, oid, before)
			h.mu.Lock()
			packed := before <= h.packed
			h.mu.Unlock()
			switch {
			case err == nil:
				seen = append(seen, observation{oid, before, known, rev})
			case ctx.Err() == nil && !errtype.Is[*zeoclient.DisconnectedError](err) && !(packed && errtype.Is[*storage.NotFoundError](err)):
				h.t.Errorf("load %v before %v: %v", oid, before, err)
			}
			select {
			case h.progress <- struct{}{}:
			default:
			}
		}
	}
	return seen
}
