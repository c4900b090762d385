package raidstorage

import (
	"cmp"
	"context"
	"io"
	"reflect"
	"slices"
	"sync"

	"github.com/zeoraid/raidstorage/internal/mirror/compare"
	"github.com/zeoraid/raidstorage/internal/mirror/guard"
	"github.com/zeoraid/raidstorage/internal/mirror/limits"
	"github.com/zeoraid/raidstorage/internal/mirror/logcopy"
	"github.com/zeoraid/raidstorage/internal/mirror/verify"
)

// copyBytes copies as much of the log as possible as bytes (rule V17). The copy by records continues from
// wherever it ends, and handles whatever has ended it.
func (r *recovery) copyBytes(ctx context.Context) error {
	through := r.m.view.Load().last
	if !r.target.replica.CopiesBytes() || r.last >= through {
		return nil
	}
	for _, source := range r.byteSources() {
		if r.last >= through || !r.isFarBehind(ctx, source) {
			continue
		}
		prefix, err := r.target.storage.Prefix(ctx)
		if err != nil || prefix.End == 0 || prefix.Last != r.last {
			return err
		}
		if err := r.announce(ctx, through); err != nil {
			return err
		}
		c := &byteCopy{recovery: r, from: source, after: prefix, through: through}
		confirmer := r.m.confirmerOf(ctx, source)
		if confirmer != nil { // first, because an interrupted copy keeps what it has written
			if err := r.markTarget(ctx); err != nil {
				return err
			}
		}
		if err = c.run(ctx); err == nil && confirmer != nil && r.last > prefix.Last {
			err = r.noteUnconfirmed(ctx, confirmer, r.last >= through)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// byteSources returns the sources that may supply bytes, the near ones first. Their files may differ, and only
// one may continue that of the target.
func (r *recovery) byteSources() []*session {
	var near, far []*session
	for _, s := range r.eligibleSources() {
		switch {
		case !r.sources.usable(s) || r.sources.known[s] != *r.sources.chosen || !s.replica.CopiesBytes():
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
func (r *recovery) isFarBehind(ctx context.Context, source *session) bool {
	_, has, err := r.target.storage.Size(ctx)
	if err != nil {
		return false
	}
	_, needs, err := source.storage.Size(ctx)
	return err == nil && needs-has >= limits.MinByteCopy
}

// byteCopy is the copy from one source.
type byteCopy struct {
	*recovery
	from    *session
	after   logcopy.Prefix
	through TID
	readErr error
}

func (c *byteCopy) run(ctx context.Context) error {
	m, name, t := c.m, c.b.cfg.Name, c.m.tunables().Timeouts
	last, err := guard.Detach(ctx, c.target.replica, t.Vote+t.Read, resyncStalled, func(ctx context.Context, target guard.Direct) (TID, error) {
		return logcopy.ByteCopierOf(target.Storage()).AppendBytes(ctx, func(yield func(logcopy.Piece) bool) { c.readErr = c.read(ctx, yield) })
	})
	if err != nil {
		return err
	}
	if last > c.last {
		m.cfg.Logger.Info("copied the log as bytes", "backend", name, "source", c.from.Name(), "after", c.last, "tid", last)
		c.last = last
		c.b.raiseLastTID(last) // see knownLast
	}
	if err := cmp.Or(ctx.Err(), c.stillNeeded()); err != nil || c.readErr == nil {
		return err
	}
	m.cfg.Logger.Warn("byte copy cannot read its source", "backend", name, "source", c.from.Name(), "err", c.readErr)
	if !isTimeout(c.readErr) { // the copy by records may get past it
		return nil
	}
	v := m.view.Load()
	c.sources.exclude(c.from)
	return m.sourceFailed(ctx, &v, &iterationError{c.from, c.readErr})
}

// read yields the pieces of the source, with blobs from any backend (rule V9), and reports the progress.
func (c *byteCopy) read(ctx context.Context, yield func(logcopy.Piece) bool) error {
	lost := new(verify.BlobList)
	defer c.m.ledger.addLost(lost)
	noteLost := func(id compare.BlobID) { lost.Append(id) }
	takesBlobs := c.target.replica.Supports(reflect.TypeFor[BlobLoader]())
	// Not earlier, because the source may first have to read what the target has.
	throttle := sync.OnceFunc(func() { c.m.throttle.Copies(c.b.cfg.Name, -1, 0) })
	for p, err := range c.from.storage.ReadBytes(ctx, c.after, c.through) {
		if err != nil {
			return err
		}
		if throttle(); p.Record != nil {
			rec := c.from.blobToReplicate(ctx, *p.Record, noteLost)
			if rec.OpenBlob != nil && !(takesBlobs && yield(logcopy.Piece{Record: c.credited(rec)})) {
				break
			}
			continue
		}
		if c.stillNeeded() != nil || !slices.Contains(c.m.view.Load().sessions, c.from) || !yield(p) {
			break
		}
		c.credit(len(p.Data))
		c.progress(p.Pos == c.after.End, func(to *RecoveryProgress) {
			to.Phase, to.TID, to.Target = PhaseCopy, max(to.TID, p.Last), c.through
			to.Transactions, to.TransactionsToDo = to.Transactions+int64(p.Transactions), -1
			to.Bytes, to.BytesToDo = to.Bytes+int64(len(p.Data)), p.Left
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
