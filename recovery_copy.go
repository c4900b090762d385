package raidstorage

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/deadline"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/mirror/compare"
	"github.com/zeoraid/raidstorage/internal/mirror/guard"
	"github.com/zeoraid/raidstorage/internal/mirror/logcopy"
	"github.com/zeoraid/raidstorage/internal/mirror/verify"
)

// A chunk is how much of the log is read from one source before rotating to the next. A sole source
// is read continuously, which saves it a seek per chunk. So is a near one, which saves the network a
// second copy of the log.
const (
	chunkTransactions = 256
	chunkBytes        = 8 << 20
)

// copyProcessors is the number of processors that a copy to a local file occupies. If there are no more, it
// leaves one to clients that have loaded within clientsIdleAfter.
const (
	copyProcessors   = 2
	clientsIdleAfter = time.Second
)

// resyncStalled is the hint for an abandoned copy.
const resyncStalled = "the resync makes no progress"

// copyDetached is copyThrough for a caller that does not hold the commit slot. A write to a disk that
// hangs ignores its deadline, so the copy is abandoned if it stops making progress. Otherwise the
// recovery would throttle commits, and exclude packs and reloads, for as long as the disk hangs.
func (r *recovery) copyDetached(ctx context.Context, through TID) (int, error) {
	t := r.m.tunables().Timeouts
	timeout := t.Vote + t.Read // the deadlines of the single steps come first
	return guard.Detach(ctx, r.target.replica, timeout, resyncStalled, func(ctx context.Context, target guard.Direct) (int, error) {
		return r.copyThrough(ctx, target, through, t.Vote)
	})
}

// copyThrough copies the transactions after r.last up to through, and returns their number. If a
// source fails, another takes over. A Flusher may defer its fsyncs during the copy, but on success
// everything is durable, because the record must not list a target that could lose it (rule V4).
func (r *recovery) copyThrough(ctx context.Context, target guard.Direct, through TID, each time.Duration) (n int, err error) {
	if err := r.restoreBlobs(ctx); err != nil {
		return n, err
	}
	writer := r.writer.In(target)
	if writer == nil {
		writer = logcopy.NewBatchWriter(target.Storage())
		r.writer = guard.Hold(writer)
		// What is only in the network's buffers must not admit commits, or a slow target never catches up.
		writer.Applied = func(weight int64) { r.m.throttle.Copied(r.b.cfg.Name, weight) }
	}
	lost := new(verify.BlobList)
	defer func() {
		r.m.ledger.addLost(lost)
		r.b.raiseLastTID(r.last) // see knownLast
		if err != nil && (writer.Streams() || writer.Batches()) {
			_ = deadline.Do(ctx, copyPolicy(each), writer.Wait) // the end of its log may be examined next
		}
	}()
	for r.last < through {
		source, err := r.source()
		if err != nil {
			return n, err
		}
		before := n
		err = r.copyChunk(ctx, writer, source, through, each, &n, lost)
		switch failed, ok := errors.AsType[*iterationError](err); {
		case ok && ctx.Err() == nil:
			v := r.m.view.Load()
			if err := r.m.sourceFailed(ctx, &v, failed); err != nil {
				return n, err
			}
			r.sources.exclude(source)
		case err != nil:
			return n, err
		case n == before:
			return n, fmt.Errorf("the log of %s ends before %v", source.b.cfg.Name, through)
		}
	}
	if err := deadline.Do(ctx, copyPolicy(each), writer.Wait); err != nil {
		return n, err
	}
	return n, deadline.Do(ctx, deadline.Policy{Timeout: each}, writer.Flush)
}

// copyPolicy returns the policy for copying one transaction, whose size is not known in advance.
func copyPolicy(timeout time.Duration) deadline.Policy {
	return deadline.Policy{Timeout: timeout, SinceProgress: true, Hint: "vote-timeout, without progress"}
}

// announce is like announceHeld, but acquires the commit slot if there is anything to record.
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

// announceHeld records in advance that the target receives the log up to through, and blobs in its
// current blob directory. After an interrupted copy and a pack of the sources, those transactions
// are then not mistaken for foreign ones (rule V11), nor the directory for a complete one (rule
// S12). The caller holds the commit slot.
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

// checkStoreWritable tests the membership store by reserving one oid. A failed update of the record
// blocks commits until the store responds, whereas a cluster can otherwise commit without it for a
// long time.
func (m *Mirror) checkStoreWritable(ctx context.Context) error {
	if _, err := m.reserve(ctx, Marks{}, Marks{OID: 1}); err != nil {
		return fmt.Errorf("membership store: %w", err)
	}
	return nil
}

// unannounced reports which parts of the announcement the record still lacks.
func (r *recovery) unannounced(through TID) (last, blobs bool) {
	record, name := r.record(), r.b.cfg.Name
	left, known := record.Left[name]
	place := record.BlobPlaces[name]
	hasMoved := place != "" && place != partialBlobs && r.b.lacksBlobs(record)
	isUnknownHost := place == "" && r.as.place == nil && r.target.remote != nil && r.target.blobs.ID != ""
	isUnfilled := r.empty || r.target.blobs.Missed
	return known && max(left, r.last) < through, hasMoved || isUnknownHost && isUnfilled
}

// refills reports whether the record shows that the target once held more than it does now. That
// must be erased before copying, or an interrupted recovery would look like a restored backup.
func (r *recovery) refills() bool { return r.last < r.record().Reached[r.b.cfg.Name] }

// knownLast returns the last tid that b may have received from the mirror, or MaxTID if that is
// unknown.
func (b *backend) knownLast() TID {
	snap := b.snapshot()
	left, ok := snap.record.Left[snap.name]
	if !ok || slices.Contains(snap.record.New, snap.name) {
		return MaxTID
	}
	return max(left, snap.lastTID)
}

// copyChunk copies up to a chunk from one source.
func (r *recovery) copyChunk(ctx context.Context, writer *logcopy.Writer, source *session, through TID, each time.Duration, n *int, lost *verify.BlobList) error {
	if err := r.sources.resume(ctx, source, r.last); err != nil {
		return &iterationError{source, err}
	}
	appends := deadline.NewSeries(ctx, copyPolicy(each))
	defer appends.Stop()
	var bytes int64
	reading := startScan()
	for txn, err := range r.intactLog(ctx, source, r.last+1, through) {
		if err != nil {
			return &iterationError{source, err}
		}
		reading.observe()
		if err := r.copyOne(ctx, writer, source, txn, appends, &bytes, lost); err != nil {
			return err
		}
		*n++
		if *n%chunkTransactions != 0 && bytes <= chunkBytes {
			continue
		}
		if err := r.stillNeeded(); err != nil {
			return err
		}
		writer.Serial = r.sources.serveClients(r.m.view.Load()) && runtime.GOMAXPROCS(0) <= copyProcessors
		if !reading.shouldContinue() && r.sources.shouldRotate(r.m.view.Load()) {
			break
		}
		bytes = 0
	}
	return nil
}

// copyOne copies txn with its own deadline, so that a hung target ends the recovery. It may
// still be in flight on return, and its failure is then reported for a later transaction.
func (r *recovery) copyOne(ctx context.Context, writer *logcopy.Writer, source *session, txn *Transaction, appends deadline.Series, bytes *int64, lost *verify.BlobList) error {
	var size int64
	var sourceErr error
	counted, noteLost := *txn, func(id compare.BlobID) { lost.Append(id) }
	counted.Records = func(yield func(Record, error) bool) {
		for rec, err := range txn.Records {
			if err != nil {
				sourceErr = &iterationError{source, err}
			}
			size += int64(len(rec.Data))
			if !yield(source.blobToReplicate(ctx, rec, noteLost), err) {
				return
			}
		}
	}
	err := appends.Do(func(ctx context.Context) error {
		_, err := writer.Append(ctx, &counted, r.last)
		return err
	})
	if err != nil {
		return cmp.Or(sourceErr, err) // a source that hangs also uses up the target's deadline
	}
	r.last = txn.TID
	if txn.Size > 0 {
		size = txn.Size
	}
	*bytes += size
	r.progress(false, func(p *RecoveryProgress) {
		p.TID = txn.TID
		p.Transactions++
		p.Bytes += size
		if p.TransactionsToDo > 0 {
			p.TransactionsToDo--
			if p.BytesToDo > 0 { // otherwise it is unknown
				p.BytesToDo = max(p.BytesToDo-size, 0)
			}
		}
	})
	return nil
}

// A recovery may rotate among several sources, but only among those that were packed alike.
// Otherwise it could mix histories: a record from a backend that still has it, followed by the log
// of one that has removed both the record and the object's later deletion, would resurrect the
// object. Packs exclude recoveries, so a source's pack state cannot change.

// errSourcesPackedDifferently means that no remaining source was packed like the ones read so far.
// The target must be compared again with a new source.
var errSourcesPackedDifferently = errors.New("the remaining backends were packed differently from the previous resync source")

// packState is what the sources of one recovery must have in common.
type packState struct {
	even    bool // the mirror's last pack succeeded on it
	horizon TID  // its last packed transaction
}

// sources tracks the backends that a recovery may read from. It is not safe for concurrent use.
type sources struct {
	known   map[*session]packState
	failed  map[*session]bool // excluded from further reads
	avoided map[*session]bool // those of failed for which the recovery has started over
	chosen  *packState        // nil until the first source is chosen
	// takesUnverified means that no source with verified blobs was left when the first was chosen.
	takesUnverified bool
	turn            int
	latest          *session  // the source of the previous chunk
	loads           int64     // of all in-sync backends, at the latest serveClients
	loaded          time.Time // when that number last changed
	damage          sourceDamage
}

// resume prepares s for a chunk that follows the transaction last.
func (f *sources) resume(ctx context.Context, s *session, last TID) error {
	if s != f.latest {
		if err := locate(ctx, s.storage, last); err != nil {
			return err
		}
	}
	f.latest = s
	return nil
}

// findSources determines the pack state of the in-sync backends that are not known yet, with read
// deadlines. A backend that fails is not a source. The caller must not hold the commit slot.
func (r *recovery) findSources(ctx context.Context) error {
	var last error
	for _, s := range r.m.view.Load().sessions {
		if _, known := r.sources.known[s]; known || r.sources.failed[s] {
			continue
		}
		horizon, err := r.horizonOf(ctx, s)
		if err != nil {
			if ctx.Err() != nil {
				return ctx.Err()
			}
			r.probeSource(ctx, s, err)
			last = &BackendError{Backend: s.b.cfg.Name, Op: "iterate", Err: err}
			continue // retried in the next round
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

// serveClients reports whether the in-sync backends have served loads recently.
func (f *sources) serveClients(v *view) bool {
	if loads := v.loads(); loads != f.loads {
		f.loads, f.loaded = loads, time.Now()
	}
	return time.Since(f.loaded) < clientsIdleAfter
}

// loads returns the number of loads that the backends of v have served.
func (v *view) loads() (n int64) {
	for _, s := range v.sessions {
		n += s.b.loads.Load()
	}
	return n
}

// shouldRotate reports whether to leave the current source at the end of a chunk.
func (f *sources) shouldRotate(v *view) bool {
	n := 0
	for _, s := range v.sessions {
		if f.usable(s) && *f.chosen == f.known[s] {
			if n++; s == f.latest && s.b.cfg.Near {
				return false
			}
		}
	}
	return n != 1 // with none, the current source has left, and source decides what follows
}

// seekAmortization is how many times longer a scan runs than its initial seek took. A Python server
// scans its file to start in the middle, and blocks its clients meanwhile. Seeking for every chunk
// would make the copy quadratic.
const seekAmortization = 10

// scan times one continuous iteration over a log.
type scan struct{ from, first time.Time }

// startScan must be called before the iteration starts.
func startScan() scan { return scan{from: time.Now()} }

// shouldContinue reports, at the end of a chunk, whether the seek has yet to be amortized.
func (s *scan) shouldContinue() bool {
	return time.Since(s.first) < seekAmortization*s.first.Sub(s.from)
}

// observe must be called for each transaction.
func (s *scan) observe() {
	if s.first.IsZero() {
		s.first = time.Now()
	}
}

// source returns the next session to read from, rotating among those that were packed alike. The
// first call prefers one that is not marked unpacked. It returns errSourcesPackedDifferently if no
// matching source is left.
func (r *recovery) source() (*session, error) {
	from := &r.sources
	all := r.m.view.Load().sessions
	if len(all) == 0 {
		return nil, &UnavailableError{Need: 1}
	}
	if from.chosen == nil {
		from.takesUnverified = !slices.ContainsFunc(r.m.withoutUnverified(all), from.usable)
	}
	others := all
	if all = r.eligibleSources(); !slices.ContainsFunc(all, from.usable) && slices.ContainsFunc(others, from.usable) {
		return nil, errSourcesUnverified
	}
	from.turn++
	var other *session
	unknown := false // a backend has joined since findSources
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

// probeSource calls source after err, which may be its fault, so that a broken source is
// degraded and reopened. Without reads or commits, nothing else might notice, and every attempt
// would fail in the same way. The caller must not hold the commit slot.
func (r *recovery) probeSource(ctx context.Context, source *session, err error) {
	switch {
	case ctx.Err() != nil:
	case isTimeout(err) && source.replica.Caused(err) && len(r.m.view.Load().sessions) > 1: // a probe would cost another timeout
		r.sources.exclude(source)
	default:
		_, _ = onWorker(ctx, r.m, "read", source, source.storage.LastTID)
	}
}

// avoidFailedSource excludes the source whose failure err is, and reports whether the recovery can start over
// with another.
func (r *recovery) avoidFailedSource(ctx context.Context, err error) bool {
	if !guard.IsFailure(ctx, err) || r.target.dead.Load() || errtype.Is[*deadline.AbandonedError](err) {
		return false
	}
	for s := range r.sources.known {
		if r.sources.avoided[s] || !s.replica.Caused(err) && !compare.Blames(err, s.Name()) {
			continue
		}
		r.sources.exclude(s)
		if r.sources.avoided == nil {
			r.sources.avoided = make(map[*session]bool)
		}
		r.sources.avoided[s] = true
		return slices.ContainsFunc(r.m.view.Load().sessions, r.sources.usable)
	}
	return false
}

// exclude stops the use of s as a source.
func (f *sources) exclude(s *session) {
	if f.failed == nil {
		f.failed = make(map[*session]bool)
	}
	f.failed[s] = true
}
