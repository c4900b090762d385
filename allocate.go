package raidstorage

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage/internal/compare"
	"github.com/zeoraid/raidstorage/internal/limits"
	"github.com/zeoraid/raidstorage/internal/logcopy"
	"github.com/zeoraid/raidstorage/internal/pausetimer"
)

// tidStep is how far ahead of the clock tids are reserved: one write of the
// register for the commits of ten seconds. After a restart or failover the first tids
// may therefore lie up to this far in the future, and half of it more.
const tidStep = TID(10 * (1 << 32) / 60)

// minTIDStep is the smallest reservation: 100 ms, enough for 50,000 commits while tids are
// ahead of the clock and only tidGap apart.
const minTIDStep = tidStep / 100

// stepAfter returns how many tids to reserve after tid at the time now. The distance by which
// tid is already ahead is deducted. Every restart skips the reserved range, so full steps
// would move tids another ten seconds into the future each time.
func stepAfter(tid, now TID) TID {
	return tidStep - min(tid-min(tid, now), tidStep-minTIDStep)
}

// runsOut reports whether the range that ends at mark should be extended: either the clock or
// the tids that are ahead of it will reach the mark soon.
func runsOut(mark, tid, now TID) bool {
	return min(tid, now)+tidStep/2 > mark || tid+minTIDStep/2 > mark
}

// tidGap keeps the tids of a mirror apart: a ZEO server is told to pack by a time in
// seconds, a float that is exact to a quarter of a microsecond, and must take no
// transaction for older than the pack time that is later. 1 µs, rounded up.
const tidGap = TID(1<<32)/60_000_000 + 1

// tidSource gives out tids, each once in the life of the mirror: what it gives lies
// in a range that was reserved in the register before (rule C2), so neither a
// restart nor a clock that was set back repeats one.
type tidSource struct {
	m    *Mirror
	last atomic.Uint64 // the last one given; changed with the commit slot held, and read beside that
	mark atomic.Uint64 // reserved up to and including it; likewise
	// prefetchFailed is when a reservation has last failed that was not needed yet.
	prefetchFailed time.Time
	// failing is why no tid can be reserved, without which there is no commit.
	failing atomicError
	// reserved is what was reserved before the start: last is that until one was given.
	reserved TID
	// term is there if the register is of one, and ahead reserves instead of mark.
	term  Termed
	ahead tidReserver
}

// next returns a tid that is tidGap later than every one given and than last. The
// caller holds the commit slot.
func (t *tidSource) next(ctx context.Context, last TID) (TID, error) {
	clock := t.m.cfg.Clock()
	tid := NextTID(clock, max(last, TID(t.last.Load()))+tidGap-1)
	now := t.now(clock, last)
	switch {
	case t.term != nil:
		tid = withTerm(tid, t.term.Term())
		t.ahead.extend(ctx, tid, now)
	case tid > TID(t.mark.Load()):
		step := stepAfter(tid, now)
		from, err := t.reserve(ctx, tid, step)
		if err != nil {
			return 0, err
		}
		tid = max(tid, from.TID+tidGap)
		t.mark.Store(uint64(from.TID + step))
	case runsOut(TID(t.mark.Load()), tid, now) && time.Since(t.prefetchFailed) > reserveRetryInterval:
		t.prefetch(ctx, tid, stepAfter(tid, now))
	}
	t.last.Store(uint64(tid))
	return tid, nil
}

// now returns the time from which reservations count: the clock, or seen if that is a later
// tid from another source. Such tids follow another clock and would outrun small steps.
func (t *tidSource) now(clock time.Time, seen TID) TID {
	if seen > TID(t.last.Load()) {
		return max(TIDFromTime(clock), seen)
	}
	return TIDFromTime(clock)
}

// reserve reserves what a commit needs now. If that fails Status tells, until the register works again:
// nobody may come to commit meanwhile.
func (t *tidSource) reserve(ctx context.Context, floor, step TID) (Marks, error) {
	from, err := t.m.reserve(ctx, Marks{TID: floor}, Marks{TID: step})
	if err != nil && ctx.Err() != nil {
		return from, err // the caller has given up
	}
	if before := t.failing.swap(err); err != nil && before == nil {
		t.m.cfg.Logger.Error("membership store failed; commits are blocked", "err", err)
		t.m.run(t.awaitRegister)
	}
	return from, err
}

// awaitRegister asks the register, which writes then, until it works.
func (t *tidSource) awaitRegister() {
	attempts := t.m.newBackoff()
	for attempts.Wait(t.m.ctx) == nil {
		if _, err := t.m.reserve(t.m.ctx, Marks{}, Marks{}); err == nil {
			t.failing.swap(nil)
			return
		}
	}
}

// prefetch reserves what comes after the mark, before a tid is needed from there: so votes can be foretold, see near.
func (t *tidSource) prefetch(ctx context.Context, tid, step TID) {
	ctx, cancel := context.WithTimeout(ctx, reserveTimeout)
	defer cancel()
	from, err := t.m.reserve(ctx, Marks{TID: tid}, Marks{TID: step})
	if err != nil || uint64(from.TID) != t.mark.Load() {
		t.prefetchFailed = time.Now() // who needs it is told, or begins after what somebody else has reserved
		return
	}
	t.mark.Store(uint64(from.TID + step))
}

// hasHeadroom tells whether a tid can be given for some time to come, though the register may fail.
func (t *tidSource) hasHeadroom() bool {
	return t.term != nil || TIDFromTime(t.m.cfg.Clock())+tidStep/4 < TID(t.mark.Load())
}

// claim makes sure that an explicit tid, chosen by the caller, is never given out.
func (t *tidSource) claim(ctx context.Context, tid TID) error {
	switch {
	case t.term != nil:
		t.ahead.extend(ctx, tid, t.now(t.m.cfg.Clock(), tid))
	case tid > TID(t.mark.Load()):
		// Up to the clock's reading too, so that a load of old transactions does not
		// write the register for each.
		floor := max(tid, TIDFromTime(t.m.cfg.Clock()))
		from, err := t.reserve(ctx, floor, tidStep)
		if err != nil {
			return err
		}
		t.mark.Store(uint64(from.TID + tidStep))
	}
	t.last.Store(max(t.last.Load(), uint64(tid)))
	return nil
}

func (m *Mirror) reserve(ctx context.Context, floor, step Marks) (Marks, error) {
	ctx, cancel := pausetimer.WithTimeout(ctx, m.tunables().Timeouts.Register)
	defer cancel()
	return m.ledger.register.Reserve(ctx, floor, step)
}

// oidStep is how many oids are reserved at a time.
const oidStep = 4096

// oidSource gives out oids, each once in the life of the mirror (rule C9). It needs
// no backend: ranges come from the register, above every member's.
type oidSource struct {
	m     *Mirror
	slot  chan struct{} // one slot, held across the register
	next  OID           // guarded by slot, as all below it but floor
	mark  OID
	floor atomic.Uint64 // the highest oid known to be stored or given out by a backend

	// Where the register is of a term, see ahead:
	termed           bool
	spare            oidRange // what comes after mark, if its mark is not 0
	step             OID
	reserving        bool
	reserved, failed time.Time
}

// oidRange are oids that were reserved, up to and including mark.
type oidRange struct{ next, mark OID }

// raise keeps the source above oid, unless that leaves no greater ones: then it stays
// below.
func (o *oidSource) raise(oid OID) {
	if oid > MaxGivenOID {
		return
	}
	for {
		have := o.floor.Load()
		if uint64(oid) <= have || o.floor.CompareAndSwap(have, uint64(oid)) {
			return
		}
	}
}

func (o *oidSource) take(ctx context.Context, n int) ([]OID, error) {
	select {
	case o.slot <- struct{}{}:
		defer func() { <-o.slot }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	oids := make([]OID, 0, n)
	for len(oids) < n {
		if floor := OID(o.floor.Load()); o.next <= floor {
			o.next = floor + 1
		}
		if o.termed {
			o.prefetch()
		}
		if o.next > o.mark && o.spare.mark != 0 {
			o.next, o.mark, o.spare = o.spare.next, o.spare.mark, oidRange{}
			continue // the floor may lie in it
		}
		if o.next > o.mark {
			step := OID(max(oidStep, n))
			from, err := o.m.reserve(ctx, Marks{OID: o.next - 1}, Marks{OID: step})
			if err != nil {
				return nil, err
			}
			if from.OID > MaxGivenOID-step {
				return nil, &InvalidError{Op: "new oids", Reason: fmt.Sprintf("oid space exhausted at %v", from.OID)}
			}
			o.next, o.mark = from.OID+1, from.OID+step
			continue // the floor may have risen meanwhile
		}
		oids = append(oids, o.next)
		o.next++
	}
	return oids, nil
}

// NewOIDs implements [Storage]. It never allocates an oid twice, regardless of which
// backends join or leave.
func (m *Mirror) NewOIDs(ctx context.Context, n int) ([]OID, error) {
	if n < 1 {
		return nil, &InvalidError{Op: "new oids", Reason: "count must be at least 1"}
	}
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	v := m.view.Load()
	if v.closed {
		return nil, ErrClosed
	}
	if len(v.sessions) == 0 {
		return nil, &UnavailableError{Need: 1}
	}
	return m.oids.take(ctx, n)
}

// now is the mirror's clock.
func (m *Mirror) now() time.Time { return m.cfg.Clock() }

// Ids where front-ends take turns, and the register is a service that may be out for a while
// (H15). Commits go on meanwhile:
//
// Tids carry the front-end's term in their lowest bits, so that no two of them give the same one.
// What they reserve only tells the next one from where to count, and tells its recoveries what
// nobody acknowledged (V12). So it is reserved ahead, and not waited for when the register is out.
//
// Oids have no room for that. They are reserved ahead, the more the faster they are used.

// Termed is a fenced membership store: a [Register] that is valid for one leadership term of
// a mirror with several servers.
type Termed interface {
	// Term returns the number of the term. Later terms have higher numbers.
	Term() uint64
}

// termBits are the lowest ones of a tid: fewer than tidGap has room for, so that they cost nothing.
const termBits = 6

func termOf(r Register) (t Termed, ok bool) {
	t, ok = r.(Termed)
	return t, ok
}

const (
	// reserveTimeout is how long a commit waits for a register that has answered before.
	reserveTimeout = time.Second
	// reserveRetryInterval is the pause after a failed reservation.
	reserveRetryInterval = time.Second
	// maxOIDStep bounds how many oids are reserved at a time, and quickly what makes them more.
	maxOIDStep          = 1 << 20
	oidStepGrowthWindow = time.Minute
)

// withTerm returns the first tid from tid on that carries the term.
func withTerm(tid TID, term uint64) TID {
	const all = 1<<termBits - 1
	return tid + (TID(term)-tid)&all
}

// tidReserver keeps the mark of tids ahead of those that are given, in the background.
type tidReserver struct {
	m *Mirror

	mu     sync.Mutex // guards the fields below
	mark   TID
	ended  chan struct{} // closed when the reservation under way has ended; nil: there is none
	failed time.Time     // when the last one did, zero if it did not
}

// extend has tids be reserved beyond tid. It waits only if tid itself is not, and the register
// answers as a rule.
func (k *tidReserver) extend(ctx context.Context, tid, now TID) {
	k.mu.Lock()
	if k.ended == nil && runsOut(k.mark, tid, now) && time.Since(k.failed) > reserveRetryInterval {
		ended := make(chan struct{})
		if k.m.run(func() { k.reserve(tid, now, ended) }) {
			k.ended = ended
		}
	}
	ended, wait := k.ended, tid > k.mark && k.failed.IsZero()
	k.mu.Unlock()
	if ended == nil || !wait {
		return
	}
	timer := time.NewTimer(reserveTimeout)
	defer timer.Stop()
	select {
	case <-ended:
	case <-timer.C:
		k.recordFailure(ended, fmt.Errorf("no answer after %v", reserveTimeout)) // the next commit does not wait
	case <-ctx.Done():
	}
}

func (k *tidReserver) reserve(tid, now TID, ended chan struct{}) {
	defer close(ended)
	// Up to the clock's reading too, so that a load of old transactions does not wait for each.
	floor, step := max(tid, now), stepAfter(tid, now)
	from, err := k.m.reserve(k.m.ctx, Marks{TID: floor}, Marks{TID: step})
	if err != nil {
		k.recordFailure(ended, err)
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	k.ended = nil
	if err == nil {
		k.mark, k.failed = from.TID+step, time.Time{}
	}
}

// recordFailure notes that a reservation has failed, or takes long, if it is still the one under way. The
// log has the first of several.
func (k *tidReserver) recordFailure(ended chan struct{}, err error) {
	k.mu.Lock()
	concerns := k.ended == ended
	fresh := concerns && k.failed.IsZero()
	if concerns {
		k.failed = time.Now()
	}
	k.mu.Unlock()
	if fresh && !isA[*DeposedError](err) && !k.m.closing() {
		k.m.cfg.Logger.Warn("membership store is not responding; commits continue", "err", err)
	}
}

// prepare has the first range reserved before anybody asks for an oid: the register may be out by then.
func (o *oidSource) prepare() {
	if o.termed {
		o.m.run(func() { _, _ = o.take(o.m.ctx, 1) }) // whoever needs one is told if it fails
	}
}

// prefetch reserves the next range of oids while the present one is used. The caller has the slot.
func (o *oidSource) prefetch() {
	if o.mark == 0 || o.reserving || o.spare.mark != 0 || time.Since(o.failed) < reserveRetryInterval {
		return
	}
	if o.step = max(o.step, oidStep); time.Since(o.reserved) < oidStepGrowthWindow {
		o.step = min(2*o.step, maxOIDStep)
	}
	floor, step := o.mark, o.step
	o.reserving = o.m.run(func() {
		from, err := o.m.reserve(o.m.ctx, Marks{OID: floor}, Marks{OID: step})
		o.slot <- struct{}{}
		defer func() { <-o.slot }()
		o.reserving = false
		if err != nil || from.OID > MaxGivenOID-step {
			o.failed = time.Now() // whoever needs one is told
			return
		}
		o.spare, o.reserved, o.failed = oidRange{from.OID + 1, from.OID + step}, time.Now(), time.Time{}
	})
}

// OIDGap is how many oids a [Mirror] skips at each start, above the highest one stored. Clients
// prefetch oids and keep them across a reconnection, and the server that had the database
// before, such as runzeo, has left no record of those that it handed out.
const OIDGap = 1 << 18

// tail is the end of one backend's log, seen under its commit lock.
type tail struct {
	voter  voter
	last   TID
	digest compare.Digest
	oid    OID // the next one that the backend would give out; at a start, OIDGap more
}

// tails returns what those that are not in next may hold more than the rest, given the last
// tid that was given: a commit may have reached them alone, and was never acknowledged.
func (l *ledger) tails(next *Membership, given TID) map[string]Tail {
	var tails map[string]Tail
	for _, b := range l.m.backends {
		name := b.cfg.Name
		if slices.Contains(next.InSync, name) {
			continue
		}
		known, ok := next.Tails[name]
		_, compared := l.seen[b] // what it holds more may be somebody else's
		if !compared && slices.Contains(l.current().InSync, name) {
			known, ok = Tail{After: l.acknowledged(next), Through: given}, true
			if next.Last != nil {
				known.After = max(known.After, next.Last.TID)
			}
		}
		if ok {
			ensureMap(&tails)
			tails[name] = known
		}
	}
	return tails
}

// inSyncSessions returns the live sessions of the backends that the record names, and the
// backends that have none.
func (m *Mirror) inSyncSessions() (live []*session, dead []*backend) {
	for _, s := range m.snapshots() {
		switch {
		case !slices.Contains(s.record.InSync, s.name):
		case s.connected():
			live = append(live, s.session)
		default:
			dead = append(dead, s.backend)
		}
	}
	return live, dead
}

// lockAll takes the commit locks of sessions, one after the other in configured
// order, so that two who do so cannot deadlock (M1), and reads their tails.
func (m *Mirror) lockAll(ctx context.Context, sessions []*session) (tails []tail, failed []*backend) {
	horizon, starting := m.ledger.current().PackHorizon, !m.started // the worker may be late, when the slot is another's
	lock := func(ctx context.Context, _ int, s *session) (tail, error) {
		txn, err := s.storage.Begin(ctx, Meta{})
		if err != nil {
			return tail{}, err
		}
		vote, err := txn.Vote(ctx)
		if err != nil {
			return tail{}, err
		}
		t := tail{voter: voter{session: s, txn: txn, vote: vote}, last: vote.Last}
		var ok bool
		if t.digest, ok, err = compare.DigestAt(ctx, s.storage, t.last); err == nil && t.last <= horizon {
			t.digest = compare.Digest{} // it was acknowledged, and may have lost records to a pack
		}
		if err == nil && !ok {
			err = lastTxnNotFound(s.storage, t.last)
		}
		var oids []OID
		if err == nil {
			oids, err = s.storage.NewOIDs(ctx, 1)
		}
		if err != nil {
			txn.Abort(context.WithoutCancel(ctx))
			return t, err
		}
		if t.oid = oids[0]; starting && t.last != 0 && t.oid < MaxGivenOID-2*OIDGap {
			t.oid += OIDGap
		}
		return t, nil
	}
	late := func(t tail) { t.voter.txn.Abort(context.WithoutCancel(ctx)) }
	for _, s := range sessions {
		r := round(ctx, m, "lock", []*session{s}, m.tunables().Timeouts.Vote, lock, late)[0]
		switch {
		case r.err == nil:
			tails = append(tails, r.value)
		case ctx.Err() == nil:
			s.fault(r.err)
			failed = append(failed, s.b)
		}
	}
	return tails, failed
}

// checkRemaining makes sure, under their locks, that enough others answer and are
// equal (C4, M2).
func (m *Mirror) checkRemaining(ctx context.Context, leaving []*backend, quorum int) error {
	live, _ := m.inSyncSessions()
	live = slices.DeleteFunc(live, func(s *session) bool { return slices.Contains(leaving, s.b) })
	tails, failed := m.lockAll(ctx, live)
	voters := make([]voter, 0, len(tails))
	last := m.view.Load().last
	for _, t := range tails {
		voters = append(voters, t.voter)
		if t.last != last {
			failed = append(failed, t.voter.session.b)
		}
	}
	defer m.abortAll(ctx, voters)
	if err := ctx.Err(); err != nil {
		return err
	}
	if need := max(1, quorum); len(live)-len(failed) < need {
		return &UnavailableError{InSync: len(live) - len(failed), Need: need, Err: m.reasons(failed)}
	}
	return nil
}

// compareTails returns the backends that lack only trailing transactions of ours,
// and those that must leave the record. An error says that they cannot be compared.
func (d *inDoubt) compareTails(ctx context.Context, tails []tail) (behind, bad []tail, err error) {
	keep, seen := d.longest(tails), d.m.view.Load().last
	for _, t := range tails {
		if t.last == keep.last && t.digest == keep.digest {
			continue
		}
		missing, reason, err := d.missing(ctx, t, keep)
		switch {
		case err != nil:
			return nil, nil, err
		case t.last < seen:
			reason = fmt.Errorf("log ends at %v, before the last acknowledged transaction %v", t.last, seen)
		case reason == nil && missing > limits.PipelineDepth:
			reason = fmt.Errorf("log ends at %v, more than %d transactions behind the other backends", t.last, limits.PipelineDepth)
		case reason == nil:
			behind = append(behind, t)
			continue
		}
		d.m.ledger.seen[t.voter.session.b] = t.last
		t.voter.session.fault(reason)
		bad = append(bad, t)
	}
	return behind, bad, nil
}

// longest returns the tail to keep. A transaction that no front-end of this mirror
// made counts only if all have it (S5), but at a start, when elect has compared the logs.
func (d *inDoubt) longest(tails []tail) tail {
	var keep *tail
	for i := range tails {
		t := &tails[i]
		if !d.ours(t.last) && !allTailsEqual(tails, *t) {
			continue
		}
		if keep == nil || t.last > keep.last || t.last == keep.last && countTails(tails, *t) > countTails(tails, *keep) {
			keep = t
		}
	}
	if keep == nil {
		return tails[0] // all have foreign tails: the first configured stays, the others leave
	}
	return *keep
}

// ours tells whether this mirror may have made the trailing transaction tid: while
// it runs it knows which ones are in doubt.
func (d *inDoubt) ours(tid TID) bool {
	return !d.m.started || d.tids[tid] || tid <= d.m.view.Load().last
}

func allTailsEqual(tails []tail, t tail) bool { return countTails(tails, t) == len(tails) }

// countTails tells how many of tails are the same as t.
func countTails(tails []tail, t tail) (n int) {
	for _, o := range tails {
		if o.last == t.last && o.digest == t.digest {
			n++
		}
	}
	return n
}

// missing counts the transactions, up to limits.PipelineDepth+1, that keep has after short's end. A
// reason says that short's log is not a beginning of keep's, an error that keep
// cannot be asked.
func (d *inDoubt) missing(ctx context.Context, short, keep tail) (n int, reason, err error) {
	if short.last >= keep.last {
		return 0, fmt.Errorf("last transaction is %v, but %v on the other backends", short.last, keep.last), nil
	}
	source, horizon := keep.voter.session, d.m.ledger.current().PackHorizon
	n, err = onWorker(ctx, d.m, "compare", source, func(ctx context.Context) (n int, err error) {
		d, ok, err := compare.DigestAt(ctx, source.timed, short.last)
		if short.last <= horizon {
			d = compare.Digest{}
		}
		if err != nil || !ok || d != short.digest {
			return -1, err
		}
		for _, err := range source.timed.Iterate(ctx, short.last+1, keep.last) {
			if n++; err != nil || n > limits.PipelineDepth {
				return n, err
			}
		}
		return n, nil
	})
	if n < 0 {
		reason = fmt.Errorf("last transaction %v differs from the log of the other backends", short.last)
	}
	return n, reason, err
}

// lastTxnNotFound returns the error for a storage that cannot find its last transaction by its tid.
func lastTxnNotFound(s Storage, last TID) error {
	if _, err := Can[Remote](s); err == nil {
		return fmt.Errorf("storage %s: last transaction %v cannot be found by its id; %s", s.Name(), last, logcopy.StepsBackHint)
	}
	return &CorruptError{Storage: s.Name(), Offset: -1, TID: last, Reason: "the last transaction is not in the log"}
}
