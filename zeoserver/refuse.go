package zeoserver

import (
	"errors"
	"fmt"

	"github.com/zeoraid/raidstorage/internal/zeowire"
)

// Most calls of a transaction want no answer, so none can tell a client what is wrong: with
// ZEO's server it loses its connection, and everybody who shares it. Here what cannot be kept
// refuses the transaction instead, and its vote says why. A client that does not keep to the
// protocol loses its connection.

// reject has the vote fail with err. What the transaction holds is given back now. It is for
// the reader, while the transaction is staging or resolving.
func (t *txn) reject(err error) {
	if t.rejection != nil {
		return
	}
	t.rejection = err
	t.log.close()
	t.c.logger().Warn("transaction rejected", "storage", t.c.store.name, "err", err)
}

// rejectCall answers a call of t that failed: t is refused, and a call that wants an answer
// gets the error, too.
func (t *txn) rejectCall(k call, err error) error {
	t.reject(err)
	if k.async {
		return nil
	}
	return err
}

// voteRejected ends a transaction that was refused, and says why; the log has it already. It is
// for the reader.
func (t *txn) voteRejected(k call) error {
	t.c.store.stats.aborts.Add(1)
	t.c.txn = nil
	t.release()
	t.settle()
	if k.async {
		return t.rejection
	}
	k.send(k.exception(exceptionOf(t.rejection)), t.c.out.send)
	return nil
}

// rejectOversized reads over a message that is too long. If a transaction is being written, it is
// its record.
func (c *conn) rejectOversized(e *zeowire.FrameError) error {
	err := fmt.Errorf("message of %d bytes is too large: max-message-size allows %d", e.Length, e.Limit)
	t := c.currentTxn()
	if t == nil || !t.acceptsOps() {
		return errors.Join(errTooLong, err)
	}
	t.reject(err)
	return c.r.frames.Skip(e)
}
