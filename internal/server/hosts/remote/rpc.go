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

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/base/readers"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/text/plaintext"
	"github.com/zeoraid/raidstorage/storage"
)

// Operations that the ZEO protocol lacks are RPCs. The leader opens a further connection to its
// session for each call, or for several calls that belong together. Each message is a line of JSON:
//
//	leader  {"say":"truncate","with":{"TID":5,"Last":7}}   a call and its arguments
//	host    {"say":"wait"}                                 a heartbeat, sent every second
//	host    {"say":"done"}                                 the result
//	host    {"say":"done","error":{"type":"TIDOrderError","text":"...","with":{"TID":7,"Last":8}}}
//	leader  {"say":"stop"}                                 cancels the call
//	host    {"say":"ask"}                                  calls back for a decision or a blob chunk
//	leader  {"say":"told"}                                 the result of the callback
//
// Lists of oids follow the line that states their lengths. Each oid is a varint of its difference
// from the previous one, usually one or two bytes. The payload, a record or a blob chunk, comes
// last.
//
// A call belongs to its session: it is refused once the session is revoked, and the next session
// waits for it if it modifies the backend.

// The kinds of messages. These values, and the field names of all arguments and results, are part
// of the released protocol.
const (
	msgHeartbeat      = "wait"
	msgResult         = "done"
	msgCancel         = "stop"
	msgCallback       = "ask"
	msgCallbackResult = "told"
	msgData           = "data" // see stream.go
	msgCredit         = "more"

	opReadLog     = "read log"
	opFingerprint = "fingerprint"
	opPackHorizon = "pack horizon"

	opTruncate = "truncate"

	opPack         = "pack"
	opFindGarbage  = "find garbage"
	opFindKept     = "find kept"
	opEstimatePack = "estimate pack"
	opStagePack    = "stage pack" // later calls on the connection refer to the staged pack
	opRelinked     = "relinked"
	opCatchUp      = "catch up"
	opSwitch       = "switch"
	opEndPack      = "end"

	opRepairRecord   = "mend record"
	opCertify        = "certify"
	opBlobStamp      = "blob stamp"
	opVerifyChecksum = "prove"
	opStageBlob      = "stage blob" // later calls on the connection refer to the staged blob
	opPlaceBlob      = "place"

	opReserve   = "reserve"
	opRelease   = "release"
	opDiskUsage = "disk usage"
	opProbeDisk = "probe disk" // only to hosts that offer capDisk
)

// Limits of a message: the bytes of its line, the oids in its lists, and the bytes of its payload.
const (
	maxMessage = 1 << 20
	maxListed  = 1 << 28
	maxPayload = 1 << 30
)

// message is a request, a result or a control message.
type message struct {
	Op      string          `json:"say"`
	With    json.RawMessage `json:"with,omitempty"`
	Error   *wireError      `json:"error,omitempty"`
	Listed  []int           `json:"listed,omitempty"` // the lengths of lists
	lists   [][]storage.OID
	Size    int `json:"size,omitempty"` // the length of payload
	payload []byte
	Credit  int `json:"credit,omitempty"` // further bytes that the host may send in a stream
	// Progress is set in a heartbeat if the call has made progress since the last one.
	Progress bool `json:"progress,omitempty"`
	// Mode applies to the reads of a call; see [message.mode]. Source is the key of what a host reads at its leader.
	Mode   *heal.Mode `json:"mode,omitempty"`
	Source string     `json:"source,omitempty"`
	// Report turns heal.Unchecked into heal.Reporting. Direct is heal.IsDirect.
	Report bool `json:"report,omitempty"`
	Direct bool `json:"direct,omitempty"`
	// Background means that the call is part of a job that takes turns with clients.
	Background bool `json:"background,omitempty"`
	// Copying and SetAside stand for the modes of those names, and override Mode.
	Copying  bool `json:"copying,omitempty"`
	SetAside bool `json:"set_aside,omitempty"`
	// Damaged means that the payload is the error; see damaged_blob.go.
	Damaged bool `json:"damaged,omitempty"`
}

// newMessage returns a message with the given arguments or result, which may be nil.
func newMessage(op string, with any, lists ...[]storage.OID) (message, error) {
	m := message{Op: op, lists: lists}
	for _, list := range lists {
		m.Listed = append(m.Listed, len(list))
	}
	var err error
	if with != nil {
		m.With, err = json.Marshal(with)
	}
	return m, err
}

// list returns the i-th list, or nil if there is none.
func (m message) list(i int) []storage.OID {
	if i < len(m.lists) {
		return m.lists[i]
	}
	return nil
}

// decode unmarshals the arguments or the result.
func (m message) decode(with any) error {
	if json.Unmarshal(m.With, with) != nil {
		return &storage.InvalidError{Op: m.Op, Reason: "cannot decode the payload: the hosts have different versions"}
	}
	return nil
}

// truncateArgs are the arguments of opTruncate.
type truncateArgs struct{ TID, Last storage.TID }

// diskUsageArgs are the arguments of opDiskUsage.
type diskUsageArgs struct{ CountBlobs bool }

// rpcConn is a connection that carries messages. One goroutine at a time may receive, and any may
// send.
type rpcConn struct {
	net.Conn
	in          *bufio.Reader
	readTimeout time.Duration                   // how long the peer may be silent; 0 means no limit
	setMode     func(context.Context, *message) // for call; may be nil
	spare       chan []byte                     // see recycle

	mu  sync.Mutex // held while a message is written
	out *bufio.Writer
}

func newRPCConn(nc net.Conn, silence time.Duration) *rpcConn {
	c := &rpcConn{Conn: nc, readTimeout: silence, spare: make(chan []byte, 2)}
	c.in, c.out = bufio.NewReader(c), bufio.NewWriter(c)
	return c
}

// Read implements io.Reader. Each call has its own deadline.
func (c *rpcConn) Read(p []byte) (int, error) {
	if c.readTimeout > 0 {
		if err := c.SetReadDeadline(time.Now().Add(c.readTimeout)); err != nil {
			return 0, err
		}
	}
	return c.Conn.Read(p)
}

// Write implements io.Writer. Each call has its own deadline.
func (c *rpcConn) Write(p []byte) (int, error) {
	if err := c.SetWriteDeadline(time.Now().Add(ioTimeout)); err != nil {
		return 0, err
	}
	return c.Conn.Write(p)
}

// send writes a message.
func (c *rpcConn) send(m message) error {
	line, err := json.Marshal(m)
	if err != nil {
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	_, _ = c.out.Write(append(line, '\n')) // the next call returns the error too
	var number [binary.MaxVarintLen64]byte
	for _, list := range m.lists {
		before := storage.OID(0)
		for _, oid := range list {
			if _, err := c.out.Write(binary.AppendUvarint(number[:0], uint64(oid-before))); err != nil {
				return err
			}
			before = oid
		}
	}
	if _, err := c.out.Write(m.payload); err != nil {
		return err
	}
	return c.out.Flush()
}

// receive reads the next message.
func (c *rpcConn) receive() (m message, err error) {
	var line []byte
	for more := true; more; {
		var part []byte
		part, err = c.in.ReadSlice('\n')
		if more = errors.Is(err, bufio.ErrBufferFull); err != nil && !more {
			return m, err
		}
		if line = append(line, part...); len(line) > maxMessage {
			return m, &storage.InvalidError{Op: "cluster port", Reason: "message too long"}
		}
	}
	if err := json.Unmarshal(line, &m); err != nil {
		return m, err
	}
	if err := c.receiveLists(&m); err != nil {
		return m, err
	}
	if m.Size < 0 || m.Size > maxPayload {
		return m, &storage.InvalidError{Op: "cluster port", Reason: fmt.Sprintf("message payload exceeds %d bytes", maxPayload)}
	}
	if m.Size <= maxChunk {
		m.payload = c.newPayload(m.Size)
		_, err = io.ReadFull(c.in, m.payload)
		return m, err
	}
	var body bytes.Buffer // grows with the data, not with the claimed size
	_, err = io.CopyN(&body, c.in, int64(m.Size))
	m.payload = body.Bytes()
	return m, err
}

// recycle lets receive reuse a payload to which nothing refers any more.
func (c *rpcConn) recycle(payload []byte) {
	select {
	case c.spare <- payload:
	default:
	}
}

func (c *rpcConn) newPayload(size int) []byte {
	select {
	case b := <-c.spare:
		if len(b) == size {
			return b
		}
	default:
	}
	return make([]byte, size)
}

// receiveLists reads the lists of oids that follow the line of m.
func (c *rpcConn) receiveLists(m *message) error {
	left := maxListed
	for _, n := range m.Listed {
		if left -= n; n < 0 || left < 0 {
			return &storage.InvalidError{Op: "cluster port", Reason: fmt.Sprintf("message lists more than %d objects", maxListed)}
		}
		list := make([]storage.OID, 0, min(n, 1<<16)) // grows with the data, not with the claimed length
		oid := storage.OID(0)
		for range n {
			step, err := binary.ReadUvarint(c.in)
			if err != nil {
				return err
			}
			oid += storage.OID(step)
			list = append(list, oid)
		}
		m.lists = append(m.lists, list)
	}
	return nil
}

// wireError is an error in a message. The types in typedErrors are preserved.
type wireError struct {
	Type string          `json:"type,omitempty"`
	Text string          `json:"text"`
	With json.RawMessage `json:"with,omitempty"` // the fields of the typed error
	// Unavailable marks a *storage.UnavailableError, whose cause JSON cannot carry. It overrides Type.
	Unavailable bool `json:"unavailable,omitempty"`
	Confined    bool `json:"confined,omitempty"`   // it is also a *heal.ConfinedError
	Unreadable  bool `json:"unreadable,omitempty"` // with that field
	Lost        bool `json:"lost,omitempty"`       // likewise
}

// typedErrors lists the error types that are preserved, with their names on the wire. The first
// match wins. The names are released and must not follow a renaming of the types.
func typedErrors() []wireType {
	return []wireType{
		{"DeposedError", reflect.TypeFor[*storage.DeposedError]()},
		{"TIDOrderError", reflect.TypeFor[*storage.TIDOrderError]()},
		{"BusyError", reflect.TypeFor[*storage.BusyError]()},
		{"InvalidError", reflect.TypeFor[*storage.InvalidError]()},
		{"CorruptError", reflect.TypeFor[*storage.CorruptError]()},
		{"ReadOnlyError", reflect.TypeFor[*storage.ReadOnlyError]()},
		{"UnsupportedError", reflect.TypeFor[*storage.UnsupportedError]()},
		{"NotFoundError", reflect.TypeFor[*storage.NotFoundError]()},
	}
}

// encodeError converts err, which may be nil, for a message.
func encodeError(err error) *wireError {
	if err == nil {
		return nil
	}
	text := plaintext.Line(err.Error())
	w := &wireError{Text: text[:min(len(text), maxReason)], Confined: heal.IsConfined(err), Unreadable: heal.IsUnreadable(err)}
	w.Lost = heal.IsLost(err)
	w.Unavailable = errtype.Is[*storage.UnavailableError](err) && !readers.IsLocal(err) // the temporary files are part of the host
	for _, known := range typedErrors() {
		found := reflect.New(known.typ)
		if !errors.As(err, found.Interface()) {
			continue
		}
		if with, err := json.Marshal(found.Elem().Interface()); err == nil {
			w.Type, w.With = known.name, with
			break
		}
	}
	return w
}

// remoteError is an error reported by the peer.
type remoteError struct {
	text  string
	cause error // the typed error that it wraps, if any
}

func (e *remoteError) Error() string { return e.text }

func (e *remoteError) Unwrap() error { return e.cause }

// decode is the inverse of encodeError.
func (w *wireError) decode() error {
	if w == nil {
		return nil
	}
	e := &remoteError{text: plaintext.Line(w.Text)}
	if w.Confined {
		return &heal.ConfinedError{Err: e, Unreadable: w.Unreadable, Lost: w.Lost}
	}
	if w.Unavailable {
		e.cause = &storage.UnavailableError{Err: errors.New(e.text)}
		return e
	}
	for _, known := range typedErrors() {
		if known.name != w.Type {
			continue
		}
		found := reflect.New(known.typ.Elem())
		if json.Unmarshal(w.With, found.Interface()) == nil {
			e.cause, _ = found.Interface().(error)
		}
	}
	if e.cause != nil && e.cause.Error() == w.Text {
		return e.cause
	}
	return e
}

func (c *rpcConn) abort() { _ = closeNow(c.Conn) }

// callback is the leader's part in the middle of a call. It may return a payload for the host.
type callback func(context.Context) ([]byte, error)

// decision returns a callback without a payload.
func decision(decide func(context.Context) error) callback {
	return func(ctx context.Context) ([]byte, error) { return nil, decide(ctx) }
}

// noResponseError reports that the outcome of a call is unknown.
type noResponseError struct{ err error }

func (e *noResponseError) Error() string { return "no response from the host: " + e.err.Error() }

func (e *noResponseError) Unwrap() error { return e.err }

// call sends m and waits for the result. back serves the host's callbacks, and may be nil. If ctx
// is done, call cancels the request and waits up to readTimeout for the host to confirm that.
func (c *rpcConn) call(ctx context.Context, m message, back callback) (message, error) {
	if c.setMode != nil {
		c.setMode(ctx, &m)
	}
	var late *time.Timer
	cancelled := make(chan struct{})
	stop := context.AfterFunc(ctx, func() {
		defer close(cancelled)
		late = time.AfterFunc(c.readTimeout, c.abort)
		_ = c.send(message{Op: msgCancel})
	})
	defer func() {
		if !stop() {
			<-cancelled // the cancellation must precede the next call
			late.Stop()
		}
	}()
	result, err := c.roundTrip(ctx, m, back)
	if err != nil && ctx.Err() != nil {
		if _, lost := errors.AsType[*noResponseError](err); lost {
			return result, &noResponseError{ctx.Err()}
		}
		err = ctx.Err()
	}
	return result, err
}

func (c *rpcConn) roundTrip(ctx context.Context, m message, back callback) (message, error) {
	if err := c.send(m); err != nil {
		return m, &noResponseError{err}
	}
	var failed error
	for {
		m, err := c.receive()
		switch {
		case err != nil:
			return m, &noResponseError{err}
		case m.Op == msgResult && failed != nil:
			return m, failed
		case m.Op == msgResult:
			return m, m.Error.decode()
		case m.Op == msgHeartbeat && m.Progress:
			deadline.Report(ctx)
		case m.Op == msgCallback && back != nil:
			var more []byte
			more, failed = back(ctx)
			reply := message{Op: msgCallbackResult, Error: encodeError(failed), Size: len(more), payload: more}
			if end, ok := failed.(damagedEnd); ok {
				reply.setDamage(end.DamagedBlobError)
				failed = nil
			}
			if err := c.send(reply); err != nil {
				return m, &noResponseError{err}
			}
		}
	}
}

// packArgs are the arguments of a pack. The garbage is sent as a list.
type packArgs struct {
	Through     storage.TID
	GC, Decided bool
	// Fresh is the opposite of olddata.IsRepeating. Without it, a pack that frees nothing deletes no old files.
	Fresh bool `json:",omitempty"`
}

// recordArgs are the arguments of the calls about one record. The payload of opRepairRecord is the
// damaged data followed by the good data.
type recordArgs struct {
	OID  storage.OID
	TID  storage.TID
	Good storage.BlobSum // the checksum of the blob to stage
	With bool            // whether opVerifyChecksum substitutes the payload for the record
}
