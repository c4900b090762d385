package histories_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/internal/testkit/seeded"
	"github.com/zeoraid/raidstorage/storage"
)

// These histories have concurrent committers, disks with fsync latency (mirrorfixture.Disk), failing
// disks and membership stores, crashes and restarts. They are not checked step by step; the
// clients' results are compared with the logs at the end. To play more histories, or to replay one:
//
//	RAIDSTORAGE_PIPELINES=5000 go test -run TestPipelineHistories ./tests/histories
//	RAIDSTORAGE_SEED=N         go test -run TestPipelineHistories ./tests/histories

const pipelineObjects = 6

// pipeRun is one history.
type pipeRun struct {
	rng   *rand.Rand // used only by the history's own goroutine
	cfg   raidstorage.Config
	disks []*mirrorfixture.Disk
	reg   *mirrorfixture.Register
	m     *raidstorage.Mirror

	mu    sync.Mutex // guards the fields below
	told  []pipeTxn
	seen  map[raidstorage.TID][]byte // the data that reads returned, by serial
	last  raidstorage.TID            // the highest last tid reported so far
	ids   int
	trace []string
	err   error
}

// pipeTxn is the outcome of a transaction, as reported to its committer.
type pipeTxn struct {
	id   string
	tid  raidstorage.TID // 0 if it is not known
	read map[raidstorage.OID]raidstorage.TID
	fate propOutcome
}

func (r *pipeRun) failf(format string, args ...any) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.err == nil {
		r.err = fmt.Errorf(format, args...)
	}
}

func (r *pipeRun) note(format string, args ...any) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.trace = append(r.trace, time.Now().Format("04:05.000 ")+fmt.Sprintf(format, args...))
}

func newPipeRun(seed uint64) *pipeRun {
	rng := rand.New(rand.NewPCG(seed, 0x919e))
	n := 2 + rng.IntN(2)
	r := &pipeRun{rng: rng, reg: &mirrorfixture.Register{}, seen: make(map[raidstorage.TID][]byte)}
	r.cfg = raidstorage.Config{
		Membership: r.reg, WriteQuorum: 1 + rng.IntN(2), RetryMin: 50 * time.Millisecond, RetryMax: time.Second,
		Timeouts: raidstorage.Timeouts{Open: 2 * time.Second, Vote: 2 * time.Second, Finish: 2 * time.Second,
			Read: time.Second, Register: time.Second},
	}
	r.cfg.StartQuorum = 1 + rng.IntN(r.cfg.WriteQuorum)
	for i := range n {
		d := mirrorfixture.NewDisk(mirrorfixture.Name(i), seed+uint64(i)<<40)
		r.disks = append(r.disks, d)
		r.cfg.Backends = append(r.cfg.Backends, raidstorage.Backend{Name: d.Name, Open: d.Open})
	}
	return r
}

// open starts a mirror, retrying until it succeeds.
func (r *pipeRun) open() {
	for try := 0; ; try++ {
		m, err := raidstorage.Open(context.Background(), r.cfg)
		if err == nil {
			r.m = m
			return
		}
		r.note("open: %v", err)
		for _, d := range r.disks {
			d.Fail(false)
		}
		r.reg.Renew()
		if try > 3 {
			r.failf("no mirror starts although all is well: %w", err)
			return
		}
	}
}

// crash simulates a power failure or a crash of the mirror's process.
func (r *pipeRun) crash() {
	r.note("crash")
	r.reg.Cut()
	for _, d := range r.disks {
		d.Fail(false)
	}
	r.m.Close()
	r.reg.Renew()
}

// commits commits n transactions sequentially.
func (r *pipeRun) commits(m *raidstorage.Mirror, rng *rand.Rand, n int) {
	for range n {
		r.mu.Lock()
		r.ids++
		t := pipeTxn{id: fmt.Sprintf("t%d", r.ids), read: make(map[raidstorage.OID]raidstorage.TID)}
		r.mu.Unlock()
		r.commitOne(m, rng, &t)
		r.mu.Lock()
		r.told = append(r.told, t)
		r.mu.Unlock()
		r.note("%s %v: %v", t.id, t.tid, t.fate)
		time.Sleep(time.Duration(rng.IntN(3)) * time.Millisecond)
	}
}

// commitOne commits a transaction and records its outcome in t.
func (r *pipeRun) commitOne(m *raidstorage.Mirror, rng *rand.Rand, t *pipeTxn) {
	ctx := context.Background()
	t.fate = propOut
	txn, err := m.Begin(ctx, raidstorage.Meta{Description: []byte(t.id)})
	if err != nil {
		return
	}
	for range 1 + rng.IntN(2) {
		oid := raidstorage.OID(1 + rng.IntN(pipelineObjects))
		if _, again := t.read[oid]; again {
			continue
		}
		rev, err := r.load(m, oid)
		if err != nil {
			_ = txn.Abort(ctx) // always safe
			return
		}
		t.read[oid] = rev.Serial
		if txn.Store(ctx, oid, rev.Serial, fmt.Appendf(nil, "%s of %d", t.id, oid)) != nil {
			_ = txn.Abort(ctx)
			return
		}
	}
	if rng.IntN(3) > 0 {
		if _, err := txn.(storage.PrepareTxn).Prepare(ctx); err != nil {
			return
		}
		time.Sleep(time.Duration(rng.IntN(2000)) * time.Microsecond)
	}
	if _, err := txn.Vote(ctx); err != nil {
		if conflict, ok := errors.AsType[*raidstorage.ConflictError](err); ok {
			// Rule L7: the revision that a conflict names must be loadable.
			rev, err := m.LoadBefore(ctx, conflict.OID, raidstorage.MaxTID)
			if err == nil && rev.Serial < conflict.Committed {
				r.failf("%s: conflict with %v, which is not visible: %v is", t.id, conflict.Committed, rev.Serial)
			}
		}
		return
	}
	time.Sleep(time.Duration(rng.IntN(2000)) * time.Microsecond) // simulates the round trip to a client
	if rng.IntN(8) == 0 {
		_ = txn.Abort(ctx)
		return
	}
	if rng.IntN(20) == 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, time.Duration(rng.IntN(4))*time.Millisecond)
		defer cancel()
	}
	tid, err := txn.Finish(ctx)
	unknown, ok := errors.AsType[*raidstorage.OutcomeUnknownError](err)
	switch {
	case err == nil:
		t.tid, t.fate = tid, propIn
		r.sawLast(m, tid)
	case ok:
		t.tid, t.fate = unknown.TID, propUnknown
	}
}

// load reads the current revision and records it as seen.
func (r *pipeRun) load(m *raidstorage.Mirror, oid raidstorage.OID) (raidstorage.Revision, error) {
	rev, err := m.LoadBefore(context.Background(), oid, raidstorage.MaxTID)
	if _, missing := errors.AsType[*raidstorage.NotFoundError](err); missing {
		return rev, nil
	}
	if err != nil {
		return rev, err
	}
	if rev.Next != 0 {
		r.failf("the current revision of %v has a next one, %v", oid, rev.Next)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.seen[rev.Serial] = rev.Data
	return rev, nil
}

// sawLast checks that the visible tid is at least tid, and remembers it.
func (r *pipeRun) sawLast(m *raidstorage.Mirror, tid raidstorage.TID) {
	last, err := m.LastTID(context.Background())
	if err != nil {
		return
	}
	if last < tid {
		r.failf("%v was acknowledged, and the last visible one is %v", tid, last)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.last = max(r.last, last)
}

// harm injects a random fault.
func (r *pipeRun) harm() {
	d := r.disks[r.rng.IntN(len(r.disks))]
	what := r.rng.IntN(10)
	r.note("harm %d to %s", what, d.Name)
	d.Inject(func(next *mirrorfixture.DiskFaults) {
		switch what {
		case 0, 1:
			next.FailSync = true
		case 2:
			next.SlowSync = 3 * time.Second
		case 3:
			next.SlowStart = 3 * time.Second
		case 4:
			next.FailStart = true
		case 5, 6:
			next.LoseStart = true
		case 7:
			next.Broken = true
		case 8:
			next.SlowSync = time.Second
		case 9:
			next.FailSync = true // forces an update of the record
		}
	})
	if what == 9 {
		fault := []mirrorfixture.RegisterFault{mirrorfixture.RegisterFails, mirrorfixture.RegisterLosesReply, mirrorfixture.RegisterIsLate}[r.rng.IntN(3)]
		var once atomic.Bool
		r.reg.On(func(raidstorage.Membership) mirrorfixture.RegisterFault {
			if once.CompareAndSwap(false, true) {
				return fault
			}
			return mirrorfixture.RegisterWorks
		})
	}
}

// play runs the history: several incarnations of a mirror, each with several committers.
func (r *pipeRun) play() {
	for life := range 2 + r.rng.IntN(2) {
		r.open()
		if r.err != nil {
			return
		}
		var newsMu sync.Mutex
		var news []raidstorage.TID
		r.m.Subscribe(func(inv raidstorage.Invalidation) {
			newsMu.Lock()
			defer newsMu.Unlock()
			if len(news) > 0 && inv.TID <= news[len(news)-1] {
				r.failf("the invalidation for %v arrived out of order, after %v", inv.TID, news)
			}
			news = append(news, inv.TID)
		})
		m, earlier := r.m, len(r.told)
		var wg sync.WaitGroup
		for c := range 3 + r.rng.IntN(5) {
			rng := rand.New(rand.NewPCG(r.rng.Uint64(), uint64(c)))
			wg.Go(func() { r.commits(m, rng, 3+rng.IntN(10)) })
		}
		for range r.rng.IntN(4) {
			time.Sleep(time.Duration(r.rng.IntN(20)) * time.Millisecond)
			r.harm()
		}
		time.Sleep(time.Duration(r.rng.IntN(30)) * time.Millisecond)
		if life > 0 && r.rng.IntN(2) == 0 {
			r.crash()
			wg.Wait()
		} else {
			wg.Wait()
			time.Sleep(10 * time.Second) // lets in-doubt transactions resolve
			newsMu.Lock()
			told := slices.Clone(news)
			newsMu.Unlock()
			r.checkInvalidations(r.told[earlier:], told)
			if err := m.Close(); err != nil {
				r.note("close: %v", err)
			}
		}
		r.reg.Deliver() // delayed updates arrive before or after the restart's own update
	}
	for _, d := range r.disks {
		d.Fail(false)
	}
	r.reg.Renew()
	r.open()
	if r.err == nil {
		r.judge()
		r.m.Close()
	}
	time.Sleep(time.Minute) // lets abandoned calls return
}

// TestPipelineHistories plays random histories of commits that overlap.
func TestPipelineHistories(t *testing.T) {
	t.Parallel()
	count, first := seeded.Histories(t, "RAIDSTORAGE_PIPELINES", seeded.Size(10, 40))
	if seed, ok := seeded.Env(t, "RAIDSTORAGE_SEED"); ok {
		count, first = 1, seed
	}
	acknowledged, unknown, shared := 0, 0, 0
	for seed := first; seed < first+count; seed++ {
		r := newPipeRun(seed)
		pipePlay(t, r, seed)
		if r.err != nil {
			t.Fatalf("RAIDSTORAGE_SEED=%d: %v\n%s", seed, r.err, joinLines(r.trace))
		}
		for _, told := range r.told {
			switch told.fate {
			case propIn:
				acknowledged++
			case propUnknown:
				unknown++
			}
		}
		for _, d := range r.disks {
			_, most := d.Counts()
			shared = max(shared, most)
		}
	}
	t.Logf("%d histories: %d transactions acknowledged, %d of unknown outcome, up to %d in one sync", count, acknowledged, unknown, shared)
	if count >= 100 && (unknown == 0 || shared < 3) {
		t.Errorf("%d unknown, at most %d share a sync: the histories do not test what they are for", unknown, shared)
	}
}

// pipePlay plays one history, in a bubble.
func pipePlay(t *testing.T, r *pipeRun, seed uint64) {
	dog := time.AfterFunc(propHistoryTimeout, func() {
		panic(fmt.Sprintf("RAIDSTORAGE_SEED=%d hangs\n%s", seed, propStacks()))
	})
	defer dog.Stop() // also if the bubble fails
	synctest.Test(t, func(*testing.T) { r.play() })
}

func joinLines(lines []string) string {
	var b bytes.Buffer
	for _, l := range lines {
		b.WriteString(l + "\n")
	}
	return b.String()
}
