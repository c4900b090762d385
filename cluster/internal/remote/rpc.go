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
	sayTruncate = "truncate"
	sayWait     = "wait"
	sayDone     = "done"
	sayStop     = "stop"
	sayAsk      = "ask"
	sayTold     = "told"

	sayPack     = "pack"
	sayFind     = "find garbage"
	sayKept     = "find kept"
	sayEstimate = "estimate pack"
	sayStage    = "stage pack" // what follows is about what it has made ready
	sayRelinked = "relinked"
	sayCatchUp  = "catch up"
	saySwitch   = "switch"
	sayEnd      = "end"

	sayMend      = "mend record"
	sayStamp     = "blob stamp"
	sayProve     = "prove"
	sayStageBlob = "stage blob" // what follows is about the copy that it has made
	sayPlace     = "place"

	sayRoom  = "keeps room"
	sayUsage = "disk usage"
)

// maxMessage bounds the line of a message, maxListed the objects in its lists, maxBytes the bytes
// that come with it.
const (
	maxMessage = 1 << 20
	maxListed  = 1 << 28
	maxBytes   = 1 << 30
)

// message is one.
type message struct {
	Say    string          `json:"say"`
	With   json.RawMessage `json:"with,omitempty"`
	Error  *toldError      `json:"error,omitempty"`
	Listed []int           `json:"listed,omitempty"` // the lengths of lists
	lists  [][]raidstorage.OID
	Size   int `json:"size,omitempty"` // how many bytes there are
	bytes  []byte
}

// words returns a message; with is nil if nothing comes with it.
func words(say string, with any, lists ...[]raidstorage.OID) (message, error) {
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

// read reads the arguments, or the answer.
func (m message) read(with any) error {
	if json.Unmarshal(m.With, with) != nil {
		return &raidstorage.InvalidError{Op: m.Say, Reason: "cannot decode the payload: the hosts have different versions"}
	}
	return nil
}

// cutOff are the arguments of sayTruncate.
type cutOff struct{ TID, Last raidstorage.TID }

// talk is a connection with messages. One goroutine may read, and any may write.
type talk struct {
	net.Conn
	in      *bufio.Reader
	silence time.Duration // how long the other end may say nothing; 0: for ever

	mu  sync.Mutex // held while a message is written
	out *bufio.Writer
}

func newTalk(nc net.Conn, silence time.Duration) *talk {
	t := &talk{Conn: nc, silence: silence}
	t.in, t.out = bufio.NewReader(t), bufio.NewWriter(t)
	return t
}

// Read implements io.Reader, with the deadline for each step.
func (t *talk) Read(p []byte) (int, error) {
	if t.silence > 0 {
		if err := t.SetReadDeadline(time.Now().Add(t.silence)); err != nil {
			return 0, err
		}
	}
	return t.Conn.Read(p)
}

// Write implements io.Writer. It waits no longer than sayWithin for a reader that does not read.
func (t *talk) Write(p []byte) (int, error) {
	if err := t.SetWriteDeadline(time.Now().Add(sayWithin)); err != nil {
		return 0, err
	}
	return t.Conn.Write(p)
}

// send writes a message.
func (t *talk) send(m message) error {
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
	if _, err := t.out.Write(m.bytes); err != nil {
		return err
	}
	return t.out.Flush()
}

// receive reads the next message.
func (t *talk) receive() (m message, err error) {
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
	if m.Size < 0 || m.Size > maxBytes {
		return m, &raidstorage.InvalidError{Op: "cluster port", Reason: fmt.Sprintf("message payload exceeds %d bytes", maxBytes)}
	}
	var body bytes.Buffer // it grows as they come
	_, err = io.CopyN(&body, t.in, int64(m.Size))
	m.bytes = body.Bytes()
	return m, err
}

// receiveLists reads what follows the line of a message.
func (t *talk) receiveLists(m *message) error {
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

// toldError is an error in a message. Of those that have a type in package raidstorage the other
// end gets the same.
type toldError struct {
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

// tell returns err for a message; nil for nil.
func tell(err error) *toldError {
	if err == nil {
		return nil
	}
	text := plaintext.Line(err.Error())
	told := &toldError{Text: text[:min(len(text), maxReason)]}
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

// hostError is an error that another host has told of.
type hostError struct {
	text  string
	cause error // nil: it has no type
}

func (e *hostError) Error() string { return e.text }

func (e *hostError) Unwrap() error { return e.cause }

// err returns the error; nil for nil.
func (t *toldError) err() error {
	if t == nil {
		return nil
	}
	e := &hostError{text: plaintext.Line(t.Text)}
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

func (t *talk) end() { _ = closeNow(t.Conn) }

// leaderPart is what a call needs the leader for. It may return bytes for the host.
type leaderPart func(context.Context) ([]byte, error)

// part returns the leader's part where it is to decide.
func part(decide func(context.Context) error) leaderPart {
	return func(ctx context.Context) ([]byte, error) { return nil, decide(ctx) }
}

// unansweredError says that nobody knows what a call has done.
type unansweredError struct{ err error }

func (e *unansweredError) Error() string { return "no response from the host: " + e.err.Error() }

func (e *unansweredError) Unwrap() error { return e.err }

// ask sends a call, and waits for its answer; back is for those that need the leader. When ctx has
// ended it waits until the call has, too, if that is soon.
func (t *talk) ask(ctx context.Context, m message, back leaderPart) (message, error) {
	var late *time.Timer
	told := make(chan struct{})
	stop := context.AfterFunc(ctx, func() {
		defer close(told)
		late = time.AfterFunc(t.silence, t.end)
		_ = t.send(message{Say: sayStop})
	})
	defer func() {
		if !stop() {
			<-told // before the next call is sent
			late.Stop()
		}
	}()
	answer, err := t.converse(ctx, m, back)
	if err != nil && ctx.Err() != nil {
		if _, unanswered := errors.AsType[*unansweredError](err); unanswered {
			return answer, &unansweredError{ctx.Err()}
		}
		err = ctx.Err()
	}
	return answer, err
}

func (t *talk) converse(ctx context.Context, m message, back leaderPart) (message, error) {
	if err := t.send(m); err != nil {
		return m, &unansweredError{err}
	}
	var failed error
	for {
		m, err := t.receive()
		switch {
		case err != nil:
			return m, &unansweredError{err}
		case m.Say == sayDone && failed != nil:
			return m, failed
		case m.Say == sayDone:
			return m, m.Error.err()
		case m.Say == sayAsk && back != nil:
			var more []byte
			more, failed = back(ctx)
			if err := t.send(message{Say: sayTold, Error: tell(failed), Size: len(more), bytes: more}); err != nil {
				return m, &unansweredError{err}
			}
		}
	}
}

// packed are the arguments of a pack. The garbage comes as a list.
type packed struct {
	Through     raidstorage.TID
	GC, Decided bool
}

// revision are the arguments of calls about one record. MendRecord sends both data, the damaged
// first.
type revision struct {
	OID  raidstorage.OID
	TID  raidstorage.TID
	Good raidstorage.BlobSum // of a blob that is to be staged
	With bool                // whether a proof is to assume the data that comes with it
}
