package zeoclient

import (
	"context"
	"fmt"
	"strings"

	"github.com/zeoraid/raidstorage/internal/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// A file storage of ZODB's that was killed between a vote and the finish cuts the
// transaction off when it is opened again, but tells its tid as the last one (its
// read_index takes the tid before it looks at the status). Its log ends before. A mirror
// that believed it could not give such a member what it lacks: that begins with this
// very tid. So a new connection looks whether the log has the tid, and says what is true
// until the server tells of a transaction.

// firstSpan is how far before a phantom the true end is sought first; spanGrowth is by
// how much more each time.
const (
	firstSpan  = storage.TID(1<<32) / 60 // a second
	spanGrowth = 8
)

// checkLastTID finds out whether the server's last tid is in its log.
func (s *Storage) checkLastTID(ctx context.Context, c *conn) error {
	last := c.reportedLast
	if last == 0 || !c.info.iterate {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, s.opts.DialTimeout)
	defer cancel()
	end, err := c.findLogEnd(ctx, last)
	if isTornTail(err) && !c.readOnly {
		s.opts.Logger.Warn("ZEO server's log ends in a partial transaction left by a full disk", "server", c.server, "err", err)
		if err := c.repairTail(ctx); err != nil {
			return err
		}
		end, err = c.findLogEnd(ctx, last)
	}
	if err == nil && end >= last {
		err = s.checkSameDatabase(ctx, c)
	}
	if err != nil || end >= last {
		return c.mapError(zeowire.IteratorNext, err)
	}
	s.opts.Logger.Warn("ZEO server reports a last transaction that is missing from its log", "server", c.server, "tid", last, "end", end)
	s.mu.Lock()
	before := c.priorLast
	if s.seen == last {
		s.seen = max(end, before)
	}
	s.mu.Unlock()
	if end < before {
		return &BehindError{Server: c.server, Last: end, Seen: before}
	}
	c.logEnd.Store(uint64(end))
	c.phantom.Store(uint64(last))
	s.phantom.Store(uint64(last))
	return nil
}

// checkSameDatabase refuses a server that was started on another database, if somebody looks after the storage,
// who opens it anew then. Others keep their connection: a pack may have dropped the transaction.
func (s *Storage) checkSameDatabase(ctx context.Context, c *conn) error {
	if !s.checked.Load() || c.priorLast == 0 || c.priorLast == c.reportedLast {
		return nil
	}
	found, err := c.lastFrom(ctx, c.priorLast, zeowire.TID(c.priorLast))
	if err != nil || found == c.priorLast {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.seen == c.reportedLast {
		s.seen = c.priorLast
	}
	return &DisconnectedError{Server: c.server, Err: fmt.Errorf("the server now has a different database, which lacks transaction %v", c.priorLast)}
}

// findLogEnd returns the tid of the last transaction in the log of a server that says that
// it is last.
func (c *conn) findLogEnd(ctx context.Context, last storage.TID) (storage.TID, error) {
	for span := storage.TID(0); ; span = max(firstSpan, span*spanGrowth) {
		span = min(span, last-1, storage.MaxTID/spanGrowth)
		end, err := c.lastFrom(ctx, last-span, zeowire.None())
		if err != nil || end != 0 || span == last-1 {
			return end, err
		}
	}
}

// lastFrom returns the last tid in the log from a tid on, through another one or None, 0 if there is none.
func (c *conn) lastFrom(ctx context.Context, from storage.TID, through zeowire.Value) (end storage.TID, err error) {
	id, err := request(ctx, c, zeowire.IteratorStart, decodeIteratorID, zeowire.TID(from), through)
	for err == nil {
		var h txnHeader
		if h, err = request(ctx, c, zeowire.IteratorNext, decodeTxnHeader, zeowire.Int(id)); err != nil || h == nil {
			break
		}
		end = h.TID
	}
	return end, err
}

// correctLast is what a last tid of the server means.
func (c *conn) correctLast(last storage.TID) storage.TID {
	if last != 0 && uint64(last) == c.phantom.Load() {
		return storage.TID(c.logEnd.Load())
	}
	return last
}

// A file storage of ZODB's whose disk is full when a transaction votes leaves a part of it
// behind its last one (what it would cut off is still in the buffer that cannot be
// written). From then on it cannot begin to iterate but at the first transaction, until
// another one votes, which writes over the rest. A mirror could not bring such a member
// back: to be opened it must tell the end of its log, and nobody votes there before it is
// back. So an empty transaction votes, and aborts.

// isTornTail tells whether the server cannot iterate for that reason: in a large file it
// says so, in a small one it stumbles over a slip of the pen.
func isTornTail(err error) bool {
	exc, ok := asException(err, "builtins.ValueError", "builtins.AttributeError")
	if !ok {
		return false
	}
	state := exc.State().String()
	return strings.Contains(state, "Can't find last transaction") || strings.Contains(state, "_scan_foreward")
}

// repairTail has the server write over what a transaction left that found the disk full. It
// waits for the server's commit lock until ctx ends. If the disk is still full the vote
// fails, too.
func (c *conn) repairTail(ctx context.Context) error {
	id := c.ids.Add(1)
	voted := c.newCall(zeowire.Vote, nil)
	voted.mayQueue = true
	err := c.send(ctx, func(w *zeowire.Writer) error {
		if err := emptyBegin(id)(w); err != nil {
			return err
		}
		return voted.encode(w, zeowire.Int(id))
	}, voted)
	if err == nil {
		err = c.wait(ctx, voted)
	}
	// If ctx has ended the caller closes the connection, which aborts.
	if _, abortErr := request(ctx, c, zeowire.TPCAbort, ignoreReply, zeowire.Int(id)); err == nil {
		err = abortErr
	}
	return c.mapError(zeowire.Vote, err)
}
