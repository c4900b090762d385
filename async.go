package raidstorage

import (
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"reflect"
	"slices"

	"github.com/zeoraid/raidstorage/internal/compare"
	"github.com/zeoraid/raidstorage/internal/deadline"
	"github.com/zeoraid/raidstorage/internal/logcopy"
	"github.com/zeoraid/raidstorage/internal/spoolio"
)

// An asynchronous backend follows the log (its supervisor does, one step after another):
//
//	open     with the deadline; failures are tried again with growing pauses
//	compare  as a recovery does: its log must be a beginning of the others' (V1). One
//	         that has diverged is refused, and waits for an operator
//	read     from a backend in sync: the transactions after its last one, as many as a
//	         batch holds, in memory and temporary files (see spooled)
//	write    each as it is, on condition that the log still ends at its predecessor (V7)
//	pack     as the others were, at the cut (async.go)
//
// Invariants. Only what is visible is sent: what resolve may still drop never gets there,
// so the backend always holds a beginning of what clients have seen. Nobody waits for
// it, and it counts for nothing: a commit only wakes it, and nothing of the backlog is
// kept, as the log is the backlog. Crash points: it holds a beginning of the log at
// each moment; whatever was lost, the next comparison tells where to go on.

// Bounds of a batch. One transaction may be larger; it waits in a temporary file.
const (
	batchTransactions = 64
	batchBytes        = 4 << 20
)

// minFollowerRate is the rate, in bytes a second, below which a backend that follows is given up:
// a large transaction has this much longer than the deadline of a vote.
const minFollowerRate = 64 << 10

// follower is what a supervisor remembers between two steps of following.
type follower struct {
	b       *backend
	session *session // that was compared; another one has to be compared anew
	last    TID      // the end of its log
	aligned TID      // the pack time of the others when it was last compared with them
	pace    deadline.Limiter
	from    *recovery // that compared it: what it may be read from
}

// step makes one step for b. If it returns no error, and more, another one follows at
// once.
func (f *follower) step() (more bool, err error) {
	b := f.b
	ctx, cancel := f.following(b.m.ctx)
	if ctx == nil {
		return false, nil
	}
	defer cancel()
	s, err := b.ensureOpen(ctx)
	if err != nil {
		return false, err
	}
	// One that is not following lost its role for a moment, while its storage stayed open.
	if f.session != s || b.snapshot().state != StateFollowing {
		if err := f.compare(ctx, s, RecoverOptions{}); err != nil {
			return false, f.failed(ctx, s, err)
		}
	}
	through, pack := f.through()
	if f.last >= through {
		if pack != nil {
			f.pack(ctx, s, pack)
			return true, nil
		}
		return f.align(ctx, s)
	}
	var failed error
	err = f.read(ctx, through, func(batch []*spooled) bool {
		failed = f.writeBatch(ctx, batch)
		return failed == nil
	})
	switch {
	case failed != nil:
		return false, f.failed(ctx, s, failed)
	case err != nil: // no fault of this one
		return false, f.postpone(ctx, err)
	}
	return true, nil
}

// following starts a task of replication. The context is nil if the backend is not to follow.
func (f *follower) following(parent context.Context) (context.Context, context.CancelFunc) {
	return f.b.startTask(parent, func(s backendState) bool {
		return s.role.Actual == RoleAsync && (s.state == StateFailed || s.state == StateFollowing)
	})
}

// compare finds the end of b's log in the others', or refuses it.
func (f *follower) compare(ctx context.Context, s *session, opts RecoverOptions) error {
	b := f.b
	m := b.m
	snap := b.snapshot()
	opts.Full = opts.Full || snap.needsFullComparison()
	fresh := opts.Full
	horizon := snap.record.PackHorizon
	r := &recovery{m: m, b: b, target: s, opts: opts, differed: snap.apart}
	err := r.findSources(ctx)
	if err == nil {
		err = r.compare(ctx)
	}
	if err == nil {
		err = r.restoreBlobs(ctx)
	}
	if err != nil {
		if m.packedSince(horizon) { // what differs may be what a pack drops at this moment
			err = &BusyError{Op: "compare", Holder: "pack", Reason: err.Error(), Since: m.now()}
		}
		return err
	}
	if fresh {
		if err := f.recordCompared(ctx); err != nil {
			return err
		}
	}
	f.session, f.last, f.from = s, r.last, r
	b.becomeFollowing(r.last, f.countLag(ctx, r))
	return nil
}

// resume has b follow again that was disabled or refused, as an operator asks.
func (f *follower) resume(ctx context.Context, r *recoverRequest) error {
	b := f.b
	opts := r.opts
	if b.snapshot().state == StateDisabled {
		if err := b.enable(ctx, r, b.becomeEnabled); err != nil {
			return err
		}
	}
	ctx, cancel := f.following(ctx)
	if ctx == nil {
		return &InvalidError{Op: r.op, Reason: fmt.Sprintf("backend %s is no longer following", b.cfg.Name)}
	}
	defer cancel()
	b.unpark()
	s, err := b.ensureOpen(ctx)
	if err != nil || f.session == s && !opts.Full && !opts.Rollback {
		return err
	}
	if err := f.compare(ctx, s, opts); err != nil {
		f.failed(ctx, s, err)
		return err
	}
	return nil
}

// packedSince tells whether a pack runs, or ran since the horizon was this one.
func (m *Mirror) packedSince(horizon TID) bool {
	return m.exclusion.packProgress() != nil || m.ledger.current().PackHorizon != horizon
}

// recordCompared takes out of the record that b has to be compared as a whole.
func (f *follower) recordCompared(ctx context.Context) error {
	return f.amend(ctx, f.b.cfg.Name+" compared", func(next *Membership, is func(string) bool) {
		next.New = slices.DeleteFunc(next.New, is)
		next.Damaged = slices.DeleteFunc(next.Damaged, is)
		f.b.keepBlobPlace(next)
	})
}

// amend changes what the record says of b, which follows. It waits for a commit under way.
func (f *follower) amend(ctx context.Context, reason string, edit func(next *Membership, is func(name string) bool)) error {
	m := f.b.m
	if err := m.pipeline.lockResolved(ctx); err != nil {
		return err
	}
	defer m.pipeline.unlock()
	if f.b.hasLeft() || ctx.Err() != nil {
		return context.Canceled
	}
	next := m.ledger.current().next(m.now(), reason)
	edit(&next, func(name string) bool { return name == f.b.cfg.Name })
	return m.ledger.set(context.WithoutCancel(ctx), next)
}

// through returns up to where b may be given the log: the visible tid, or the cut
// of a pack that waits for it.
func (f *follower) through() (TID, *scheduledPack) {
	snap := f.b.snapshot()
	if p := snap.pack; p != nil {
		return min(snap.view.last, p.cut), p
	}
	return snap.view.last, nil
}

// read reads the next transactions from a backend in sync, from such as were packed
// alike (recovery_copy.go), and gives them to write, batch by batch: one, or as many as it
// takes to be worth the beginning.
func (f *follower) read(ctx context.Context, through TID, write func([]*spooled) bool) error {
	v := f.b.m.view.Load()
	err := f.from.findSources(ctx)
	if err != nil {
		return err
	}
	source, err := f.from.source()
	if err != nil {
		f.session = nil // to be compared anew, with others
		return err
	}
	var batch []*spooled
	defer func() { releaseAll(batch) }()
	room, written := int64(batchBytes), false
	reading := startScan()
	for txn, err := range source.timed.Iterate(ctx, f.last+1, through) {
		if err != nil {
			return f.sourceFailed(ctx, v, source, err)
		}
		reading.observe()
		one, err := source.spool(ctx, txn, room)
		if err != nil {
			return f.sourceFailed(ctx, v, source, err)
		}
		batch = append(batch, one)
		if room -= one.weight; room > 0 && len(batch) < batchTransactions {
			continue
		}
		if !reading.shouldContinue() {
			break // so that a target that hangs keeps no source waiting
		}
		proceed := write(batch)
		releaseAll(batch)
		batch, room, written = nil, batchBytes, true
		if !proceed {
			return nil
		}
	}
	switch {
	case ctx.Err() != nil:
		return ctx.Err()
	case len(batch) > 0:
		write(batch)
	case !written:
		return fmt.Errorf("the log of %s ends before %v", source.b.cfg.Name, through)
	}
	return nil
}

// sourceFailed drops a source that failed, as a read does. The follower goes on with
// another one.
func (f *follower) sourceFailed(ctx context.Context, v *view, source *session, err error) error {
	if spool, ok := errors.AsType[*spoolio.Error](err); ok || ctx.Err() != nil {
		return errors.Join(spool, ctx.Err())
	}
	f.from.sources.exclude(source)
	if failed := f.b.m.iterationFailed(ctx, &v, &iterationError{source, err}); failed != nil {
		return failed
	}
	return err // another source has its turn after a pause
}

// failed notes why b does not follow now, and lets go of its storage: the next
// attempt opens it anew.
func (f *follower) failed(ctx context.Context, s *session, err error) error {
	b := f.b
	if ctx.Err() != nil {
		return nil // it is not to follow any more, or the mirror closes
	}
	if isA[*UnavailableError](err) || isA[*BusyError](err) || errors.Is(err, errSourcesPackedDifferently) {
		return f.postpone(ctx, err)
	}
	s.replicationFailed(err)
	if needsOperator(err) {
		b.m.cfg.Logger.Error("async replication failed", "backend", b.cfg.Name, "err", err)
	}
	b.close()
	return err
}

// postpone notes why nothing is sent to b, which is as it was.
func (f *follower) postpone(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return nil
	}
	f.b.setReason(err.Error())
	return err
}

// spooled is a transaction on its way to a backend that follows: it was read as a whole,
// so that a target that is slow or hangs keeps no source waiting.
type spooled struct {
	meta   Meta
	log    opLog
	weight int64 // as the catch-up counts
}

// spool reads txn. What does not fit into room bytes of memory waits in a temporary file,
// and blobs always do.
func (s *session) spool(ctx context.Context, txn *Transaction, room int64) (*spooled, error) {
	one := &spooled{meta: txn.Meta}
	one.log.cfg, one.log.limit = &s.m.cfg, min(room, s.m.cfg.SpoolBytes)
	one.log.users.Store(1)
	one.weight = logcopy.MetaWeight(txn.Meta)
	for rec, err := range txn.Records {
		if err == nil {
			err = one.add(ctx, s.anyBlob(rec, nil))
		}
		if err != nil {
			one.log.release()
			return nil, err
		}
	}
	return one, nil
}

func (one *spooled) add(ctx context.Context, rec Record) error {
	one.weight += logcopy.RecordWeight(len(rec.Data), rec.DataTID)
	o := op{kind: opRestore, oid: rec.OID, serial: rec.TID, dataTID: rec.DataTID, data: rec.Data}
	var blob io.ReadCloser
	var err error
	if rec.OpenBlob != nil {
		blob, err = rec.OpenBlob(ctx)
	}
	if rec.OpenBlob == nil || isA[*NotFoundError](err) { // a blob that every backend has lost is left out
		if err := one.log.add(o); err != nil {
			return &spoolio.Error{Err: err}
		}
		return nil
	}
	if err != nil {
		return err
	}
	defer blob.Close()
	source := &errorTrackingReader{Reader: blob}
	if err := one.log.addBlob(ctx, o, source); err != nil {
		if source.err != nil {
			return source.err
		}
		return &spoolio.Error{Err: err} // says nothing against the source
	}
	one.weight += one.log.ops[len(one.log.ops)-1].blob.bytes.Size()
	return nil
}

// errorTrackingReader is a reader that remembers its error.
type errorTrackingReader struct {
	io.Reader
	err error
}

// Read implements io.Reader.
func (r *errorTrackingReader) Read(p []byte) (int, error) {
	n, err := r.Reader.Read(p)
	if err != nil && err != io.EOF {
		r.err = err
	}
	return n, err
}

// records yields what was spooled, at a pace. Whoever reads a blob reads it at that pace.
func (one *spooled) records(ctx context.Context, p *deadline.Limiter) iter.Seq2[Record, error] {
	return func(yield func(Record, error) bool) {
		for i := range one.log.ops {
			o := &one.log.ops[i]
			rec := Record{OID: o.oid, TID: one.meta.TID, DataTID: o.dataTID}
			err := p.Wait(ctx, logcopy.RecordWeight(o.size, o.dataTID))
			if err == nil {
				rec.Data, err = one.log.read(o)
			}
			if o.blob != nil {
				rec.OpenBlob = func(ctx context.Context) (io.ReadCloser, error) {
					blob, err := o.blob.openFor(ctx, nil)
					if err != nil {
						return nil, err
					}
					return &pacedBlob{blob, ctx, p}, nil
				}
			}
			if !yield(rec, err) || err != nil {
				return
			}
		}
	}
}

func releaseAll(batch []*spooled) {
	for _, one := range batch {
		one.log.release()
	}
}

// pacedBlob is a blob that is read at a pace.
type pacedBlob struct {
	io.ReadCloser
	ctx context.Context // of whoever opened it
	p   *deadline.Limiter
}

// Read implements io.Reader.
func (b *pacedBlob) Read(buf []byte) (int, error) {
	n, err := b.ReadCloser.Read(buf)
	if paced := b.p.Wait(b.ctx, int64(n)); paced != nil {
		return n, paced
	}
	return n, err
}

// writeBatch appends the batch to the backend's log. A transaction counts as written only once it
// is durable there.
func (f *follower) writeBatch(ctx context.Context, batch []*spooled) error {
	m := f.b.m
	f.pace.Rate = f.b.snapshot().bandwidth
	w := logcopy.NewWriter(f.session.storage, len(batch) > 1)
	defer func() {
		if w.Pending() > 0 {
			f.session = nil // the end of its log is unknown, so it must be compared again
		}
	}()
	end, written := f.last, 0
	for i, one := range batch {
		if err := f.write(ctx, w, one, end); err != nil {
			return err
		}
		durable := i + 1 - w.Pending()
		f.wrote(batch[written:durable])
		end, written = one.meta.TID, durable
	}
	finish := deadline.Policy{Timeout: m.tunables().Timeouts.Finish}
	if err := deadline.Do(ctx, finish, w.Wait); err != nil {
		return err
	}
	if err := deadline.Do(ctx, finish, w.Flush); err != nil {
		return err
	}
	f.wrote(batch[written:])
	return nil
}

// write appends one transaction after last, with a deadline that allows for its size and for the
// bandwidth limit.
func (f *follower) write(ctx context.Context, w *logcopy.Writer, one *spooled, last TID) error {
	t := f.b.m.tunables().Timeouts
	timeout := t.Vote + t.Finish + deadline.TransferTime(one.weight, minFollowerRate) + f.pace.Delay(one.weight)
	return deadline.Do(ctx, deadline.Policy{Timeout: timeout}, func(ctx context.Context) error {
		_, err := w.Append(ctx, &Transaction{Meta: one.meta, Records: one.records(ctx, &f.pace)}, last)
		return err
	})
}

// wrote records that these transactions are durable on the backend.
func (f *follower) wrote(durable []*spooled) {
	if len(durable) == 0 {
		return
	}
	b, transactions, weight := f.b, int64(len(durable)), int64(0)
	for _, one := range durable {
		weight += one.weight
	}
	f.last = durable[len(durable)-1].meta.TID
	b.replicated(f.last, transactions, weight)
}

// lag is how far a backend that follows is behind, counted from what was committed since
// it was known: it lacks transactions + Mirror.committed of them. Mirror.mu guards it.
type lag struct {
	known               bool
	transactions, bytes int64
}

// countBytes counts the bytes of a commit, if somebody follows.
func (m *Mirror) countBytes(t *mirrorTxn) {
	if m.hasAsync() {
		m.committedBytes.Add(t.weight())
	}
}

// countLag finds out how far b is behind, as far as that is quick.
func (f *follower) countLag(ctx context.Context, r *recovery) lag {
	m := f.b.m
	l := lag{transactions: -m.committed.Load(), bytes: -m.committedBytes.Load()}
	if source, err := r.source(); err == nil {
		size, complete := source.measure(ctx, r.last+1, m.view.Load().last)
		l = lag{known: complete, transactions: l.transactions + size.transactions, bytes: l.bytes + size.bytes}
	}
	return l
}

// backlog returns how many transactions, and about how many bytes, an asynchronous backend lacks.
// Both are -1 while that is unknown.
func (s snapshot) backlog() (transactions, bytes int64) {
	switch {
	case s.lastTID >= s.view.last:
		return 0, 0
	case !s.lag.known:
		return -1, -1
	}
	m := s.backend.m
	return max(1, s.lag.transactions+m.committed.Load()), max(0, s.lag.bytes+m.committedBytes.Load())
}

// Packing a backend that follows. It must drop what the others dropped, by a decision
// made at the same position of the log (K1), and nobody waits for it. So it is given the
// log up to the cut and no further, and packed there:
//
//	one that packs by what others have decided gets the same set (K2); if it had missed
//	an earlier pack, or had not got to the pack time, so that it gets a part of the log
//	from those that were packed, its objects are compared with those of another one,
//	when it has caught up, and it drops what only it has, as in a recovery
//	(recovery_align.go)
//
//	one with a garbage collection of its own, such as a ZEO server, decides itself, at
//	the same position as the others did (K3): nothing else is written to it meanwhile
//
// Until that is done the record names it as unpacked. A process that dies in between has
// forgotten where the cut was: the first kind is compared, the second one keeps its
// garbage until the next pack. What it holds is then more than what the others hold,
// never less, and a promotion compares it.

// scheduledPack is a pack that waits for a backend to reach its cut. It is never changed.
type scheduledPack struct {
	opts        PackOptions
	cut         TID
	decided     bool // opts.Garbage is known
	behind      bool // it had not got to the pack time, and gets the rest from those that were packed
	before      bool // an earlier pack was missed
	earlier     bool // and it was to a later time, which this one does not make up for
	gcMayDiffer bool // one that decides itself may drop what the others keep (pack_zeo.go)
}

// packFollowers has those that follow packed when they reach the cut. The commit slot is
// held, so that none is past it.
func (p *packRun) packFollowers() {
	p.m.schedulePacks(func(name string, last TID) *scheduledPack {
		before := slices.Contains(p.prevUnpacked, name)
		return &scheduledPack{
			opts: PackOptions{Through: p.through, GC: p.opts.GC, Garbage: p.garbage},
			cut:  p.cut, decided: p.decided, behind: last < p.through, before: before, earlier: before && p.through < p.lastHorizon,
			gcMayDiffer: p.gcMayDiffer,
		}
	})
}

// pack packs b, which has reached the cut. What fails is tried no more: the
// record goes on to name it.
func (f *follower) pack(ctx context.Context, s *session, p *scheduledPack) {
	b := f.b
	m := b.m
	done, err := p.pack(ctx, m, s)
	if ctx.Err() != nil && err != nil {
		return // it is not to follow any more
	}
	b.unschedulePack(p)
	if err == nil && done {
		err = f.recordPacked(ctx)
	}
	if err != nil {
		m.cfg.Logger.Warn("async backend was not packed", "backend", b.cfg.Name, "tid", p.opts.Through, "err", err)
	}
}

// pack tells whether s holds the same objects as the others then.
func (p *scheduledPack) pack(ctx context.Context, m *Mirror, s *session) (done bool, err error) {
	opts := p.opts
	switch exact := native(s); {
	case exact && (p.before || p.behind):
		return false, nil // align compares it
	case exact && p.decided:
		opts.Decided = true
	case !exact && p.gcMayDiffer:
		return false, &InvalidError{Op: "pack", Reason: "packing would remove objects that the other backends keep because they were " +
			"referenced again after the pack time"}
	case !exact: // it must not drop the last transaction
		opts.Through, opts.Garbage = min(opts.Through, p.cut-min(p.cut, packMargin)), nil
	}
	if opts.Through == 0 {
		return true, nil
	}
	return opts.Through == p.opts.Through && !p.earlier && !p.behind, s.pack(ctx, opts)
}

func (f *follower) recordPacked(ctx context.Context) error {
	return f.amend(ctx, f.b.cfg.Name+" packed to match the other backends", func(next *Membership, is func(string) bool) {
		next.Unpacked = slices.DeleteFunc(next.Unpacked, is)
	})
}

// align has b, which has the whole log, drop what the others dropped in a pack
// that it missed. It is tried once for each pack.
func (f *follower) align(ctx context.Context, s *session) (more bool, err error) {
	b := f.b
	m := b.m
	record := m.ledger.current()
	horizon := record.PackHorizon
	needed := record.Lock == nil && horizon != f.aligned && slices.Contains(record.Unpacked, b.cfg.Name) && m.exclusion.packProgress() == nil
	packed := func(name string) bool { return !slices.Contains(record.Unpacked, name) }
	if !needed || !native(s) || f.last < horizon || !slices.ContainsFunc(record.InSync, packed) {
		return false, nil
	}
	r := &recovery{m: m, b: b, target: s, last: f.last}
	if err := r.findSources(ctx); err != nil {
		return false, nil
	}
	source, err := r.source()
	if err != nil || !r.sources.chosen.even {
		return false, nil // they are not packed themselves
	}
	if err := f.alignWith(ctx, r, source, horizon); err != nil {
		if isA[*BusyError](err) {
			return true, nil
		}
		return false, f.failed(ctx, s, fmt.Errorf("compare after pack: %w", err))
	}
	f.aligned = horizon
	if err := f.recordPacked(ctx); err != nil {
		return false, err
	}
	return true, nil
}

// alignWith compares r's target with a source that was packed to horizon, and packs it.
func (f *follower) alignWith(ctx context.Context, r *recovery, source *session, horizon TID) (err error) {
	if r.found.TargetHorizon, err = compare.PackHorizon(ctx, r.target.timed); err != nil {
		return err
	}
	if r.found.SourceHorizon, err = compare.PackHorizon(ctx, source.timed); err != nil {
		return err
	}
	garbage, gone, err := r.onlyTarget(ctx, source, horizon)
	if f.b.m.packedSince(horizon) { // the source may have dropped what was current here
		return &BusyError{Op: "compare", Holder: "pack", Since: f.b.m.now()}
	}
	if err != nil || len(garbage) == 0 && r.found.TargetHorizon >= horizon {
		return err
	}
	if keep, err := r.mayDrop(ctx, source, gone, horizon); err != nil {
		return err
	} else if keep {
		garbage = nil
	}
	err = r.packTarget(ctx, true, horizon, garbage)
	if errors.Is(err, context.Canceled) {
		return ctx.Err()
	}
	return err
}

// hasNonNativeFollower tells whether a backend follows that packs by its own decision.
func (m *Mirror) hasNonNativeFollower() bool {
	return slices.ContainsFunc(m.snapshots(), func(s snapshot) bool {
		return s.role.Actual == RoleAsync && s.session != nil && !native(s.session)
	})
}

// Stale returns a read-only [Storage] that reads from one asynchronous backend. It suits
// callers that tolerate stale data, such as reports or a site that is cut off from the
// others. It returns an [*InvalidError] for an unknown name.
//
// The storage shows the mirror's state as of the transaction that its LastTID returns. That
// tid never decreases, unless an operator rolls the backend back. Calls return an
// [*UnavailableError] while the backend is not open, or if it is no longer asynchronous. A
// failed call affects only the caller. Closing the storage has no effect.
func (m *Mirror) Stale(name string) (Storage, error) {
	b := m.backendNamed(name)
	if b == nil {
		return nil, &InvalidError{Op: "stale reads", Reason: fmt.Sprintf("unknown backend %q", name)}
	}
	return &staleStorage{m: m, b: b}, nil
}

// staleStorage is immutable.
type staleStorage struct {
	m *Mirror
	b *backend
}

var (
	_ Storage    = (*staleStorage)(nil)
	_ BlobLoader = (*staleStorage)(nil)
	_ Wrapper    = (*staleStorage)(nil)
)

// at returns what to read from, and up to where.
func (s *staleStorage) at(ctx context.Context) (*session, TID, error) {
	if err := ctx.Err(); err != nil {
		return nil, 0, err
	}
	snap := s.b.snapshot()
	switch {
	case snap.view.closed:
		return nil, 0, ErrClosed
	case snap.role.Actual != RoleAsync:
		return nil, 0, &UnavailableError{Err: fmt.Errorf("backend %s is %v, not async", snap.name, snap.role.Actual)}
	case !snap.connected() || snap.state != StateFollowing:
		return nil, 0, &UnavailableError{Err: fmt.Errorf("backend %s is %v: %s", snap.name, snap.state, snap.reason)}
	}
	return snap.session, snap.lastTID, nil
}

// failed names the backend in a failure.
func (s *staleStorage) failed(op string, err error) error {
	if err == nil || Classify(err) != ClassFailure {
		return err
	}
	s.b.loadErrors.Add(1)
	return &BackendError{Backend: s.b.cfg.Name, Op: op, Err: err}
}

// Name implements Storage.
func (s *staleStorage) Name() string { return s.m.cfg.Name + ", as of " + s.b.cfg.Name }

// LastTID implements Storage.
func (s *staleStorage) LastTID(ctx context.Context) (TID, error) {
	_, last, err := s.at(ctx)
	return last, err
}

// LoadBefore implements Storage.
func (s *staleStorage) LoadBefore(ctx context.Context, oid OID, before TID) (Revision, error) {
	from, last, err := s.at(ctx)
	if err != nil {
		return Revision{}, err
	}
	s.b.loads.Add(1)
	rev, err := from.timed.LoadBefore(ctx, oid, min(before, last+1))
	if rev.Next > last {
		rev.Next = 0 // it came meanwhile
	}
	return rev, s.failed("stale load", err)
}

// Iterate implements Storage.
func (s *staleStorage) Iterate(ctx context.Context, from, through TID) iter.Seq2[*Transaction, error] {
	return func(yield func(*Transaction, error) bool) {
		source, last, err := s.at(ctx)
		if err != nil {
			yield(nil, err)
			return
		}
		for txn, err := range source.timed.Iterate(ctx, from, min(through, last)) {
			if !yield(txn, s.failed("stale iterate", err)) {
				return
			}
		}
	}
}

// OpenBlob implements BlobLoader.
func (s *staleStorage) OpenBlob(ctx context.Context, oid OID, serial TID) (io.ReadCloser, error) {
	from, last, err := s.at(ctx)
	if err != nil {
		return nil, err
	}
	blobs, err := Can[BlobLoader](from.storage)
	if err != nil {
		return nil, err
	}
	if serial > last {
		return nil, &NotFoundError{OID: oid, Serial: serial}
	}
	s.b.loads.Add(1)
	blob, err := blobs.OpenBlob(ctx, oid, serial)
	return blob, s.failed("stale open blob", err)
}

// NewOIDs implements Storage.
func (s *staleStorage) NewOIDs(context.Context, int) ([]OID, error) { return nil, s.readOnly() }

// Begin implements Storage.
func (s *staleStorage) Begin(context.Context, Meta) (Txn, error) { return nil, s.readOnly() }

func (s *staleStorage) readOnly() error {
	return &ReadOnlyError{Storage: s.Name(), Reason: "stale reads use a past state of the database"}
}

// Supports implements Wrapper.
func (s *staleStorage) Supports(capability reflect.Type) bool {
	if capability == reflect.TypeFor[BlobLoader]() {
		from, _, err := s.at(context.Background())
		return err == nil && Supports(from.storage, capability)
	}
	return reflect.TypeOf(s).Implements(capability)
}

// Close implements Storage.
func (s *staleStorage) Close() error { return nil }
