package raidstorage

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/go-multierror"

	"github.com/zeoraid/raidstorage/internal/base/deadline"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/base/multi"
	"github.com/zeoraid/raidstorage/internal/base/pausetimer"
	"github.com/zeoraid/raidstorage/internal/mirror/compare"
	"github.com/zeoraid/raidstorage/internal/mirror/recordcache"
	"github.com/zeoraid/raidstorage/internal/mirror/txlink"
)

// latencySample is the sampling interval, in reads, for measuring latency.
const latencySample = 64

// firstReader returns the index of the session that the read policy selects. After a failure, the
// following sessions are tried in order.
func (m *Mirror) firstReader(v *view) int {
	n := len(v.sessions)
	if n == 1 {
		return 0
	}
	switch m.tunables().ReadPolicy {
	case PrimaryFirst:
		return 0
	case LeastLatency:
		turn := m.readCounter.Add(1)
		if turn%latencySample == 0 {
			return int(turn / latencySample % uint64(n)) // occasionally measure another backend
		}
		best := 0
		for i, s := range v.sessions {
			if s.b.latency.Load() < v.sessions[best].b.latency.Load() {
				best = i
			}
		}
		return best
	}
	return int(m.readCounter.Add(1) % uint64(n))
}

// LoadBefore implements [Storage]. It reads from an in-sync backend. If that backend fails,
// the mirror degrades it and tries another. A revision is reported as current if it is
// current as of the last acknowledged transaction.
func (m *Mirror) LoadBefore(ctx context.Context, oid OID, before TID) (Revision, error) {
	v := m.view.Load()
	before = min(before, v.last+1)
	if loadhint.IsOptional(ctx) {
		return m.loadOptional(ctx, v, oid, before)
	}
	var from *session
	rev, err := read(ctx, m, v, "load", func(ctx context.Context, s *session) (Revision, error) {
		from = s
		return s.storage.LoadBefore(ctx, oid, before)
	})
	if rev.Next > v.last {
		rev.Next = 0 // finished on that backend, but not acknowledged yet
	}
	if err != nil && len(v.sessions) > 1 && errtype.Is[*NotFoundError](err) {
		return m.confirmMissing(ctx, v, oid, before, err)
	}
	if err == nil && m.damage.has(from, rev.Serial) {
		rev.Data = m.loadIntact(ctx, v, oid, rev)
	}
	return rev, err
}

// loadIntact returns the data of rev from a backend without its known damage, if there is any. A client
// would write wrong data back with its next change, where no repair finds it (rule V16).
func (m *Mirror) loadIntact(ctx context.Context, v *view, oid OID, rev Revision) []byte {
	for _, s := range v.sessions {
		if m.damage.has(s, rev.Serial) || s.dead.Load() {
			continue
		}
		other, err := call(ctx, m, s, func(ctx context.Context, s *session) (Revision, error) {
			return s.storage.LoadBefore(ctx, oid, rev.Serial+1)
		})
		if err == nil && other.Serial == rev.Serial {
			return other.Data
		}
	}
	return rev.Data
}

// loadOptional returns a revision if a backend has it at hand. Its failures decide nothing, and
// its refusals would distort the latencies, so it neither faults nor measures a backend.
func (m *Mirror) loadOptional(ctx context.Context, v *view, oid OID, before TID) (Revision, error) {
	rc := m.readContext(ctx)
	defer rc.Release()
	for _, s := range v.sessions {
		if s.dead.Load() {
			continue
		}
		if rev, err := s.storage.LoadBefore(rc, oid, before); err == nil && !m.damage.has(s, rev.Serial) {
			if rev.Next > v.last {
				rev.Next = 0
			}
			return rev, nil
		}
	}
	return Revision{}, loadhint.ErrWouldWait
}

// confirmMissing queries all backends for an object that one of them lacks (rule R2). A damaged
// backend must not make an application believe that data is gone.
func (m *Mirror) confirmMissing(ctx context.Context, v *view, oid OID, before TID, missing error) (Revision, error) {
	var have []*session
	var revs []Revision // by index in have
	for _, s := range v.sessions {
		rev, err := call(ctx, m, s, func(ctx context.Context, s *session) (Revision, error) {
			return s.storage.LoadBefore(ctx, oid, before)
		})
		if rev.Next > v.last {
			rev.Next = 0
		}
		if err == nil {
			have, revs = append(have, s), append(revs, rev)
		}
	}
	if len(have) == 0 || ctx.Err() != nil {
		return Revision{}, missing
	}
	if rev, record := revs[len(revs)-1], m.ledger.current(); record.uneven() || rev.Next != 0 && rev.Next <= record.PackHorizon {
		return rev, nil // an earlier or concurrent pack has removed it from some backends
	}
	damaged := m.damagedAt(ctx, oid, before-1, v.sessions)
	if len(damaged) == len(v.sessions) {
		damaged = nil
	}
	intact := slices.IndexFunc(have, func(s *session) bool { return !slices.Contains(damaged, s) })
	witness := max(intact, 0)
	for _, s := range damaged {
		s.fault(&ContradictionError{Op: "load " + oid.String(), Answers: map[string]string{
			s.b.cfg.Name: missing.Error(), have[witness].b.cfg.Name: "found " + revs[witness].Serial.String()}})
	}
	if intact < 0 {
		return Revision{}, missing
	}
	return revs[intact], nil
}

// txLink is embedded under this name to keep the field unexported.
type txLink = txlink.Link

// packStamp returns the pack stamp of the backends that serve reads (rule E2). It is 0 if one of them
// has none, or while they may be packed differently: the log of one then proves nothing about another.
func (m *Mirror) packStamp() (sum txlink.Stamp) {
	for _, s := range m.view.Load().sessions {
		stamp := txlink.StampOf(txlink.Of(s.storage))
		if stamp == 0 {
			return 0
		}
		sum += stamp
	}
	if m.ledger.current().uneven() {
		return 0
	}
	return sum
}

// read tries the backends of v in turn until one gives a valid answer. A failure faults the
// backend, unless it is the last one, whose error is returned. A refusal, such as that of a nested
// mirror without a quorum, is returned only if all backends refuse.
func read[T any](ctx context.Context, m *Mirror, v *view, op string, ask func(context.Context, *session) (T, error)) (T, error) {
	var none T
	n := len(v.sessions)
	if n == 0 {
		if v.closed {
			return none, ErrClosed
		}
		return none, &UnavailableError{Need: 1}
	}
	var errs *multierror.Error
	var refusal error
	first := m.firstReader(v)
	for i := range n {
		s := v.sessions[(first+i)%n]
		if s.dead.Load() && i < n-1 {
			continue
		}
		value, err := call(ctx, m, s, ask)
		if err == nil {
			return value, nil
		}
		switch Classify(err) {
		case ClassAnswer:
			return none, err
		case ClassRefusal:
			refusal = cmp.Or(refusal, err)
			continue
		}
		if ctx.Err() != nil {
			return none, ctx.Err()
		}
		s.b.loadErrors.Add(1)
		err = &BackendError{Backend: s.b.cfg.Name, Op: op, Err: err}
		errs = multi.Append(errs, err)
		if m.closing() {
			return none, ErrClosed
		}
		if i < n-1 {
			s.faultOnRead(err)
		}
	}
	if newer := m.view.Load(); newer != v && !slices.Equal(newer.sessions, v.sessions) {
		return read(ctx, m, newer, op, ask) // the view has changed; the recursion ends as backends drop out
	}
	if errs == nil {
		return none, refusal
	}
	return none, errs
}

func (m *Mirror) closing() bool { return m.ctx.Err() != nil }

// readContext returns the context for a read on behalf of the application. It expires after Timeouts.Read, and
// allows the record cache. The caller must release it.
func (m *Mirror) readContext(ctx context.Context) *deadline.LazyContext {
	both := new(struct { // one allocation
		allowing recordcache.Allowing
		timed    deadline.LazyContext
	})
	both.allowing.Context = ctx
	both.timed.Context, both.timed.Timeout = &both.allowing, m.tunables().Timeouts.Read
	return &both.timed
}

// call makes and counts one read, within Timeouts.Read. It measures every read for LeastLatency,
// and a sample otherwise.
func call[T any](ctx context.Context, m *Mirror, s *session, ask func(context.Context, *session) (T, error)) (T, error) {
	rc := m.readContext(ctx)
	n := s.b.loads.Add(1)
	if m.tunables().ReadPolicy != LeastLatency && n%latencySample != 0 {
		value, err := ask(rc, s)
		rc.Release()
		return value, err
	}
	start := time.Now()
	value, err := ask(rc, s)
	took := time.Since(start)
	rc.Release()
	s.b.observeLatency(took)
	return value, err
}

// observeLatency adds d to the moving average of the read latency.
func (b *backend) observeLatency(d time.Duration) {
	took := int64(d)
	if old := b.latency.Load(); old != 0 {
		took = old + (took-old)/8
	}
	b.latency.Store(max(took, 1))
}

// OpenBlob implements [BlobLoader].
func (m *Mirror) OpenBlob(ctx context.Context, oid OID, serial TID) (io.ReadCloser, error) {
	v := m.view.Load()
	if serial > v.last {
		return nil, &NotFoundError{OID: oid, Serial: serial}
	}
	if err := supports[BlobLoader](m); err != nil {
		return nil, err
	}
	if r := loadhint.ReplicaOf(ctx); r != nil && len(v.sessions) > 0 {
		if r.Count = len(v.sessions); r.Index < 0 {
			return nil, &NotFoundError{OID: oid, Serial: serial}
		}
		return openBlob(loadhint.WithReplica(ctx, nil), v.sessions[r.Index%r.Count], oid, serial)
	}
	var from *session
	blob, err := read(ctx, m, v, "open blob", func(_ context.Context, s *session) (io.ReadCloser, error) {
		from = s
		return openBlob(ctx, s, oid, serial) // the caller's context, because reading continues after this returns
	})
	if errtype.Is[*NotFoundError](err) && len(v.sessions) > 1 { // only one backend may have lost it
		if other, all, failed := m.blobElsewhere(ctx, v, nil, oid, serial); other != nil {
			m.verifier.SuspectBlob(compare.BlobID{OID: oid, TID: serial})
			return other, nil
		} else if !all {
			return nil, failed
		}
	}
	if errtype.Is[*NotFoundError](err) {
		m.noteUnreadBlob(ctx, from, compare.BlobID{OID: oid, TID: serial})
	}
	if err != nil || len(v.sessions) == 1 {
		return blob, err
	}
	others := slices.DeleteFunc(slices.Clone(v.sessions), func(s *session) bool { return s == from })
	return &failoverBlob{blob: blob, ctx: ctx, from: from, others: others, oid: oid, tid: serial}, nil
}

// History implements [Historian].
func (m *Mirror) History(ctx context.Context, oid OID, limit int) ([]TxnInfo, error) {
	if err := supports[Historian](m); err != nil {
		return nil, err
	}
	v := m.view.Load()
	infos, err := read(ctx, m, v, "history", func(ctx context.Context, s *session) ([]TxnInfo, error) {
		h, err := Can[Historian](s.storage)
		if err != nil {
			return nil, err
		}
		return historyThrough(ctx, h, oid, limit, v.last)
	})
	if err == nil && len(infos) == 0 && limit > 0 { // the object exists only in unacknowledged transactions
		err = &NotFoundError{OID: oid}
	}
	return infos[:min(len(infos), max(limit, 0))], err
}

// historyThrough returns at least limit entries up to last, if that many exist. An unknown number
// of later entries may be in flight, so it requests more until it has enough.
func historyThrough(ctx context.Context, h Historian, oid OID, limit int, last TID) ([]TxnInfo, error) {
	for later := 1; ; later *= 2 {
		ask := min(limit, math.MaxInt-later) + later
		infos, err := h.History(ctx, oid, ask)
		if err != nil {
			return nil, err
		}
		all := len(infos) < ask
		infos = slices.DeleteFunc(infos, func(i TxnInfo) bool { return i.TID > last })
		if all || len(infos) >= limit {
			return infos, nil
		}
	}
}

// UndoLog implements [Undoer].
func (m *Mirror) UndoLog(ctx context.Context, skip, limit int, match func(TxnInfo) bool) ([]TxnInfo, error) {
	if err := supports[Undoer](m); err != nil {
		return nil, err
	}
	v := m.view.Load()
	return read(ctx, m, v, "undo log", func(_ context.Context, s *session) ([]TxnInfo, error) {
		u, err := Can[Undoer](s.storage)
		if err != nil {
			return nil, err
		}
		// Neither a long log nor a slow match is a fault, so the deadline applies to each step from
		// one transaction to the next.
		ctx, watchdog := deadline.NewWatchdog(ctx, m.readTimeout())
		defer watchdog.Stop()
		watchdog.Arm()
		return u.UndoLog(ctx, skip, limit, func(i TxnInfo) bool {
			watchdog.Disarm()
			defer watchdog.Arm()
			return i.TID <= v.last && i.TID > m.ledger.current().PackHorizon && (match == nil || match(i))
		})
	})
}

// Size implements [Sizer]. It returns the size of one backend.
func (m *Mirror) Size(ctx context.Context) (objects, bytes int64, err error) {
	if err := supports[Sizer](m); err != nil {
		return 0, 0, err
	}
	size, err := read(ctx, m, m.view.Load(), "size", func(ctx context.Context, s *session) (size [2]int64, err error) {
		sizer, err := Can[Sizer](s.storage)
		if err == nil {
			size[0], size[1], err = sizer.Size(ctx)
		}
		return size, err
	})
	return size[0], size[1], err
}

// Python2 serves package zeoserver, as a [storage.Python2Holder]. It reports whether any in-sync
// backend holds a Python 2 database.
func (m *Mirror) Python2() bool {
	return slices.ContainsFunc(m.view.Load().sessions, func(s *session) bool { return HoldsPython2(s.storage) })
}

// StartLoad is LoadBefore without a waiting goroutine. The same rules apply (R1, R2): the backend
// and the snapshot are chosen when the load starts. After an error or a timeout, a goroutine
// continues on the other backends as LoadBefore would.

// startedLoad is an asynchronous load in progress on one backend.
type startedLoad struct {
	m      *Mirror
	s      *session
	v      *view
	oid    OID
	before TID
	to     LoadAnswer
	since  time.Time
	passed bool // the answer was forwarded, so Flush must be too; used only by the backend's callbacks

	// The links in the session's list, oldest first, guarded by s.started.mu.
	next, prev *startedLoad
	listed     bool
}

// startedLoads lists a session's pending loads. The goroutine that removes a load from the list
// answers it, so each is answered exactly once.
type startedLoads struct {
	mu       sync.Mutex // guards the fields below and the loads' links
	first    *startedLoad
	last     *startedLoad
	watchdog *pausetimer.Timer // runs while there are loads
	running  bool
	ended    bool // the session is closed
}

var _ LoadStarter = (*Mirror)(nil)

// StartLoad serves package zeoserver, as a [storage.LoadStarter]; applications use [Mirror.LoadBefore].
// It starts a load only if the backend selected for the read is a LoadStarter. The result arrives
// within [Timeouts.Read] for each backend that is tried.
func (m *Mirror) StartLoad(oid OID, before TID, to LoadAnswer) (held LoadSender, begun bool) {
	v := m.view.Load()
	if len(v.sessions) == 0 || m.damage.any() { // LoadBefore avoids the damage
		return nil, false
	}
	s := v.sessions[m.firstReader(v)]
	if s.starter != nil && !s.dead.Load() {
		l := &startedLoad{m: m, s: s, v: v, oid: oid, before: min(before, v.last+1), to: to, since: time.Now()}
		if m.trackLoad(l) {
			held, begun = s.starter.StartLoad(oid, l.before, l)
			if begun || !s.started.take(l) { // if take fails, the watchdog has already answered
				s.b.loads.Add(1)
				return held, true
			}
		}
	}
	m.readCounter.Add(^uint64(0)) // let LoadBefore select the same backend
	return nil, false
}

// trackLoad adds l to its session's list. It returns false if the session is closed.
func (m *Mirror) trackLoad(l *startedLoad) bool {
	q := &l.s.started
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.ended {
		return false
	}
	l.listed, l.prev = true, q.last
	if q.last == nil {
		q.first = l
	} else {
		q.last.next = l
	}
	q.last = l
	if !q.running {
		q.running = true
		if timeout := m.tunables().Timeouts.Read; q.watchdog == nil {
			q.watchdog = pausetimer.AfterFunc(timeout, func() { l.s.watchLoads() })
		} else {
			q.watchdog.Reset(timeout)
		}
	}
	return true
}

// take removes l from the list. It returns false if another goroutine already has.
func (q *startedLoads) take(l *startedLoad) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.takeLocked(l)
}

func (q *startedLoads) takeLocked(l *startedLoad) bool {
	if !l.listed {
		return false
	}
	l.listed = false
	if l.prev == nil {
		q.first = l.next
	} else {
		l.prev.next = l.next
	}
	if l.next == nil {
		q.last = l.prev
	} else {
		l.next.prev = l.prev
	}
	l.next, l.prev = nil, nil
	return true
}

// watchLoads is the session's watchdog, which fails overdue loads. It is rearmed only while loads
// are pending.
func (s *session) watchLoads() {
	timeout := s.m.tunables().Timeouts.Read
	q := &s.started
	var late []*startedLoad
	q.mu.Lock()
	paused := q.watchdog.Paused()
	for l := q.first; l != nil; l = l.next {
		l.since = l.since.Add(min(paused, time.Since(l.since)))
	}
	for q.first != nil && time.Since(q.first.since) >= timeout {
		l := q.first
		q.takeLocked(l)
		late = append(late, l)
	}
	if q.running = q.first != nil && !q.ended; q.running {
		q.watchdog.Reset(timeout - time.Since(q.first.since))
	}
	q.mu.Unlock()
	for _, l := range late {
		l.follow(fmt.Errorf("no answer for %v: %w", timeout, context.DeadlineExceeded))
	}
}

// end fails the pending loads of a closed session, and rejects new ones.
func (q *startedLoads) end() {
	q.mu.Lock()
	q.ended = true
	if q.watchdog != nil {
		q.watchdog.Stop()
	}
	var left []*startedLoad
	for q.first != nil {
		left = append(left, q.first)
		q.takeLocked(q.first)
	}
	q.mu.Unlock()
	for _, l := range left {
		l.follow(ErrClosed)
	}
}

// Loaded implements LoadAnswer, for the backend.
func (l *startedLoad) Loaded(rev Revision, err error) {
	if !l.s.started.take(l) {
		return // already timed out or closed
	}
	if err != nil {
		l.follow(err)
		return
	}
	l.s.b.observeLatency(time.Since(l.since))
	if rev.Next > l.v.last {
		rev.Next = 0 // finished on that backend, but not acknowledged yet (rule R1)
	}
	l.passed = true
	l.to.Loaded(rev, nil)
}

// Flush implements LoadAnswer, for the backend.
func (l *startedLoad) Flush() {
	if l.passed {
		l.to.Flush()
	}
}

// follow handles a failed load in a new goroutine, because that may block.
func (l *startedLoad) follow(err error) {
	if !l.m.run(func() { l.answer(l.m.followUp(l, err)) }) {
		l.answer(Revision{}, ErrClosed)
	}
}

func (l *startedLoad) answer(rev Revision, err error) {
	l.to.Loaded(rev, err)
	l.to.Flush()
}

// followUp continues a load after err, as read and LoadBefore would.
func (m *Mirror) followUp(l *startedLoad, err error) (Revision, error) {
	if Classify(err) == ClassAnswer {
		if len(l.v.sessions) > 1 && errtype.Is[*NotFoundError](err) {
			return m.confirmMissing(m.ctx, l.v, l.oid, l.before, err)
		}
		return Revision{}, err
	}
	if m.closing() {
		return Revision{}, ErrClosed
	}
	if Classify(err) == ClassFailure {
		l.s.b.loadErrors.Add(1)
		err = &BackendError{Backend: l.s.b.cfg.Name, Op: "load", Err: err}
		switch {
		case len(l.v.sessions) > 1:
			l.s.faultOnRead(err)
		case slices.Equal(m.view.Load().sessions, l.v.sessions):
			return Revision{}, multi.Append(nil, err) // the last backend's failure goes to the caller
		}
	}
	return m.LoadBefore(m.ctx, l.oid, l.before)
}
