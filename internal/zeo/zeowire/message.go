package zeowire

import (
	"encoding/binary"
	"strconv"
	"unsafe"

	"github.com/zeoraid/raidstorage/storage"
)

// ID matches a reply to its call. The server echoes it without interpreting it. Most clients number
// their calls, but use (oid, tid) for loadBefore. IDs are comparable. The zero ID is the int 0,
// which asynchronous calls use.
type ID struct {
	kind idKind
	n, m uint64
	rest string // any other value, pickled
}

type idKind uint8

const (
	idInt  idKind = iota // n
	idPair               // n and m, 8 bytes each, in a tuple
	idRest               // rest
)

// KeepAliveID is the id of the messages that keep an idle connection open. They are never answered.
const KeepAliveID = -1

// IntID returns the id of a numbered call.
func IntID(n int64) ID { return ID{n: uint64(n)} }

// LoadID returns the id that the Python client gives to a loadBefore call.
func LoadID(oid storage.OID, tid storage.TID) ID {
	return ID{kind: idPair, n: uint64(oid), m: uint64(tid)}
}

// Int returns the id's number, if it is an int.
func (id ID) Int() (int64, bool) { return int64(id.n), id.kind == idInt }

// String formats the id for messages.
func (id ID) String() string {
	switch id.kind {
	case idInt:
		return strconv.FormatInt(int64(id.n), 10)
	case idPair:
		return "(" + storage.OID(id.n).String() + ", " + storage.TID(id.m).String() + ")"
	}
	return id.value().String()
}

// maxIDBytes limits ids that are neither ints nor pairs. No known client sends them.
const maxIDBytes = 1 << 10

// idOf converts a decoded value to an ID.
func idOf(v Value) (ID, bool) {
	if v.kind == KindInt {
		return ID{n: v.num}, true
	}
	if v.kind == KindTuple && len(v.items) == 2 {
		oid, ok1 := v.items[0].OID()
		tid, ok2 := v.items[1].TID()
		if ok1 && ok2 {
			return LoadID(oid, tid), true
		}
	}
	if !v.hashable() {
		return ID{}, false
	}
	rest, err := AppendPickle(nil, v)
	if err != nil || len(rest) > maxIDBytes {
		return ID{}, false
	}
	return ID{kind: idRest, rest: string(rest)}, true
}

// value is the inverse of idOf.
func (id ID) value() Value {
	switch id.kind {
	case idInt:
		return Int(int64(id.n))
	case idPair:
		return Tuple(OID(storage.OID(id.n)), TID(storage.TID(id.m)))
	}
	v, err := (&Decoder{Encoding: Pickle}).Value([]byte(id.rest))
	if err != nil {
		return None() // unreachable: idOf wrote the pickle
	}
	return v
}

// Flag is the second item of a message.
type Flag uint8

const (
	Sync  Flag = 0 // a call that expects a reply, or a successful reply
	Async Flag = 1 // a call without a reply
	Error Flag = 2 // a reply with an exception
)

// Message is a call or a reply.
type Message struct {
	ID   ID
	Flag Flag
	Name string // the method, or Reply
	// Args is the argument tuple of a call or the value of a reply. With the flag Error it is the
	// pair of an exception's class path and state.
	Args Value

	python2 bool
}

// Reply is the Name of every reply.
const Reply = ".reply"

// Call returns a call that expects a reply.
func Call(id ID, name string, args ...Value) Message {
	return Message{ID: id, Name: name, Args: Tuple(args...)}
}

// AsyncCall returns a call without a reply.
func AsyncCall(name string, args ...Value) Message {
	return Message{Flag: Async, Name: name, Args: Tuple(args...)}
}

// ValueReply returns the reply to a successful call.
func ValueReply(id ID, v Value) Message { return Message{ID: id, Name: Reply, Args: v} }

// ErrorReply returns the reply to a failed call.
func ErrorReply(id ID, e *Exception) Message {
	return Message{ID: id, Flag: Error, Name: Reply, Args: Tuple(Text(e.Class), e.State())}
}

// KeepAlive returns a keep-alive message.
func KeepAlive() Message { return Message{ID: IntID(KeepAliveID), Name: Reply} }

// IsReply reports whether m is a reply rather than a call.
func (m Message) IsReply() bool { return m.Name == Reply }

// Python2 reports whether m, which must have been decoded as Pickle2, came from Python 2: its name
// is a Python 2 str. That decides between Pickle2 and Pickle for all further messages in both
// directions.
func (m Message) Python2() bool { return m.python2 }

// Exception returns the exception of an error reply. It shares the memory of m.
func (m Message) Exception() (*Exception, bool) {
	if m.Flag != Error || !m.IsReply() {
		return nil, false
	}
	return exceptionOf(m.Args)
}

// messageOf converts a decoded 4-tuple to a Message. The string is the reason if that fails.
func messageOf(items []Value) (Message, string) {
	if len(items) != 4 {
		return Message{}, "message is not a 4-tuple"
	}
	id, ok := idOf(items[0])
	if !ok {
		return Message{}, "invalid message id"
	}
	flag, ok := items[1].Int()
	if !ok || flag < int64(Sync) || flag > int64(Error) {
		return Message{}, "flag is not False, True or 2"
	}
	if items[2].kind != KindText || len(items[2].data) > maxName {
		return Message{}, "method name is not a short string"
	}
	m := Message{ID: id, Flag: Flag(flag), Name: methodName(items[2].data), Args: items[3], python2: items[2].num == isStr}
	if !m.IsReply() {
		if _, ok := m.Args.Items(); !ok {
			return Message{}, "arguments are not a tuple"
		}
	}
	return m, ""
}

// Decoder decodes messages. Only Encoding must be set. A Decoder is not safe for concurrent use.
type Decoder struct {
	Encoding Encoding
	// The limits for one message. 0 selects the default. A value that the memo repeats counts each
	// time.
	MaxDepth int   // nesting of containers; default 64, at most 1000
	MaxItems int   // total number of values; default 1<<20
	MaxBytes int64 // total size of text and bytes; default 1<<30

	arena  []Value // holds the items of the last message
	pickle pickleMachine
}

const (
	defaultDepth     = 64
	maximumDepth     = 1000
	defaultItems     = 1 << 20
	defaultBytes     = 1 << 30
	maxRetainedArena = 1 << 10 // a larger arena is not reused
)

// Message decodes the body of a frame, or returns a [*DecodeError]. Args shares the memory of body
// and of the decoder. It is valid until the next call of the decoder, unless Keep is called or the
// value is cloned.
func (d *Decoder) Message(body []byte) (Message, error) {
	if m, ok := d.loadCall(body); ok {
		return m, nil
	}
	v, err := d.Value(body)
	if err != nil {
		return Message{}, err
	}
	items, ok := v.Items()
	if !ok {
		return Message{}, d.fail(0, "message is not a 4-tuple")
	}
	m, reason := messageOf(items)
	if reason != "" {
		return Message{}, d.fail(0, reason)
	}
	return m, nil
}

// Value decodes a single value, such as a pickled transaction extension. Trailing data is an error.
// Memory is shared as for Message.
func (d *Decoder) Value(body []byte) (Value, error) {
	d.clear()
	switch d.Encoding {
	case Pickle, Pickle2:
		return d.unpickle(body)
	case Msgpack:
		return d.unpackAll(body)
	}
	return Value{}, d.fail(0, "unknown encoding")
}

// clear prepares the arena for the next message.
func (d *Decoder) clear() {
	d.Trim()
	d.arena = d.arena[:0]
}

// Keep transfers the values of the last message to the caller. The decoder will not overwrite them,
// but they still share the frame; see [FrameReader.Keep].
func (d *Decoder) Keep() { d.arena = nil }

// Size returns the memory used by the values of the last message, not counting the frame.
func (d *Decoder) Size() int { return cap(d.arena) * int(unsafe.Sizeof(Value{})) }

// Trim releases the memory of the last message if it had many values.
func (d *Decoder) Trim() {
	if cap(d.arena) > maxRetainedArena {
		d.arena = nil
	}
}

func (d *Decoder) fail(offset int, reason string) error {
	return &DecodeError{Encoding: d.Encoding, Offset: offset, Reason: reason}
}

// alloc returns n Values from the arena. Appending to the slice cannot overwrite others.
func (d *Decoder) alloc(n int) []Value {
	if n == 0 {
		return nil
	}
	if cap(d.arena)-len(d.arena) < n {
		// Slices of the old arena stay valid.
		d.arena = make([]Value, 0, max(n, min(2*cap(d.arena), maxRetainedArena), 32))
	}
	start := len(d.arena)
	d.arena = d.arena[:start+n]
	return d.arena[start : start+n : start+n]
}

func orDefault[T int | int64](n, def T) T {
	if n <= 0 {
		return def
	}
	return n
}

func (d *Decoder) depthLimit() int { return min(orDefault(d.MaxDepth, defaultDepth), maximumDepth) }

// oidBytes appends an oid or tid without allocating.
func oidBytes(dst []byte, v uint64) []byte { return binary.BigEndian.AppendUint64(dst, v) }
