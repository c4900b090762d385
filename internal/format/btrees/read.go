package btrees

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"math/big"
	"slices"
	"unicode/utf8"

	"github.com/zeoraid/raidstorage/internal/format/pickle"
	"github.com/zeoraid/raidstorage/internal/format/pickleref"
)

// A bucket has a few hundred items. Records beyond these limits are not merged.
const (
	maxBytes  = 16 << 20 // size of a record with shared values expanded
	maxValues = 1 << 17
	maxDepth  = 50
	maxInt    = 1 << 10 // size of an int, in bytes
)

var errTooMany = errors.New("the record has too many values")

// record is an object record: two pickles that share a memo.
type record struct {
	protocol int // 0 for protocols 0 and 1, which have no header
	class    class
	meta     *value // the class, or class and arguments
	state    *value
}

// reader executes the pickles of a record.
type reader struct {
	data   []byte // the unread input
	stack  []*value
	marks  []int // stack heights
	memo   map[uint32]*value
	pushed int

	limit      int  // for the size of the record, also with shared values expanded
	surrogates bool // strings may have lone surrogates, which are not valid UTF-8
}

// read parses a record for a merge. An error is final if the record is of a BTrees class, because any change may
// hide in a state that cannot be read.
func read(data []byte) (*record, error) {
	return (&reader{limit: maxBytes}).read(data, classOfMeta)
}

// read parses a record whose class classify accepts.
func (m *reader) read(data []byte, classify func(meta *value) (class, error)) (*record, error) {
	data, err := pickleref.Prefix(data, m.limit+1)
	if err != nil {
		return nil, err
	}
	m.data, m.memo = data, make(map[uint32]*value)
	r := &record{}
	if r.protocol, r.meta, err = m.run(); err != nil {
		return nil, err
	}
	if r.class, err = classify(r.meta); err != nil { // rejects most other classes before their state is read
		return nil, err
	}
	if len(data) > m.limit {
		return nil, finalError{errors.New("the record is too long")}
	}
	second, state, err := m.run()
	if err != nil {
		return nil, finalError{err}
	}
	if second != r.protocol || len(m.data) > 0 {
		return nil, finalError{errors.New("the record is not two pickles of the same protocol")}
	}
	r.state = state
	return r, nil
}

// classOfMeta decodes a class or (class, None). The class may be given as (module, name).
func classOfMeta(meta *value) (class, error) {
	named := meta
	if meta.kind == kindTuple && len(meta.items) == 2 {
		if args := meta.items[1]; args.kind == kindNone || args.kind == kindTuple && len(args.items) == 0 {
			named = meta.items[0]
		}
	}
	var module, name []byte
	switch {
	case named.kind == kindGlobal:
		module, name, _ = bytes.Cut(named.text, []byte("\n"))
	case named.kind == kindTuple && named != meta && len(named.items) == 2:
		module, name = named.items[0].text, named.items[1].text
	}
	c, ok := classOf(string(module), string(name))
	if !ok {
		return class{}, errors.New("the object is not of a BTrees class")
	}
	return c, nil
}

// run executes one pickle.
func (m *reader) run() (protocol int, v *value, err error) {
	if len(m.data) >= 2 && m.data[0] == pickle.Proto {
		if protocol = int(m.data[1]); protocol != 2 && protocol != 3 {
			return 0, nil, fmt.Errorf("unsupported pickle protocol %d", protocol)
		}
		m.data = m.data[2:]
	}
	m.stack, m.marks = m.stack[:0], m.marks[:0]
	for {
		in, err := pickle.Scan(m.data, 0)
		if errors.Is(err, pickle.ErrUnknownOpcode) {
			return 0, nil, unsupported(m.data[0])
		} else if err != nil {
			return 0, nil, errors.New("the record is truncated")
		}
		raw := m.data[:in.Next]
		m.data = m.data[in.Next:]
		if in.Op == pickle.Stop {
			break
		}
		if err := m.step(in.Op, in.Arg(raw), raw); err != nil {
			return 0, nil, err
		}
	}
	if len(m.stack) != 1 || len(m.marks) > 0 {
		return 0, nil, errors.New("pickle does not contain exactly one value")
	}
	return protocol, m.stack[0], nil
}

// step executes one instruction, whose whole encoding is raw.
func (m *reader) step(op byte, arg, raw []byte) error {
	switch op {
	case pickle.Mark:
		m.marks = append(m.marks, len(m.stack))
		return nil
	case pickle.BinPut, pickle.LongBinPut, pickle.BinGet, pickle.LongBinGet:
		return m.memoize(op, uint32(pickle.Uint(arg)))
	case pickle.EmptyTuple:
		return m.push(&value{kind: kindTuple})
	case pickle.EmptyList:
		return m.push(&value{kind: kindList})
	case pickle.EmptyDict:
		return m.push(&value{kind: kindDict})
	case pickle.Tuple:
		return m.gather(&value{kind: kindTuple}, toMark)
	case pickle.Tuple1, pickle.Tuple2, pickle.Tuple3:
		return m.gather(&value{kind: kindTuple}, int(op)-pickle.Tuple1+1)
	case pickle.BinPersID:
		return m.gather(&value{kind: kindReference}, 1)
	case pickle.Reduce, pickle.NewObj:
		return m.gather(&value{kind: kindInstance, op: op}, 2)
	case pickle.Obj: // an instance of an old-style class
		return m.gather(&value{kind: kindInstance, op: op}, toMark)
	case pickle.Append, pickle.Build:
		return m.update(op, 1)
	case pickle.SetItem:
		return m.update(op, 2)
	case pickle.Appends, pickle.SetItems:
		return m.update(op, toMark)
	}
	if op == pickle.BinUnicode && !m.surrogates && !utf8.Valid(arg) {
		return errors.New("string is not valid UTF-8")
	}
	v, err := scalar(op, arg, raw)
	if err != nil {
		return err
	}
	return m.push(v)
}

func (m *reader) push(v *value) error {
	if m.pushed++; m.pushed > maxValues {
		return errTooMany
	}
	m.stack = append(m.stack, v)
	return nil
}

// toMark stands for the number of values above the innermost mark.
const toMark = -1

// pop takes n values from the stack.
func (m *reader) pop(n int) ([]*value, error) {
	floor := 0
	if len(m.marks) > 0 {
		floor = m.marks[len(m.marks)-1]
	}
	at := len(m.stack) - n
	if n == toMark {
		if len(m.marks) == 0 {
			return nil, errors.New("no mark on the stack")
		}
		at = floor
		m.marks = m.marks[:len(m.marks)-1]
	}
	if at < floor {
		return nil, errors.New("too few values")
	}
	items := slices.Clone(m.stack[at:])
	m.stack = m.stack[:at]
	return items, nil
}

// gather pushes v with the top n values as its items.
func (m *reader) gather(v *value, n int) error {
	items, err := m.pop(n)
	if err != nil {
		return err
	}
	if err := m.extend(v, items); err != nil {
		return err
	}
	return m.push(v)
}

// update adds the top n values to the list, dict or instance below them.
func (m *reader) update(op byte, n int) error {
	items, err := m.pop(n)
	if err != nil {
		return err
	}
	top, err := m.pop(1)
	if err != nil {
		return err
	}
	v := top[0]
	pairs := op == pickle.SetItem || op == pickle.SetItems
	switch {
	case v.closed: // a change would also affect the containers of v, or create a cycle
		return errors.New("a value contains itself")
	case pairs && len(items)%2 != 0:
		return errors.New("key has no value")
	case v.kind == kindInstance:
		if m.pushed++; m.pushed > maxValues {
			return errTooMany
		}
		u := &value{kind: kindUpdate, op: op}
		if err := m.extend(u, items); err != nil {
			return err
		}
		items = []*value{u}
	case op == pickle.Build, pairs && v.kind != kindDict, !pairs && v.kind != kindList:
		return fmt.Errorf("pickle opcode %#x does not apply to its value", op)
	}
	m.stack = append(m.stack, v)
	return m.extend(v, items)
}

// extend adds items to a value that is not in a container yet.
func (m *reader) extend(v *value, items []*value) error {
	for _, item := range items {
		item.closed = true
		v.global = v.global || item.global && v.kind != kindReference
		v.size += item.size + len(item.raw) + 1
		v.depth = max(v.depth, item.depth+1)
		if v.size > m.limit || v.depth > maxDepth {
			return errors.New("the record is too large or too deeply nested")
		}
	}
	v.items = append(v.items, items...)
	return nil
}

func (m *reader) memoize(op byte, index uint32) error {
	if op == pickle.BinGet || op == pickle.LongBinGet {
		v, ok := m.memo[index]
		if !ok {
			return errors.New("unknown memo index")
		}
		v.closed, v.shared = true, true
		return m.push(v)
	}
	top, err := m.pop(1)
	if err != nil {
		return err
	}
	m.stack = append(m.stack, top[0])
	m.memo[index] = top[0]
	return nil
}

func unsupported(op byte) error { return fmt.Errorf("unsupported pickle opcode %#x", op) }

// scalar decodes a value that contains no others. The value keeps its encoding, raw, so that it is
// written back unchanged.
func scalar(op byte, arg, raw []byte) (*value, error) {
	v := &value{raw: raw}
	switch op {
	case pickle.None:
	case pickle.NewFalse:
		v.kind = kindBool
	case pickle.NewTrue:
		v.kind, v.int = kindBool, 1
	case pickle.BinInt:
		v.kind, v.int = kindInt, int64(int32(pickle.Uint(arg)))
	case pickle.BinInt1, pickle.BinInt2:
		v.kind, v.int = kindInt, int64(pickle.Uint(arg))
	case pickle.Int, pickle.Long, pickle.Long1, pickle.Long4:
		return v, v.setInteger(op, arg)
	case pickle.BinFloat:
		v.kind, v.text, v.float = kindFloat, arg, math.Float64frombits(binary.BigEndian.Uint64(arg))
	case pickle.ShortBinBytes, pickle.BinBytes:
		v.kind, v.text = kindBytes, arg
	case pickle.ShortBinString, pickle.BinString:
		v.kind, v.text = kindString, arg
	case pickle.BinUnicode:
		v.kind, v.text = kindText, arg
	case pickle.Global:
		v.kind, v.text, v.global = kindGlobal, arg, true
	default:
		return nil, unsupported(op)
	}
	return v, nil
}

// setInteger decodes an integer of variable length.
func (v *value) setInteger(op byte, arg []byte) (err error) {
	var n *big.Int
	switch {
	case len(arg) > maxInt:
		return errors.New("number is too long")
	case op == pickle.Long1 || op == pickle.Long4:
		n = pickle.BigInt(arg)
	case op == pickle.Long:
		n, err = decimal(bytes.TrimSuffix(arg, []byte("L")))
	case string(arg) == "00" || string(arg) == "01": // False and True in protocols 0 and 1
		v.kind, v.int = kindBool, int64(arg[1]-'0')
		return nil
	default:
		n, err = decimal(arg)
	}
	if err != nil {
		return err
	}
	v.kind = kindInt
	if n.IsInt64() {
		v.int = n.Int64()
	} else {
		v.big = n
	}
	return nil
}

func decimal(b []byte) (*big.Int, error) {
	digits := bytes.TrimPrefix(b, []byte("-"))
	if len(digits) == 0 || bytes.ContainsFunc(digits, func(r rune) bool { return r < '0' || r > '9' }) {
		return nil, errors.New("not a number")
	}
	n, _ := new(big.Int).SetString(string(b), 10)
	return n, nil
}
