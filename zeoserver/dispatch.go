package zeoserver

import (
	"errors"
	"fmt"
	"math"
	"time"
	"unicode/utf8"

	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// call holds what is needed to reply to a call.
type call struct {
	c      *conn
	id     zeowire.ID
	async  bool
	method string
	// current is set for a legacy load, whose reply has no end tid. See translateLegacy.
	current bool
}

// exception returns the reply to a failed call.
func (k call) exception(e *zeowire.Exception) zeowire.Message {
	e = e.Printable(k.c.encoding)
	if k.c.legacy != "" {
		return zeowire.ValueReply(k.id, e.Raised())
	}
	return zeowire.ErrorReply(k.id, e)
}

// encodeRevision writes the reply to a load.
func (k call) encodeRevision(w *zeowire.Writer, rev *storage.Revision) error {
	if !k.current {
		return w.LoadReply(k.id, rev.Data, rev.Serial, rev.Next)
	}
	items := []zeowire.Value{zeowire.Bytes(rev.Data), zeowire.TID(rev.Serial)}
	if k.c.hasVersions() {
		items = append(items, zeowire.Text(""))
	}
	return w.Message(zeowire.ValueReply(k.id, zeowire.Tuple(items...)))
}

// reply queues a value as the reply. It never blocks.
func (k call) reply(v zeowire.Value) {
	if !k.async {
		k.send(zeowire.ValueReply(k.id, v), k.c.out.send)
	}
}

// replyNow is like reply, but also writes as much as it can without blocking. It is for calls that
// run in their own goroutine.
func (k call) replyNow(v zeowire.Value) {
	if k.async {
		return
	}
	k.send(zeowire.ValueReply(k.id, v), k.c.out.sendUnflushed)
	k.c.flushDirect()
}

// replyFromReader is like reply, but leaves the write to the reader, which flushes once its input
// buffer is empty. Waking the writer would cost more than the write.
func (k call) replyFromReader(v zeowire.Value) {
	if !k.async {
		k.send(zeowire.ValueReply(k.id, v), k.c.out.sendUnflushed)
		k.c.r.unsent = true
	}
}

// replyThrottled is like reply, for replies that may be large or numerous. It blocks while the
// client does not read.
func (k call) replyThrottled(v zeowire.Value) {
	if !k.async {
		k.send(zeowire.ValueReply(k.id, v), func(encode func(*zeowire.Writer) error) (bool, error) {
			defer k.c.out.wake()
			return k.c.out.queueWhenBelow(k.c.out.replyLimit(), encode)
		})
	}
}

// fail replies with an exception. An asynchronous call has no reply, so its failure closes the
// connection.
func (k call) fail(err error) {
	if k.c.mayHaveFailedOver(err) {
		k.c.ifStillLeader(err, time.Now(), func() { k.failNow(err) })
		return
	}
	k.failNow(err)
}

func (k call) failNow(err error) {
	if !isExpected(err) {
		k.c.logger().Error("call failed", "method", k.method, "storage", k.c.storageName(), "err", err)
	}
	if k.async {
		k.c.close(fmt.Errorf("%w: %s: %s", errAsync, k.method, clipped(err.Error())))
		return
	}
	// A closing connection cancels its calls before it closes the outbox. The client must see only the
	// disconnect, after which it retries.
	if k.c.ctx.Err() == nil {
		k.send(k.exception(exceptionOf(err)), k.c.out.send)
	}
}

// finish replies with v, or fails with err.
func (k call) finish(v zeowire.Value, err error) {
	if err != nil {
		k.fail(err)
		return
	}
	k.replyThrottled(v)
}

func (k call) send(m zeowire.Message, send func(func(*zeowire.Writer) error) (bool, error)) {
	_, err := send(func(w *zeowire.Writer) error { return w.Message(m) })
	if err == nil {
		return
	}
	// The client's encoding cannot represent the value, for example metadata with surrogates.
	k.c.logger().Error("cannot encode reply", "method", k.method, "err", err)
	m = k.exception(zeowire.ValueError("Couldn't pickle response"))
	if _, err := k.c.out.send(func(w *zeowire.Writer) error { return w.Message(m) }); err != nil {
		k.c.close(err)
	}
}

// dispatch runs a call. An error closes the connection.
func (c *conn) dispatch(m zeowire.Message) error {
	current := false
	if c.legacy != "" {
		done, alone, err := c.translateLegacy(&m)
		if done || err != nil {
			return err
		}
		current = alone
	}
	entry, ok := c.srv.methods[m.Name]
	if !ok || !entry.offered(c) {
		return fmt.Errorf("%w: %.40q", errUnknownMethod, m.Name)
	}
	k := call{c: c, id: m.ID, async: m.Flag == zeowire.Async, method: m.Name, current: current}
	items, _ := m.Args.Items()
	var err error
	if len(items) < entry.min || len(items) > entry.max {
		err = zeowire.NewException(zeowire.ClassTypeError,
			zeowire.Text(fmt.Sprintf("%s takes %d to %d arguments, not %d", m.Name, entry.min, entry.max, len(items))))
	} else {
		args := &arguments{items: items}
		if err = c.permit(m.Name, entry, args); err == nil {
			err = entry.run(c, k, args)
		}
	}
	if err == nil {
		return nil
	}
	if c.ctx.Err() != nil || errors.Is(err, errHandedOver) {
		return err
	}
	k.fail(err)
	return nil
}

// arguments gives typed access to the arguments of a call. An argument of the wrong type yields the
// zero value, and the first one sets err to a TypeError. Values alias the frame's memory.
type arguments struct {
	items []zeowire.Value
	err   error
}

func (a *arguments) typeError(i int, want string) {
	if a.err == nil {
		a.err = zeowire.NewException(zeowire.ClassTypeError,
			zeowire.Text(fmt.Sprintf("argument %d is not %s", i+1, want)))
	}
}

// at returns argument i, or None if it was omitted.
func (a *arguments) at(i int) zeowire.Value {
	if i < len(a.items) {
		return a.items[i]
	}
	return zeowire.None()
}

func (a *arguments) has(i int) bool { return !a.at(i).IsNone() }

func (a *arguments) oid(i int) storage.OID { return storage.OID(a.id(i, "an oid")) }

func (a *arguments) tid(i int) storage.TID { return storage.TID(a.id(i, "a tid")) }

// id reads an oid or a tid, which are encoded alike.
func (a *arguments) id(i int, want string) uint64 {
	v := a.at(i)
	if oid, ok := v.OID(); ok {
		return uint64(oid)
	}
	n, ok := idFromText(v)
	if !ok {
		a.typeError(i, want)
	}
	return n
}

// idFromText reads an oid or tid given as 8 Latin-1 characters, as in string literals of code that
// was written for Python 2.
func idFromText(v zeowire.Value) (n uint64, ok bool) {
	text, ok := v.Text()
	if !ok || utf8.RuneCountInString(text) != 8 {
		return 0, false
	}
	for _, r := range text {
		if r > 0xff {
			return 0, false
		}
		n = n<<8 | uint64(r)
	}
	return n, true
}

// tidOr returns argument i as a tid, or def if it is None.
func (a *arguments) tidOr(i int, def storage.TID) storage.TID {
	if !a.has(i) {
		return def
	}
	return a.tid(i)
}

// bytes returns argument i as bytes. Text is encoded as UTF-8, because applications pass both types
// as metadata.
func (a *arguments) bytes(i int) []byte {
	v := a.at(i)
	if b, ok := v.Bytes(); ok {
		return b
	}
	if s, ok := v.Text(); ok {
		return []byte(s)
	}
	a.typeError(i, "bytes")
	return nil
}

// record returns argument i as the data of a record. It refuses text, on which a client would fail
// only after the commit.
func (a *arguments) record(i int) []byte {
	b, ok := a.at(i).Bytes()
	if !ok {
		a.typeError(i, "bytes")
	}
	return b
}

func (a *arguments) text(i int) string {
	v := a.at(i)
	if s, ok := v.Text(); ok {
		return s
	}
	if b, ok := v.Bytes(); ok {
		return string(b)
	}
	a.typeError(i, "a string")
	return ""
}

func (a *arguments) int(i int) int64 {
	v, ok := a.at(i).Int()
	if !ok {
		a.typeError(i, "an int")
	}
	return v
}

// intOr returns argument i as an int, or def if it was omitted. None is a type error.
func (a *arguments) intOr(i int, def int64) int64 {
	if i >= len(a.items) {
		return def
	}
	return a.int(i)
}

// maxPosition is beyond the end of every list, and can be added to itself.
const maxPosition = 1 << 60

// position returns argument i as a position in a list, or as a number of its entries. Python's storages
// only compare such a value with a counter, so it may be any number, such as infinity.
func (a *arguments) position(i int) int64 {
	n, ok := a.at(i).Approximate()
	if !ok || math.IsNaN(n) {
		a.typeError(i, "a number")
		return 0
	}
	return int64(math.Ceil(min(max(n, -maxPosition), maxPosition)))
}

// bool returns the Python truth value of argument i, for the types that clients send.
func (a *arguments) bool(i int) bool {
	v := a.at(i)
	if b, ok := v.Bool(); ok {
		return b
	}
	if n, ok := v.Int(); ok {
		return n != 0
	}
	if !v.IsNone() {
		a.typeError(i, "a bool")
	}
	return false
}
