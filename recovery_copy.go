package raidstorage

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage/internal/compare"
	"github.com/zeoraid/raidstorage/internal/deadline"
	"github.com/zeoraid/raidstorage/internal/logcopy"
	"github.com/zeoraid/raidstorage/internal/verify"
)

// A chunk is how much of the log is read from one source before another one's turn. A
// source that is alone is read on, so that it need not find where each chunk begins.
const (
	chunkTransactions = 256
	chunkBytes        = 8 << 20
)

// copyThrough copies the transactions after r.last up to through, and tells how
// many they were. A source that fails is dropped and another one takes over. When it
// returns without an error, what it copied is durable: the record must not name a target
// that could lose it (V4). Meanwhile a Flusher syncs in its own time.
func (r *recovery) copyThrough(ctx context.Context, through TID, each time.Duration) (n int, err error) {
	if err := r.restoreBlobs(ctx); err != nil {
		return n, err
	}
	if r.writer == nil {
		r.writer = logcopy.NewWriter(r.target.storage, true)
	}
	lost := new(verify.BlobList)
	defer func() {
		r.m.ledger.addLost(lost)
		r.b.raiseLastTID(r.last) // see knownLast
	}()
	for r.last < through {
		source, err := r.source()
		if err != nil {
			return n, err
		}
		before := n
		err = r.copyChunk(ctx, source, through, each, &n, lost)
		switch failed, ok := errors.AsType[*iterationError](err); {
		case ok && ctx.Err() == nil:
			v := r.m.view.Load()
			if err := r.m.iterationFailed(ctx, &v, failed); err != nil {
				return n, err
			}
			r.sources.exclude(source)
		case err != nil:
			return n, err
		case n == before:
			return n, fmt.Errorf("the log of %s ends before %v", source.b.cfg.Name, through)
		}
	}
	if err := deadline.Do(ctx, copyPolicy(each), r.writer.Wait); err != nil {
		return n, err
	}
	return n, deadline.Do(ctx, deadline.Policy{Timeout: each}, r.writer.Flush)
}

// copyPolicy returns the policy for copying one transaction, whose size is not known in advance.
func copyPolicy(timeout time.Duration) deadline.Policy {
	return deadline.Policy{Timeout: timeout, SinceProgress: true, Hint: "vote-timeout, without progress"}
}

// announce is announceHeld for who does not hold the commit slot.
func (r *recovery) announce(ctx context.Context, through TID) error {
	if last, blobs := r.unannounced(through); !last && !blobs && !r.refills() {
		return nil
	}
	if err := r.m.checkStoreWritable(ctx); err != nil {
		return err
	}
	if err := r.m.pipeline.lockResolved(ctx); err != nil {
		return err
	}
	defer r.m.pipeline.unlock()
	return r.announceHeld(ctx, through)
}

// announceHeld notes in the record, before it happens, that the target gets the log up to through,
// and blobs where it has them now. If the copying breaks off, and the others are packed, that is not taken
// for what others wrote (V11), nor that place for the one with all its blobs (S12).
func (r *recovery) announceHeld(ctx context.Context, through TID) error {
	last, blobs := r.unannounced(through)
	if !last && !blobs && !r.refills() {
		return nil
	}
	name := r.b.cfg.Name
	next := r.m.ledger.current().next(r.m.now(), "copying missing data to "+name)
	if r.refills() {
		delete(next.Reached, name)
	}
	if last {
		next.Left[name] = through
	}
	if blobs {
		next.setBlobPlace(name, partialBlobs)
	}
	return r.m.ledger.set(context.WithoutCancel(ctx), next)
}

// checkStoreWritable tells whether the register can be written. After a change of the record that fails no commit is possible before
// it answers, and where front-ends take turns they can do without it for long. An oid that nobody gets tells.
func (m *Mirror) checkStoreWritable(ctx context.Context) error {
	if _, err := m.reserve(ctx, Marks{}, Marks{OID: 1}); err != nil {
		return fmt.Errorf("membership store: %w", err)
	}
	return nil
}

// unannounced tells what of that the record does not say yet.
func (r *recovery) unannounced(through TID) (last, blobs bool) {
	record, name := r.record(), r.b.cfg.Name
	left, known := record.Left[name]
	place := record.BlobPlaces[name]
	return known && max(left, r.last) < through, place != "" && place != partialBlobs && r.b.lacksBlobs(record)
}

// refills reports whether the record says that the target has held more than it does. That
// must be erased before copying, or an interrupted recovery would look like a restored backup.
func (r *recovery) refills() bool { return r.last < r.record().Reached[r.b.cfg.Name] }

// knownLast returns up to which transaction b may have got the log of the mirror; MaxTID where
// that is not known.
func (b *backend) knownLast() TID {
	snap := b.snapshot()
	left, ok := snap.record.Left[snap.name]
	if !ok || slices.Contains(snap.record.New, snap.name) {
		return MaxTID
	}
	return max(left, snap.lastTID)
}

// copyChunk copies up to a chunk from one source.
func (r *recovery) copyChunk(ctx context.Context, source *session, through TID, each time.Duration, n *int, lost *verify.BlobList) error {
	var bytes int64
	reading := startScan()
	for txn, err := range source.timed.Iterate(ctx, r.last+1, through) {
		if err != nil {
			return &iterationError{source, err}
		}
		reading.observe()
		if err := r.copyOne(ctx, source, txn, each, &bytes, lost); err != nil {
			return err
		}
		*n++
		if *n%chunkTransactions != 0 && bytes <= chunkBytes {
			continue
		}
		if err := r.stillNeeded(); err != nil {
			return err
		}
		if !reading.shouldContinue() && r.sources.shouldRotate(r.m.view.Load()) {
			break
		}
		bytes = 0
	}
	return nil
}

// copyOne copies txn with a deadline of its own: a target that hangs ends the recovery. Its
// finish may be waited for by the next one, whose vote comes behind it.
func (r *recovery) copyOne(ctx context.Context, source *session, txn *Transaction, each time.Duration, bytes *int64, lost *verify.BlobList) error {
	var size int64
	var sourceErr error
	counted := *txn
	counted.Records = func(yield func(Record, error) bool) {
		for rec, err := range txn.Records {
			if err != nil {
				sourceErr = &iterationError{source, err}
			}
			size += int64(len(rec.Data))
			if !yield(source.anyBlob(rec, func() { lost.Append(compare.BlobID{OID: rec.OID, TID: rec.TID}) }), err) {
				return
			}
		}
	}
	weight, err := deadline.Call(ctx, copyPolicy(each), func(ctx context.Context) (int64, error) {
		return r.writer.Append(ctx, &counted, r.last)
	})
	if err != nil {
		return cmp.Or(sourceErr, err) // a source that hangs also uses up the target's deadline
	}
	r.last = txn.TID
	if txn.Size > 0 {
		size = txn.Size
	}
	*bytes += size
	r.m.throttle.copied(r.b.cfg.Name, weight)
	r.progress(false, func(p *RecoveryProgress) {
		p.TID = txn.TID
		p.Transactions++
		p.Bytes += size
		if p.TransactionsToDo > 0 {
			p.TransactionsToDo--
			if p.BytesToDo > 0 { // else it is not known
				p.BytesToDo = max(p.BytesToDo-size, 0)
			}
		}
	})
	return nil
}

// Where a recovery reads from. It may read from several backends in turn, but only from
// such as were packed alike. Else the target would get parts of different histories: a
// record from one that has not dropped it, and not the later record that deletes the
// object from one that has dropped both, which brings the object back. Packs and
// recoveries exclude each other, so that a backend stays what it was.

// errSourcesPackedDifferently tells that no source is left that was packed as those read so far. The
// target has a part of their history: it is to be compared with another one.
var errSourcesPackedDifferently = errors.New("the remaining backends were packed differently from the previous resync source")

// packState is what sources must have in common.
type packState struct {
	even    bool // whether the last pack has succeeded
	horizon TID  // its last packed transaction
}

// sources are the backends that a recovery may read from. They are for one goroutine.
type sources struct {
	known  map[*session]packState
	failed map[*session]bool // they are not asked again
	chosen *packState        // nil before the first was
	turn   int
}

// findSources finds out how the backends in sync were packed that are not known yet,
// each with the deadlines of reads. One that fails is not a source. Not to be called
// with the commit slot held.
func (r *recovery) findSources(ctx context.Context) error {
	var last error
	for _, s := range r.m.view.Load().sessions {
		if _, known := r.sources.known[s]; known || r.sources.failed[s] {
			continue
		}
		horizon, err := compare.PackHorizon(ctx, s.timed)
		if err != nil {
			if ctx.Err() != nil {
				return ctx.Err()
			}
			r.probeSource(ctx, s)
			last = &BackendError{Backend: s.b.cfg.Name, Op: "iterate", Err: err}
			continue // it is asked again in the next round
		}
		even := !slices.Contains(r.m.ledger.current().Unpacked, s.b.cfg.Name)
		if r.sources.known == nil {
			r.sources.known = make(map[*session]packState)
		}
		r.sources.known[s] = packState{even, horizon}
	}
	if last != nil && !slices.ContainsFunc(r.m.view.Load().sessions, r.sources.usable) {
		return last
	}
	return nil
}

func (f *sources) usable(s *session) bool {
	_, known := f.known[s]
	return known && !f.failed[s]
}

// shouldRotate tells whether there is another source than the one that is read.
func (f *sources) shouldRotate(v *view) bool {
	n := 0
	for _, s := range v.sessions {
		if f.usable(s) && *f.chosen == f.known[s] {
			n++
		}
	}
	return n != 1 // none: the present one has left, and source tells what follows
}

// seekAmortization is how much longer a log is read at a stretch than it took to begin. A server of
// Python's walks through its file to begin in the middle, and answers nobody meanwhile: were
// each chunk to begin anew, the work would grow with the square of what there is to copy.
const seekAmortization = 10

// scan is what is read of a log without beginning anew.
type scan struct{ from, first time.Time }

// startScan is called before the log is asked for.
func startScan() scan { return scan{from: time.Now()} }

// shouldContinue tells, at the end of each chunk, whether the same iteration is to be read on.
func (s *scan) shouldContinue() bool {
	return time.Since(s.first) < seekAmortization*s.first.Sub(s.from)
}

// observe is called with each transaction.
func (s *scan) observe() {
	if s.first.IsZero() {
		s.first = time.Now()
	}
}

// source returns a session to read the log from: each of those that were packed alike
// in turn; at first one that the last pack has not left unpacked, if there is one.
// errSourcesPackedDifferently if there are only others.
func (r *recovery) source() (*session, error) {
	from := &r.sources
	all := r.m.view.Load().sessions
	if len(all) == 0 {
		return nil, &UnavailableError{Need: 1}
	}
	from.turn++
	var other *session
	unknown := false // whether one has joined meanwhile
	for i := range all {
		s := all[(from.turn+i)%len(all)]
		packed, known := from.known[s]
		unknown = unknown || !known && !from.failed[s]
		switch {
		case !from.usable(s):
		case from.chosen != nil && *from.chosen == packed, from.chosen == nil && packed.even:
			from.turn, from.chosen = from.turn+i, &packed
			return s, nil
		case other == nil:
			other = s
		}
	}
	switch {
	case unknown && from.chosen != nil:
		return nil, errSourcesPackedDifferently
	case other == nil:
		return nil, &UnavailableError{InSync: len(all), Need: 1, Err: errors.New("no in-sync backend could be read")}
	case from.chosen != nil:
		return nil, errSourcesPackedDifferently
	}
	packed := from.known[other]
	from.chosen = &packed
	return other, nil
}

// probeSource makes a call to a source after a failure that may be its own: then it is
// degraded and opened anew. Else, where nobody reads and too few are in sync to commit,
// each attempt would fail as this one did. Not to be called with the commit slot held.
func (r *recovery) probeSource(ctx context.Context, source *session) {
	if ctx.Err() == nil {
		_, _ = onWorker(ctx, r.m, "read", source, source.storage.LastTID)
	}
}

// exclude takes a session out.
func (f *sources) exclude(s *session) {
	if f.failed == nil {
		f.failed = make(map[*session]bool)
	}
	f.failed[s] = true
}
