package zeoclient

import (
	"context"
	"fmt"
	"strings"

	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// If Python's FileStorage is killed between a vote and its finish, it truncates that transaction
// when it is reopened, but still reports its tid as the last one, because read_index takes the tid
// before it checks the status. A mirror that believed this phantom tid could not recover the
// backend, whose missing transactions begin with that very tid. A new connection therefore checks
// that the last tid is in the log. If it is not, the client reports the real end of the log until
// the server announces a transaction.

// The search for the end of the log starts firstSpan before a phantom tid, and widens by a factor
// of spanGrowth.
const (
	firstSpan  = storage.TID(1<<32) / 60 // one second
	spanGrowth = 8
)

// checkLastTID checks that the server's last tid is in its log.
func (s *Storage) checkLastTID(ctx context.Context, c *conn) error {
	last := c.reportedLast
	if last == 0 || !c.info.iterate || c.tap != nil {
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

// checkSameDatabase rejects a server that has restarted on another database, but only if the owner
// of the storage calls Check and will reopen it. Other users keep the connection, because a pack
// may have removed the transaction that is missing.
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

// findLogEnd returns the last tid in the log of a server that reports last.
func (c *conn) findLogEnd(ctx context.Context, last storage.TID) (storage.TID, error) {
	for span := storage.TID(0); ; span = max(firstSpan, span*spanGrowth) {
		span = min(span, last-1, storage.MaxTID/spanGrowth)
		end, err := c.lastFrom(ctx, last-span, zeowire.None())
		if err != nil || end != 0 || span == last-1 {
			return end, err
		}
	}
}

// lastFrom returns the last tid in the log between from and through, which may be None. It returns
// 0 if there is none.
func (c *conn) lastFrom(ctx context.Context, from storage.TID, through zeowire.Value) (end storage.TID, err error) {
	id, err := request(ctx, c, zeowire.IteratorStart, decodeIteratorID, zeowire.TID(from), through)
	for err == nil {
		var h txnHeader
		if h, err = request(ctx, c, zeowire.IteratorNext, c.decodeTxnHeader, zeowire.Int(id)); err != nil || h == nil {
			break
		}
		end = h.TID
	}
	return end, err
}

// correctLast replaces a phantom tid with the real end of the log.
func (c *conn) correctLast(last storage.TID) storage.TID {
	if last != 0 && uint64(last) == c.phantom.Load() {
		return storage.TID(c.logEnd.Load())
	}
	return last
}

// If the disk is full during a vote, Python's FileStorage leaves a partial transaction at the end
// of its file, because its truncation fails on the unwritten buffer. It can then iterate only from
// the first transaction, until another vote overwrites the tail. A mirror could never recover such
// a backend: opening it requires the end of its log, and it gets no vote before it is open. The
// client therefore votes and aborts an empty transaction.

// isTornTail reports whether err is such an iteration failure. With a large file the server reports
// it properly; with a small one it trips over a misspelled method name.
func isTornTail(err error) bool {
	exc, ok := asException(err, "builtins.ValueError", "builtins.AttributeError")
	if !ok {
		return false
	}
	state := exc.State().String()
	return strings.Contains(state, "Can't find last transaction") || strings.Contains(state, "_scan_foreward")
}

// repairTail makes the server overwrite a torn tail. It waits for the server's commit lock until
// ctx is done. It fails if the disk is still full.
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
	// If ctx is done, the caller closes the connection, which also aborts.
	if _, abortErr := request(ctx, c, zeowire.TPCAbort, ignoreReply, zeowire.Int(id)); err == nil {
		err = abortErr
	}
	return c.mapError(zeowire.Vote, err)
}
