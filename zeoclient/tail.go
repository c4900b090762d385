package zeoclient

import (
	"context"
	"strings"

	"github.com/zeoraid/raidstorage/internal/zeowire"
)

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
