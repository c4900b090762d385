package raidstorage

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"reflect"
	"runtime"
	"slices"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/call/limits"
	"github.com/zeoraid/raidstorage/internal/mirror/guard"
	"github.com/zeoraid/raidstorage/internal/mirror/roster"
	"github.com/zeoraid/raidstorage/internal/mirror/verify"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/replica/logcopy"
	"github.com/zeoraid/raidstorage/internal/replica/native"
)

// copier is the phase of a recovery that appends the missing transactions to the target: first as bytes, where that
// is possible, and then by records. All attempts share one copier, because its writer may have deferred an fsync.
type copier struct {
	*recovery
	from   *compare.Fork               // where the latest attempt began; nil until the target has passed a comparison
	last   TID                         // the end of the target's log
	writer guard.Held[*logcopy.Writer] // none until the first copy by records

	unconfirmed  *unconfirmedCopy // nil unless bytes without sums were copied
	joinTimedOut bool             // an attempt to join took too long
	lastEvent    time.Time        // when the latest progress event was emitted
	clients      clientActivity
}

func (c *copier) startAt(fork compare.Fork) { c.from, c.last = &fork, fork.Last }

// chunkTransactions and chunkBytes limit how much of the log is read from one source before rotating to the next.
const (
	chunkTransactions = 256
	chunkBytes        = 8 << 20
)

// copyProcessors is the number of processors that a copy to a local file occupies. If the process has no more
// than these, the copy uses only one processor as long as clients have loaded objects within clientsIdleAfter.
const (
	copyProcessors   = 2
	clientsIdleAfter = time.Second
)

// resyncStalled is the hint for an abandoned copy.
const resyncStalled = "the resync makes no progress"

// unknownBacklog is passed to the throttle if the number of transactions left to copy is unknown.
const unknownBacklog = -1

// catchUp copies the log up to its current end, and returns the number of transactions.
func (c *copier) catchUp(ctx context.Context) (int, error) {
	if err := c.sources.Discover(ctx); err != nil {
		return 0, err
	}
	committed := c.m.committed.Load()
	through := c.m.view.Load().last
	backlog := c.count(ctx, through)
	if c.joinTimedOut {
		backlog = unknownBacklog // even the last few transactions took too long, so throttle commits however small the backlog is
	}
	c.m.throttle.Copies(c.b.cfg.Name, backlog, committed)
	if err := c.recordIntent(ctx, through); err != nil {
		return 0, err
	}
	return c.copyDetached(ctx, through)
}

// measureTimeout limits the time spent on measuring the remaining work.
const measureTimeout = time.Second

// count measures how much is left to copy, and publishes that as progress. It returns the number of
// transactions, or -1 if counting took too long.
func (c *copier) count(ctx context.Context, through TID) (transactions int64) {
	source, err := c.sources.Next()
	if err != nil {
		return -1
	}
	size, complete := source.measure(ctx, c.last+1, through)
	transactions, bytes := size.transactions, size.bytes
	if !complete {
		transactions, bytes = -1, -1
	} else if size.unsized {
		bytes = -1
	}
	c.progress(true, func(p *RecoveryProgress) {
		p.Phase, p.Target = PhaseCopy, through
		p.TransactionsToDo, p.BytesToDo = transactions, bytes
	})
	return transactions
}

// logSize is the size of a part of a log.
type logSize struct {
	transactions, bytes int64
	unsized             bool // bytes is too low, because a ZEO server reports no sizes
}

// measure returns the size of a part of the log, as far as it can be read within measureTimeout.
func (s *session) measure(ctx context.Context, from, through TID) (size logSize, complete bool) {
	ctx, cancel := context.WithTimeout(ctx, measureTimeout)
	defer cancel()
	for txn, err := range s.storage.Iterate(loadhint.HeadersOnly(ctx), from, through) {
		if err != nil || ctx.Err() != nil {
			return size, false
		}
		size.transactions++
		size.bytes += txn.Size
		size.unsized = size.unsized || txn.Size <= 0
	}
	return size, true
}

// recordIntent is like recordIntentLocked, but acquires the commit slot if there is anything to record.
func (c *copier) recordIntent(ctx context.Context, through TID) error {
	mustRaiseEnd, mustMarkBlobs := c.unrecordedIntent(through)
	if !mustRaiseEnd && !mustMarkBlobs && !c.targetHasShrunk(c.last) {
		return nil
	}
	if err := c.m.checkStoreWritable(ctx); err != nil {
		return err
	}
	if err := c.m.pipeline.lockResolved(ctx); err != nil {
		return err
	}
	defer c.m.pipeline.unlock()
	return c.recordIntentLocked(ctx, through)
}

// recordIntentLocked records in advance that the target receives the log up to through, and blobs in its
// current blob directory. If the copy is interrupted and the sources are packed, the copied transactions
// are then not mistaken for those of another writer (rule V11). Nor is the partly filled blob directory
// mistaken for a complete directory (rule S12). The caller holds the commit slot.
func (c *copier) recordIntentLocked(ctx context.Context, through TID) error {
	mustRaiseEnd, mustMarkBlobs := c.unrecordedIntent(through)
	if !mustRaiseEnd && !mustMarkBlobs && !c.targetHasShrunk(c.last) {
		return nil
	}
	name := c.b.cfg.Name
	return c.m.ledger.update(ctx, "copying missing data to "+name, func(next *membership) {
		e := next.Backends.Edit(name)
		if c.targetHasShrunk(c.last) {
			e.Reached = 0
		}
		if mustRaiseEnd {
			e.RaiseLeft(through)
		}
		if mustMarkBlobs {
			e.BlobPlace = roster.PartialBlobs
		}
	})
}

// unrecordedIntent reports what must still be written to the membership record before a copy up to through: a higher bound
// for the end of the target's log, and that its blobs are partial.
func (c *copier) unrecordedIntent(through TID) (mustRaiseEnd, mustMarkBlobs bool) {
	e := c.entry()
	hasMoved := e.BlobPlace != "" && e.BlobPlace != roster.PartialBlobs && e.LacksBlobs(c.b.snapshot().blobs)
	isUnknownHost := e.BlobPlace == "" && !c.isSuccessor() && c.target.remote != nil && c.target.blobs.ID != ""
	isUnfilled := c.from.Empty || c.target.blobs.Missed
	mustRaiseEnd = e.HasLeft && max(e.Left, c.last) < through
	mustMarkBlobs = hasMoved || (isUnknownHost && isUnfilled)
	return mustRaiseEnd, mustMarkBlobs
}

// targetHasShrunk reports whether the membership record shows that the target, which ends at last, once had a longer log.
// Entry.Reached must then be erased before copying, or an interrupted recovery would look like a restored backup.
func (r *recovery) targetHasShrunk(last TID) bool { return last < r.entry().Reached }

// copyDetached is copyThrough for a caller that does not hold the commit slot. A write to a disk that
// hangs ignores its deadline, so the copy is abandoned if it stops making progress. Otherwise the
// recovery would throttle commits, and exclude packs and reloads, for as long as the disk hangs.
func (c *copier) copyDetached(ctx context.Context, through TID) (int, error) {
	t := c.m.tunables().Timeouts
	timeout := t.Vote + t.Read // the deadlines of the single steps come first
	return guard.Detach(ctx, c.target.replica, timeout, resyncStalled, func(ctx context.Context, target guard.Direct) (int, error) {
		return c.copyThrough(ctx, target, through, t.Vote)
	})
}

// copyThrough copies the transactions after c.last up to through, and returns their number. If a
// source fails, another takes over. A Flusher may defer its fsyncs during the copy, but on success
// everything is durable, because the record must not list a target that could lose it (rule V4).
func (c *copier) copyThrough(ctx context.Context, target guard.Direct, through TID, txnTimeout time.Duration) (n int, err error) {
	if err := c.restoreBlobs(ctx, c.from); err != nil {
		return n, err
	}
	writer := c.writer.In(target)
	if writer == nil {
		writer = logcopy.NewBatchWriter(target.Storage())
		c.writer = guard.Hold(writer)
		// Give the throttle credit only when the target has applied the data. If data in the network's buffers
		// admitted commits, a slow target would never catch up.
		writer.Applied = func(weight int64) { c.m.throttle.Copied(c.b.cfg.Name, weight) }
	}
	lost := new(verify.BlobList)
	defer func() {
		c.m.ledger.addLost(lost)
		c.b.raiseLastTID(c.last) // so that a later comparison knows that these transactions came from the mirror
		if err != nil && (writer.Streams() || writer.Batches()) {
			_ = deadline.Do(ctx, copyPolicy(txnTimeout), writer.Wait) // the end of the target's log may be examined next
		}
	}()
	for c.last < through {
		source, err := c.sources.Next()
		if err != nil {
			return n, err
		}
		copiedBefore := n
		err = c.copyChunk(ctx, writer, source, through, txnTimeout, &n, lost)
		sourceErr, isSourceErr := errors.AsType[*iterationError](err)
		switch {
		case isSourceErr && ctx.Err() == nil:
			v := c.m.view.Load()
			if err := c.m.sourceFailed(ctx, &v, sourceErr); err != nil {
				return n, err
			}
			c.sources.Exclude(source)
		case err != nil:
			return n, err
		case n == copiedBefore:
			return n, fmt.Errorf("the log of %s ends before %v", source.b.cfg.Name, through)
		}
	}
	if err := deadline.Do(ctx, copyPolicy(txnTimeout), writer.Wait); err != nil {
		return n, err
	}
	return n, deadline.Do(ctx, deadline.Policy{Timeout: txnTimeout}, writer.Flush)
}

// copyPolicy returns the policy for copying one transaction, whose size is not known in advance.
func copyPolicy(timeout time.Duration) deadline.Policy {
	return deadline.Policy{Timeout: timeout, SinceProgress: true, Hint: "vote-timeout, without progress"}
}

// copyChunk copies up to a chunk from one source, and adds the number of transactions to copied.
func (c *copier) copyChunk(
	ctx context.Context, writer *logcopy.Writer, source *session, through TID,
	txnTimeout time.Duration, copied *int, lost *verify.BlobList,
) error {
	appends := deadline.NewSeries(ctx, copyPolicy(txnTimeout))
	defer appends.Stop()
	var bytes int64
	for txn, err := range c.sources.Log(ctx, source, c.last, through) {
		if err != nil {
			return &iterationError{source, err}
		}
		if err := c.copyOne(ctx, writer, source, txn, appends, &bytes, lost); err != nil {
			return err
		}
		*copied++
		if *copied%chunkTransactions != 0 && bytes <= chunkBytes {
			continue
		}
		if err := c.stillNeeded(); err != nil {
			return err
		}
		writer.Serial = c.clients.isRecent(c.m.view.Load()) && runtime.GOMAXPROCS(0) <= copyProcessors
		if c.sources.HasAmortizedSeek() && c.sources.ShouldRotate() {
			break
		}
		bytes = 0
	}
	return nil
}

// copyOne copies txn with its own deadline, so that a hung target ends the recovery. txn may
// still be in flight on return, and its failure is then reported for a later transaction.
func (c *copier) copyOne(
	ctx context.Context, writer *logcopy.Writer, source *session, txn *Transaction,
	appends deadline.Series, bytes *int64, lost *verify.BlobList,
) error {
	var size int64
	var sourceErr error
	noteLost := func(id compare.BlobID) { lost.Append(id) }
	counted := *txn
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
		_, err := writer.Append(ctx, &counted, c.last)
		return err
	})
	if err != nil {
		return cmp.Or(sourceErr, err) // a source that hangs also uses up the target's deadline
	}
	c.last = txn.TID
	if txn.Size > 0 {
		size = txn.Size
	}
	*bytes += size
	c.progress(false, func(p *RecoveryProgress) {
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

// clientActivity tracks the loads of the in-sync backends.
type clientActivity struct {
	loads   int64     // the number of loads at the latest call of isRecent
	changed time.Time // when isRecent last saw that number change
}

// isRecent reports whether the backends of v have served loads within clientsIdleAfter.
func (a *clientActivity) isRecent(v *view) bool {
	if loads := v.loads(); loads != a.loads {
		a.loads, a.changed = loads, time.Now()
	}
	return time.Since(a.changed) < clientsIdleAfter
}

// loads returns the number of loads that the backends of v have served.
func (v *view) loads() (n int64) {
	for _, s := range v.sessions {
		n += s.b.loads.Load()
	}
	return n
}

// copyBytes copies as much of the log as possible as bytes (rule V17). The copy by records continues from
// wherever the byte copy stops, and handles the cause, such as a damaged transaction.
func (c *copier) copyBytes(ctx context.Context) error {
	through := c.m.view.Load().last
	if !c.target.replica.CopiesBytes() || c.last >= through {
		return nil
	}
	for _, source := range c.byteSources() {
		if c.last >= through || !c.isFarBehind(ctx, source) {
			continue
		}
		prefix, err := c.target.storage.Prefix(ctx)
		if err != nil {
			return err
		}
		if prefix.End == 0 || prefix.Last != c.last { // no byte copy can continue the target's log
			return nil
		}
		if err := c.recordIntent(ctx, through); err != nil {
			return err
		}
		job := &byteCopy{copier: c, source: source, after: prefix, through: through}
		confirmer := c.m.confirmerOf(ctx, source)
		if confirmer != nil { // mark before copying, because an interrupted copy keeps what it has written
			if err := c.markTarget(ctx); err != nil {
				return err
			}
		}
		if err := job.run(ctx); err != nil {
			return err
		}
		hasCopied := c.last > prefix.Last
		if confirmer != nil && hasCopied {
			if err := c.noteUnconfirmed(ctx, confirmer, c.last >= through); err != nil {
				return err
			}
		}
	}
	return nil
}

// byteSources returns the sources that may supply bytes, the near ones first. Their files may differ, so the
// target's file may be a prefix of only one of them.
func (c *copier) byteSources() []*session {
	var near, far []*session
	for _, s := range c.sources.All() {
		switch {
		case !s.replica.CopiesBytes():
		case s.b.cfg.Near:
			near = append(near, s)
		default:
			far = append(far, s)
		}
	}
	return append(near, far...)
}

// isFarBehind reports whether the target lacks enough of the file of source to justify the fsyncs and round trips
// that start a byte copy.
func (c *copier) isFarBehind(ctx context.Context, source *session) bool {
	_, targetSize, err := c.target.storage.Size(ctx)
	if err != nil {
		return false
	}
	_, sourceSize, err := source.storage.Size(ctx)
	return err == nil && sourceSize-targetSize >= limits.MinByteCopy
}

// byteCopy is the copy from one source.
type byteCopy struct {
	*copier
	source  *session
	after   native.Prefix
	through TID
	readErr error
}

func (c *byteCopy) run(ctx context.Context) error {
	m, name := c.m, c.b.cfg.Name
	timeouts := m.tunables().Timeouts
	appendBytes := func(ctx context.Context, target guard.Direct) (TID, error) {
		pieces := func(yield func(native.Piece) bool) { c.readErr = c.read(ctx, yield) }
		return native.Of(target.Storage()).Bytes.AppendBytes(ctx, pieces)
	}
	last, err := guard.Detach(ctx, c.target.replica, timeouts.Vote+timeouts.Read, resyncStalled, appendBytes)
	if err != nil {
		return err
	}
	if last > c.last {
		m.cfg.Logger.Info("copied the log as bytes", "backend", name, "source", c.source.Name(), "after", c.last, "tid", last)
		c.last = last
		c.b.raiseLastTID(last) // so that a later comparison knows that these transactions came from the mirror
	}
	if err := cmp.Or(ctx.Err(), c.stillNeeded()); err != nil {
		return err
	}
	if c.readErr == nil {
		return nil
	}
	m.cfg.Logger.Warn("byte copy cannot read its source", "backend", name, "source", c.source.Name(), "err", c.readErr)
	if !isTimeout(c.readErr) { // the copy by records may get past it
		return nil
	}
	v := m.view.Load()
	c.sources.Exclude(c.source)
	return m.sourceFailed(ctx, &v, &iterationError{c.source, c.readErr})
}

// read yields the pieces of the source, with blobs from any backend (rule V9), and reports the progress.
func (c *byteCopy) read(ctx context.Context, yield func(native.Piece) bool) error {
	lost := new(verify.BlobList)
	defer c.m.ledger.addLost(lost)
	noteLost := func(id compare.BlobID) { lost.Append(id) }
	takesBlobs := c.target.replica.Supports(reflect.TypeFor[BlobLoader]())
	// Start throttling only at the first piece, because the source may first have to read the prefix that the target has.
	startThrottling := sync.OnceFunc(func() { c.m.throttle.Copies(c.b.cfg.Name, unknownBacklog, 0) })
	for p, err := range c.source.storage.ReadBytes(ctx, c.after, c.through) {
		if err != nil {
			return err
		}
		startThrottling()
		if p.Record != nil {
			rec := c.source.blobToReplicate(ctx, *p.Record, noteLost)
			if rec.OpenBlob == nil {
				continue
			}
			if !takesBlobs {
				break
			}
			if !yield(native.Piece{Record: c.credited(rec)}) {
				break
			}
			continue
		}
		mayContinue := c.stillNeeded() == nil && slices.Contains(c.m.view.Load().sessions, c.source)
		if !mayContinue {
			break
		}
		if !yield(p) {
			break
		}
		c.credit(len(p.Data))
		isFirstPiece := p.Pos == c.after.End
		c.progress(isFirstPiece, func(to *RecoveryProgress) {
			to.Phase = PhaseCopy
			to.TID = max(to.TID, p.Last)
			to.Target = c.through
			to.Transactions += int64(p.Transactions)
			to.TransactionsToDo = -1
			to.Bytes += int64(len(p.Data))
			to.BytesToDo = p.Left
		})
	}
	return nil
}

// credit admits commits for n copied bytes (rule V5).
func (c *byteCopy) credit(n int) { c.m.throttle.Copied(c.b.cfg.Name, int64(n)) }

// credited returns rec with a blob whose reads earn credit.
func (c *byteCopy) credited(rec Record) *Record {
	return &Record{OID: rec.OID, TID: rec.TID, OpenBlob: func(ctx context.Context) (io.ReadCloser, error) {
		blob, err := rec.OpenBlob(ctx)
		if err != nil {
			return nil, err
		}
		return creditedBlob{blob, c}, nil
	}}
}

type creditedBlob struct {
	io.ReadCloser
	copy *byteCopy
}

func (b creditedBlob) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	b.copy.credit(n)
	return n, err
}
