package zeowire

import (
	"bytes"
	"encoding/binary"
	"errors"
	"math"
	"slices"
	"strconv"
	"unicode/utf8"

	"github.com/zeoraid/raidstorage/internal/format/pickle"
)

// The decoder is a stack machine. Lists, dicts and exceptions are built incrementally, and the memo
// may refer to them meanwhile. Such an object is closed when it is first put into a container, so
// no value can contain itself. A value that the memo repeats is shared but counted each time, so a
// small pickle that expands to a huge value is rejected before anything traverses it.

// pickleMachine decodes one pickle at a time and reuses its memory.
type pickleMachine struct {
	d         *Decoder
	body      []byte
	pos       int
	op        int // offset of the current opcode
	maxDepth  int
	maxItems  int
	maxBytes  int64
	work      int // see maxWork
	dictPairs int // see callDict
	stack     []entry
	marks     []int // stack heights
	memo      map[uint64]entry
	objects   []object
}

// entry is a value on the stack or in the memo.
type entry struct {
	v      Value
	object int32 // if not 0, 1 + the index in objects, and v is unused
	cost   cost
}

// cost is the size of a value with all shared parts expanded.
type cost struct {
	depth, items int
	bytes        int64 // sums of two values near the limit overflow 32 bits
}

// object is a list, dict, exception or prefix under construction.
type object struct {
	v      Value
	cost   cost
	closed bool
}

func (d *Decoder) unpickle(body []byte) (Value, error) {
	m := &d.pickle
	m.d = d
	m.body = body
	m.pos = 0
	m.op = 0
	m.work = 0
	m.dictPairs = 0
	m.maxDepth = d.depthLimit()
	m.maxItems = orDefault(d.MaxItems, defaultItems)
	m.maxBytes = orDefault(d.MaxBytes, defaultBytes)
	v, err := m.run()
	m.release()
	if err == nil && m.pos != len(body) {
		err = d.fail(m.pos, "trailing bytes after the pickle")
	}
	if err != nil {
		return Value{}, err
	}
	return v, nil
}

// maxRetainedStack limits the entries that are kept for the next pickle. They are cleared, so that
// they do not pin the frames of old messages.
const maxRetainedStack = 128

// release resets the machine and frees memory that only a large pickle needs.
func (m *pickleMachine) release() {
	m.body = nil
	if cap(m.stack) > maxRetainedStack || cap(m.marks) > maxRetainedStack {
		m.stack, m.marks = nil, nil
	}
	if len(m.memo) > maxRetainedStack {
		m.memo = nil
	}
	if cap(m.objects) > maxRetainedStack {
		m.objects = nil
	}
	clear(m.stack[:cap(m.stack)])
	clear(m.objects)
	clear(m.memo)
	m.stack, m.marks, m.objects = m.stack[:0], m.marks[:0], m.objects[:0]
}

func (m *pickleMachine) fail(reason string) error {
	return &DecodeError{Encoding: m.d.Encoding, Offset: m.op, Reason: reason, Begin: m.partialBegin()}
}

// partialBegin returns the call without its metadata if the stack holds a tpc_begin up to its extension, or else nil.
func (m *pickleMachine) partialBegin() *Message {
	const id, flag, name, txn, extension = 0, 1, 2, 3, 6 // positions on the stack
	s := m.stack
	if len(s) < extension || s[txn].v.kind != KindInt {
		return nil
	}
	args := Tuple(s[txn].v, Bytes(nil), Bytes(nil), Dict())
	begin, problem := messageOf([]Value{s[id].v, s[flag].v, s[name].v, args})
	if problem != "" || begin.Name != TPCBegin {
		return nil
	}
	return &begin
}

func (m *pickleMachine) run() (Value, error) {
	for {
		m.op = m.pos
		in, err := pickle.Scan(m.body, m.pos)
		if err != nil {
			if errors.Is(err, pickle.ErrUnknownOpcode) {
				return Value{}, m.fail("unsupported opcode")
			}
			return Value{}, m.fail("truncated pickle")
		}
		m.pos = in.Next
		if in.Op == pickle.Stop {
			break
		}
		if err := m.step(in.Op, in.Arg(m.body)); err != nil {
			return Value{}, err
		}
	}
	e, err := m.pop()
	if err != nil {
		return Value{}, err
	}
	e, err = m.use(e)
	if err == nil && e.v.hasGlobal() {
		err = m.fail("expected a value, found a class")
	}
	return e.v, err
}

// step executes one instruction. The most frequent opcodes come first.
func (m *pickleMachine) step(op byte, arg []byte) error {
	switch op {
	case pickle.ShortBinBytes, pickle.BinBytes, pickle.BinBytes8:
		return m.push(Value{kind: KindBytes, data: arg})
	case pickle.BinUnicode, pickle.ShortBinUnicode, pickle.BinUnicode8:
		if !validText(arg, true) {
			return m.fail("string is not valid UTF-8")
		}
		return m.push(Value{kind: KindText, data: arg})
	case pickle.Mark:
		if len(m.marks) >= m.maxItems {
			return m.fail("too many marks")
		}
		m.marks = append(m.marks, len(m.stack))
		return nil
	case pickle.EmptyTuple:
		return m.tuple(0)
	case pickle.Tuple1, pickle.Tuple2, pickle.Tuple3:
		return m.tuple(int(op-pickle.Tuple1) + 1)
	case pickle.None:
		return m.push(None())
	case pickle.NewTrue, pickle.NewFalse:
		return m.push(Bool(op == pickle.NewTrue))
	case pickle.BinInt1, pickle.BinInt2:
		return m.push(Int(int64(pickle.Uint(arg))))
	case pickle.BinInt, pickle.Long1, pickle.Long4:
		return m.push(signedInt(arg))
	case pickle.BinFloat:
		return m.push(Value{kind: KindFloat, num: binary.BigEndian.Uint64(arg)})
	case pickle.Tuple, pickle.List, pickle.Dict, pickle.PopMark:
		return m.fromMark(op)
	case pickle.EmptyList:
		return m.build(Value{kind: KindList})
	case pickle.EmptyDict:
		return m.build(Value{kind: KindDict})
	case pickle.Append, pickle.Appends, pickle.SetItem, pickle.SetItems:
		return m.extend(op)
	case pickle.Get, pickle.BinGet, pickle.LongBinGet, pickle.Put, pickle.BinPut, pickle.LongBinPut, pickle.Memoize:
		return m.memoOp(op, arg)
	case pickle.Global, pickle.StackGlobal, pickle.Reduce, pickle.NewObj, pickle.Build:
		return m.classOp(op, arg)
	case pickle.Int, pickle.Long, pickle.Float, pickle.String, pickle.Unicode, pickle.BinString, pickle.ShortBinString:
		return m.textOp(op, arg)
	case pickle.Proto, pickle.Frame, pickle.Pop, pickle.Dup:
		return m.controlOp(op, arg)
	}
	return m.fail("unsupported opcode")
}

// maxProtocol is the highest pickle protocol that a message may use.
const maxProtocol = 4

// controlOp executes the opcodes that create no value.
func (m *pickleMachine) controlOp(op byte, arg []byte) error {
	switch op {
	case pickle.Proto:
		if arg[0] > maxProtocol {
			return m.fail("pickle protocol is newer than 4")
		}
		return nil
	case pickle.Frame:
		if pickle.Uint(arg) > uint64(len(m.body)-m.pos) {
			return m.fail("truncated pickle")
		}
		return nil
	case pickle.Pop:
		if n := len(m.marks); n > 0 && m.marks[n-1] == len(m.stack) {
			m.marks = m.marks[:n-1]
			return nil
		}
		_, err := m.pop()
		return err
	}
	e, err := m.top()
	if err != nil {
		return err
	}
	return m.pushEntry(*e)
}

// push pushes a scalar.
func (m *pickleMachine) push(v Value) error {
	return m.pushEntry(entry{v: v, cost: cost{items: 1, bytes: int64(len(v.data))}})
}

func (m *pickleMachine) pushEntry(e entry) error {
	if len(m.stack) >= m.maxItems {
		return m.fail("too many values")
	}
	if e.cost.bytes > m.maxBytes {
		return m.fail("too many bytes")
	}
	m.stack = append(m.stack, e)
	return nil
}

// top returns the top of the stack, which must be above the last mark.
func (m *pickleMachine) top() (*entry, error) {
	floor := 0
	if n := len(m.marks); n > 0 {
		floor = m.marks[n-1]
	}
	if len(m.stack) <= floor {
		return nil, m.fail("the stack is empty")
	}
	return &m.stack[len(m.stack)-1], nil
}

func (m *pickleMachine) pop() (entry, error) {
	e, err := m.top()
	if err != nil {
		return entry{}, err
	}
	popped := *e
	m.stack = m.stack[:len(m.stack)-1]
	return popped, nil
}

// popMark removes the last mark, but not the entries above it, and returns its height.
func (m *pickleMachine) popMark() (int, error) {
	n := len(m.marks)
	if n == 0 {
		return 0, m.fail("no mark on the stack")
	}
	height := m.marks[n-1]
	m.marks = m.marks[:n-1]
	return height, nil
}

// memoOp executes an opcode that reads or writes the memo.
func (m *pickleMachine) memoOp(op byte, arg []byte) error {
	var key uint64
	switch op {
	case pickle.Memoize:
		key = uint64(len(m.memo))
	case pickle.Get, pickle.Put:
		n, ok := decimal(arg)
		if !ok || n < 0 || n > math.MaxUint32 {
			return m.fail("invalid memo index")
		}
		key = uint64(n)
	default:
		key = pickle.Uint(arg)
	}
	if op == pickle.Get || op == pickle.BinGet || op == pickle.LongBinGet {
		e, ok := m.memo[key]
		if !ok {
			return m.fail("unknown memo index")
		}
		return m.pushEntry(e)
	}
	e, err := m.top()
	if err != nil {
		return err
	}
	if m.memo == nil {
		m.memo = make(map[uint64]entry)
	}
	if len(m.memo) >= m.maxItems {
		return m.fail("too many values in the memo")
	}
	m.memo[key] = *e
	return nil
}

// textOp executes the opcodes of protocol 0 and for Python 2 strings.
func (m *pickleMachine) textOp(op byte, arg []byte) error {
	switch op {
	case pickle.BinString, pickle.ShortBinString:
		return m.ascii(arg)
	case pickle.Int:
		if s := string(arg); s == "00" || s == "01" {
			return m.push(Bool(s == "01"))
		}
		return m.decimal(arg)
	case pickle.Long:
		return m.decimal(bytes.TrimSuffix(arg, []byte("L")))
	case pickle.Float:
		f, err := strconv.ParseFloat(string(arg), 64)
		if err != nil {
			return m.fail("invalid float")
		}
		return m.push(Float(f))
	case pickle.Unicode:
		text, ok := pickle.UnescapeUnicode(arg)
		if !ok {
			return m.fail("invalid Unicode string")
		}
		return m.push(Value{kind: KindText, data: text})
	}
	text, ok := pickle.Unquote(arg)
	if !ok {
		return m.fail("invalid string")
	}
	return m.ascii(text)
}

// ascii pushes a Python 2 str, which may be text or bytes. ZEO under Python 3 treats it as text and
// disconnects unless it is ASCII. With Pickle2 it stays ambiguous.
func (m *pickleMachine) ascii(b []byte) error {
	if m.d.Encoding == Pickle2 {
		return m.push(Value{kind: KindText, num: isStr, data: b})
	}
	if !ascii(b) {
		return m.fail("Python 2 string is not ASCII")
	}
	return m.push(Value{kind: KindText, data: b})
}

func ascii(b []byte) bool {
	return !slices.ContainsFunc(b, func(c byte) bool { return c >= utf8.RuneSelf })
}

func (m *pickleMachine) decimal(arg []byte) error {
	if n, ok := decimal(arg); ok {
		return m.push(Int(n))
	}
	v, ok := bigDecimal(arg)
	if !ok {
		return m.fail("integer is invalid or too long")
	}
	return m.push(v)
}

func decimal(arg []byte) (int64, bool) {
	n, err := strconv.ParseInt(string(arg), 10, 64)
	return n, err == nil
}
