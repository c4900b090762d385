package btrees

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"github.com/zeoraid/raidstorage/internal/pickleref"
)

// The opcodes that picklers write for plain data, with the names of Python's pickletools.
const (
	opMark           = '('
	opStop           = '.'
	opBinBytes       = 'B'
	opShortBinBytes  = 'C'
	opBinFloat       = 'G'
	opInt            = 'I'
	opBinInt         = 'J'
	opBinInt1        = 'K'
	opLong           = 'L'
	opBinInt2        = 'M'
	opNone           = 'N'
	opBinPersID      = 'Q'
	opBinString      = 'T'
	opShortBinString = 'U'
	opBinUnicode     = 'X'
	opAppend         = 'a'
	opGlobal         = 'c'
	opAppends        = 'e'
	opBinGet         = 'h'
	opLongBinGet     = 'j'
	opBinPut         = 'q'
	opLongBinPut     = 'r'
	opTuple          = 't'
	opEmptyTuple     = ')'
	opEmptyList      = ']'
	opProto          = 0x80
	opTuple1         = 0x85
	opTuple2         = 0x86
	opTuple3         = 0x87
	opNewTrue        = 0x88
	opNewFalse       = 0x89
	opLong1          = 0x8a
	opLong4          = 0x8b
)

// Buckets have some hundred items. Records beyond these bounds go the slow way.
const (
	maxBytes  = 16 << 20 // of a record, with all that is shared in it as often as it occurs
	maxValues = 1 << 17
	maxDepth  = 50
	maxInt    = 1 << 10 // bytes of an int
)

var errCut = errors.New("the record is truncated")

// record is an object's record: two pickles with one memo.
type record struct {
	protocol int // 0 if it does not say: 0 or 1
	class    class
	meta     *value // the class, or class and arguments
	state    *value
}

// reader runs the opcodes of a record.
type reader struct {
	data   []byte // what is left
	stack  []*value
	marks  []int // heights of the stack
	memo   map[uint32]*value
	pushed int
}

func read(data []byte) (*record, error) {
	data, err := pickleref.Plain(data)
	if err != nil {
		return nil, err
	}
	if len(data) > maxBytes {
		return nil, errors.New("the record is too long")
	}
	m := &reader{data: data, memo: make(map[uint32]*value)}
	r := &record{}
	if r.protocol, r.meta, err = m.pickle(); err != nil {
		return nil, err
	}
	if r.class, err = classOfMeta(r.meta); err != nil { // most conflicts of other classes end here
		return nil, err
	}
	second, state, err := m.pickle()
	if err != nil {
		return nil, err
	}
	if second != r.protocol || len(m.data) > 0 {
		return nil, errors.New("the record is not two pickles of the same protocol")
	}
	r.state = state
	return r, nil
}

// classOfMeta reads a class, or (class, None), where a class may be (module, name).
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

// pickle runs one pickle.
func (m *reader) pickle() (protocol int, v *value, err error) {
	if len(m.data) >= 2 && m.data[0] == opProto {
		if protocol = int(m.data[1]); protocol != 2 && protocol != 3 {
			return 0, nil, fmt.Errorf("unsupported pickle protocol %d", protocol)
		}
		m.data = m.data[2:]
	}
	m.stack, m.marks = m.stack[:0], m.marks[:0]
	for {
		if len(m.data) == 0 {
			return 0, nil, errCut
		}
		op := m.data[0]
		if op == opStop {
			break
		}
		if err := m.step(op); err != nil {
			return 0, nil, err
		}
	}
	m.data = m.data[1:]
	if len(m.stack) != 1 || len(m.marks) > 0 {
		return 0, nil, errors.New("pickle does not contain exactly one value")
	}
	return protocol, m.stack[0], nil
}

func (m *reader) step(op byte) error {
	switch op {
	case opMark:
		m.data = m.data[1:]
		m.marks = append(m.marks, len(m.stack))
		return nil
	case opBinPut, opLongBinPut, opBinGet, opLongBinGet:
		return m.memoize(op)
	case opEmptyTuple:
		m.data = m.data[1:]
		return m.push(&value{kind: kindTuple})
	case opEmptyList:
		m.data = m.data[1:]
		return m.push(&value{kind: kindList})
	case opTuple, opTuple1, opTuple2, opTuple3, opBinPersID, opAppend, opAppends:
		m.data = m.data[1:]
		return m.gather(op)
	}
	v, err := m.scalar(op)
	if err != nil {
		return err
	}
	return m.push(v)
}

func (m *reader) push(v *value) error {
	if m.pushed++; m.pushed > maxValues {
		return errors.New("too many values")
	}
	m.stack = append(m.stack, v)
	return nil
}

// pop takes n values from the stack, or all above the innermost mark if n is negative.
func (m *reader) pop(n int) ([]*value, error) {
	floor := 0
	if len(m.marks) > 0 {
		floor = m.marks[len(m.marks)-1]
	}
	at := len(m.stack) - n
	if n < 0 {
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

// gather makes a tuple, a list or a reference of what is on the stack.
func (m *reader) gather(op byte) error {
	n := -1
	switch op {
	case opTuple1, opTuple2, opTuple3:
		n = int(op) - opTuple1 + 1
	case opBinPersID, opAppend:
		n = 1
	}
	items, err := m.pop(n)
	if err != nil {
		return err
	}
	switch op {
	case opBinPersID:
		v := &value{kind: kindReference}
		if err := v.extend(items); err != nil {
			return err
		}
		return m.push(v)
	case opAppend, opAppends:
		list, err := m.pop(1)
		if err != nil {
			return err
		}
		// One that is part of something would change there, too, or be part of itself.
		if list[0].kind != kindList || list[0].closed {
			return errors.New("no list to append to")
		}
		if err := list[0].extend(items); err != nil {
			return err
		}
		m.stack = append(m.stack, list[0])
		return nil
	}
	v := &value{kind: kindTuple}
	if err := v.extend(items); err != nil {
		return err
	}
	return m.push(v)
}

// extend adds items to a value that nothing contains yet.
func (v *value) extend(items []*value) error {
	for _, item := range items {
		item.closed = true
		v.size += item.size + len(item.raw) + 1
		v.depth = max(v.depth, item.depth+1)
		if v.size > maxBytes || v.depth > maxDepth {
			return errors.New("the record is too large or too deeply nested")
		}
	}
	v.items = append(v.items, items...)
	return nil
}

func (m *reader) memoize(op byte) error {
	width := 1
	if op == opLongBinPut || op == opLongBinGet {
		width = 4
	}
	arg, err := m.take(1, width)
	if err != nil {
		return err
	}
	index := uint32(arg[0])
	if width == 4 {
		index = binary.LittleEndian.Uint32(arg)
	}
	if op == opBinGet || op == opLongBinGet {
		v, ok := m.memo[index]
		if !ok {
			return errors.New("unknown memo index")
		}
		v.closed = true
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
