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

// refuse has the vote fail with err. What the transaction holds is given back now. It is for
// the reader, while the transaction is staging or resolving.
func (t *txn) refuse(err error) {
	if t.refusal != nil {
		return
	}
	t.refusal = err
	t.log.close()
	t.c.logger().Warn("transaction rejected", "storage", t.c.store.name, "err", err)
}

// refuseCall answers a call of t that failed: t is refused, and a call that wants an answer
// gets the error, too.
func (t *txn) refuseCall(k call, err error) error {
	t.refuse(err)
	if k.async {
		return nil
	}
	return err
}

// voteRefused ends a transaction that was refused, and says why; the log has it already. It is
// for the reader.
func (t *txn) voteRefused(k call) error {
	t.c.store.stats.aborts.Add(1)
	t.c.txn = nil
	t.release()
	t.settle()
	if k.async {
		return t.refusal
	}
	k.send(k.exception(exceptionOf(t.refusal)), t.c.out.send)
	return nil
}

// refuseLong reads over a message that is too long. If a transaction is being written, it is
// its record.
func (c *conn) refuseLong(e *zeowire.FrameError) error {
	err := fmt.Errorf("message of %d bytes is too large: max-message-size allows %d", e.Length, e.Limit)
	t := c.current()
	if t == nil || !t.takes() {
		return errors.Join(errTooLong, err)
	}
	t.refuse(err)
	return c.r.frames.Skip(e)
}
