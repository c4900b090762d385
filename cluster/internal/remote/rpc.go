package remote

import (
	"bufio"
	"bytes"
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"reflect"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/plaintext"
)

// What a leader can ask of another host's member beside ZEO, which has no words for it. Each
// use of a member has a name, which the host gives with its ok, followed by the optional
// interfaces that the member has. With this name the leader makes further connections, one for
// each call or for several that belong together. There each side writes messages, a line of JSON
// each:
//
//	leader  {"say":"truncate","with":{"TID":5,"Last":7}}    a call and its arguments
//	host    {"say":"wait"}                                  it goes on; one comes each second
//	host    {"say":"done"}                                  the answer
//	host    {"say":"done","error":{"type":"TIDOrderError","text":"...","with":{"TID":7,"Last":8}}}
//	leader  {"say":"stop"}                                  nobody waits for the answer any more
//	host    {"say":"ask"}                                   the leader is to do its part: to decide, as
//	leader  {"say":"told"}                                  FindGarbage asks, or to send more of a blob
//
// Lists of objects follow the line that tells their lengths, each object as the difference to the
// one before: most take a byte or two. The bytes of a record, or of a piece of a blob, follow last.
//
// A call is one of the use that it names: it is refused when that has ended, as every use does
// when there is a later term, and who ends it waits for the call.

// The words of messages.
const (
	opTruncate        = "truncate"
	msgHeartbeat      = "wait"
	msgResult         = "done"
	msgCancel         = "stop"
	msgCallback       = "ask"
	msgCallbackResult = "told"

	opPack         = "pack"
	opFindGarbage  = "find garbage"
	opFindKept     = "find kept"
	opEstimatePack = "estimate pack"
	opStagePack    = "stage pack" // what follows is about what it has made ready
	opRelinked     = "relinked"
	opCatchUp      = "catch up"
	opSwitch       = "switch"
	opEndPack      = "end"

	opRepairRecord   = "mend record"
	opBlobStamp      = "blob stamp"
	opVerifyChecksum = "prove"
	opStageBlob      = "stage blob" // what follows is about the copy that it has made
	opPlaceBlob      = "place"

	opHasReserve = "keeps room"
	opDiskUsage  = "disk usage"
)

// maxMessage bounds the line of a message, maxListed the objects in its lists, maxPayload the bytes
// that come with it.
const (
	maxMessage = 1 << 20
	maxListed  = 1 << 28
	maxPayload = 1 << 30
)

// message is one.
type message struct {
	Say     string          `json:"say"`
	With    json.RawMessage `json:"with,omitempty"`
	Error   *wireError      `json:"error,omitempty"`
	Listed  []int           `json:"listed,omitempty"` // the lengths of lists
	lists   [][]raidstorage.OID
	Size    int `json:"size,omitempty"` // how many bytes there are
	payload []byte
}

// newMessage returns a message; with is nil if nothing comes with it.
func newMessage(say string, with any, lists ...[]raidstorage.OID) (message, error) {
	m := message{Say: say, lists: lists}
	for _, list := range lists {
		m.Listed = append(m.Listed, len(list))
	}
	var err error
	if with != nil {
		m.With, err = json.Marshal(with)
	}
	return m, err
}

// list returns one of the lists, which may be missing.
func (m message) list(i int) []raidstorage.OID {
	if i < len(m.lists) {
		return m.lists[i]
	}
	return nil
}

// decode reads the arguments, or the answer.
func (m message) decode(with any) error {
	if json.Unmarshal(m.With, with) != nil {
		return &raidstorage.InvalidError{Op: m.Say, Reason: "cannot decode the payload: the hosts have different versions"}
	}
	return nil
}

// truncateArgs are the arguments of opTruncate.
type truncateArgs struct{ TID, Last raidstorage.TID }

// rpcConn is a connection with messages. One goroutine may read, and any may write.
type rpcConn struct {
	net.Conn
	in          *bufio.Reader
	readTimeout time.Duration // how long the other end may say nothing; 0: for ever

	mu  sync.Mutex // held while a message is written
	out *bufio.Writer
}

func newRPCConn(nc net.Conn, silence time.Duration) *rpcConn {
	t := &rpcConn{Conn: nc, readTimeout: silence}
	t.in, t.out = bufio.NewReader(t), bufio.NewWriter(t)
	return t
}

// Read implements io.Reader, with the deadline for each step.
func (t *rpcConn) Read(p []byte) (int, error) {
	if t.readTimeout > 0 {
		if err := t.SetReadDeadline(time.Now().Add(t.readTimeout)); err != nil {
			return 0, err
		}
	}
	return t.Conn.Read(p)
}

// Write implements io.Writer. It waits no longer than ioTimeout for a reader that does not read.
func (t *rpcConn) Write(p []byte) (int, error) {
	if err := t.SetWriteDeadline(time.Now().Add(ioTimeout)); err != nil {
		return 0, err
	}
	return t.Conn.Write(p)
}

// send writes a message.
func (t *rpcConn) send(m message) error {
	line, err := json.Marshal(m)
	if err != nil {
		return err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	_, _ = t.out.Write(append(line, '\n')) // it keeps the error
	var number [binary.MaxVarintLen64]byte
	for _, list := range m.lists {
		before := raidstorage.OID(0)
		for _, oid := range list {
			if _, err := t.out.Write(binary.AppendUvarint(number[:0], uint64(oid-before))); err != nil {
				return err
			}
			before = oid
		}
	}
	if _, err := t.out.Write(m.payload); err != nil {
		return err
	}
	return t.out.Flush()
}

// receive reads the next message.
func (t *rpcConn) receive() (m message, err error) {
	var line []byte
	for more := true; more; {
		var part []byte
		part, err = t.in.ReadSlice('\n')
		if more = errors.Is(err, bufio.ErrBufferFull); err != nil && !more {
			return m, err
		}
		if line = append(line, part...); len(line) > maxMessage {
			return m, &raidstorage.InvalidError{Op: "cluster port", Reason: "message too long"}
		}
	}
	if err := json.Unmarshal(line, &m); err != nil {
		return m, err
	}
	if err := t.receiveLists(&m); err != nil {
		return m, err
	}
	if m.Size < 0 || m.Size > maxPayload {
		return m, &raidstorage.InvalidError{Op: "cluster port", Reason: fmt.Sprintf("message payload exceeds %d bytes", maxPayload)}
	}
	var body bytes.Buffer // it grows as they come
	_, err = io.CopyN(&body, t.in, int64(m.Size))
	m.payload = body.Bytes()
	return m, err
}

// receiveLists reads what follows the line of a message.
func (t *rpcConn) receiveLists(m *message) error {
	left := maxListed
	for _, n := range m.Listed {
		if left -= n; n < 0 || left < 0 {
			return &raidstorage.InvalidError{Op: "cluster port", Reason: fmt.Sprintf("message lists more than %d objects", maxListed)}
		}
		list := make([]raidstorage.OID, 0, min(n, 1<<16)) // it grows as they come
		oid := raidstorage.OID(0)
		for range n {
			step, err := binary.ReadUvarint(t.in)
			if err != nil {
				return err
			}
			oid += raidstorage.OID(step)
			list = append(list, oid)
		}
		m.lists = append(m.lists, list)
	}
	return nil
}

// wireError is an error in a message. Of those that have a type in package raidstorage the other
// end gets the same.
type wireError struct {
	Type string          `json:"type,omitempty"`
	Text string          `json:"text"`
	With json.RawMessage `json:"with,omitempty"` // the fields
}

// typedErrors are those whose types a message keeps.
func typedErrors() []reflect.Type {
	return []reflect.Type{
		reflect.TypeFor[*raidstorage.DeposedError](), reflect.TypeFor[*raidstorage.TIDOrderError](),
		reflect.TypeFor[*raidstorage.BusyError](), reflect.TypeFor[*raidstorage.InvalidError](),
		reflect.TypeFor[*raidstorage.CorruptError](), reflect.TypeFor[*raidstorage.ReadOnlyError](),
		reflect.TypeFor[*raidstorage.UnsupportedError](), reflect.TypeFor[*raidstorage.NotFoundError](),
	}
}

// encodeError returns err for a message; nil for nil.
func encodeError(err error) *wireError {
	if err == nil {
		return nil
	}
	text := plaintext.Line(err.Error())
	told := &wireError{Text: text[:min(len(text), maxReason)]}
	for _, typ := range typedErrors() {
		found := reflect.New(typ)
		if !errors.As(err, found.Interface()) {
			continue
		}
		if with, err := json.Marshal(found.Elem().Interface()); err == nil {
			told.Type, told.With = typ.Elem().Name(), with
			break
		}
	}
	return told
}

// remoteError is an error that another host has told of.
type remoteError struct {
	text  string
	cause error // nil: it has no type
}

func (e *remoteError) Error() string { return e.text }

func (e *remoteError) Unwrap() error { return e.cause }

// decode returns the error; nil for nil.
func (t *wireError) decode() error {
	if t == nil {
		return nil
	}
	e := &remoteError{text: plaintext.Line(t.Text)}
	for _, typ := range typedErrors() {
		if typ.Elem().Name() != t.Type {
			continue
		}
		found := reflect.New(typ.Elem())
		if json.Unmarshal(t.With, found.Interface()) == nil {
			e.cause, _ = found.Interface().(error)
		}
	}
	if e.cause != nil && e.cause.Error() == t.Text {
		return e.cause
	}
	return e
}

func (t *rpcConn) abort() { _ = closeNow(t.Conn) }

// callback is what a call needs the leader for. It may return bytes for the host.
type callback func(context.Context) ([]byte, error)

// decision returns the leader's part where it is to decide.
func decision(decide func(context.Context) error) callback {
	return func(ctx context.Context) ([]byte, error) { return nil, decide(ctx) }
}

// noResponseError says that nobody knows what a call has done.
type noResponseError struct{ err error }

func (e *noResponseError) Error() string { return "no response from the host: " + e.err.Error() }

func (e *noResponseError) Unwrap() error { return e.err }

// call sends a call, and waits for its answer; back is for those that need the leader. When ctx has
// ended it waits until the call has, too, if that is soon.
func (t *rpcConn) call(ctx context.Context, m message, back callback) (message, error) {
	var late *time.Timer
	told := make(chan struct{})
	stop := context.AfterFunc(ctx, func() {
		defer close(told)
		late = time.AfterFunc(t.readTimeout, t.abort)
		_ = t.send(message{Say: msgCancel})
	})
	defer func() {
		if !stop() {
			<-told // before the next call is sent
			late.Stop()
		}
	}()
	answer, err := t.roundTrip(ctx, m, back)
	if err != nil && ctx.Err() != nil {
		if _, unanswered := errors.AsType[*noResponseError](err); unanswered {
			return answer, &noResponseError{ctx.Err()}
		}
		err = ctx.Err()
	}
	return answer, err
}

func (t *rpcConn) roundTrip(ctx context.Context, m message, back callback) (message, error) {
	if err := t.send(m); err != nil {
		return m, &noResponseError{err}
	}
	var failed error
	for {
		m, err := t.receive()
		switch {
		case err != nil:
			return m, &noResponseError{err}
		case m.Say == msgResult && failed != nil:
			return m, failed
		case m.Say == msgResult:
			return m, m.Error.decode()
		case m.Say == msgCallback && back != nil:
			var more []byte
			more, failed = back(ctx)
			if err := t.send(message{Say: msgCallbackResult, Error: encodeError(failed), Size: len(more), payload: more}); err != nil {
				return m, &noResponseError{err}
			}
		}
	}
}

// packArgs are the arguments of a pack. The garbage comes as a list.
type packArgs struct {
	Through     raidstorage.TID
	GC, Decided bool
}

// recordArgs are the arguments of calls about one record. MendRecord sends both data, the damaged
// first.
type recordArgs struct {
	OID  raidstorage.OID
	TID  raidstorage.TID
	Good raidstorage.BlobSum // of a blob that is to be staged
	With bool                // whether a proof is to assume the data that comes with it
}
