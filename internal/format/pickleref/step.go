package pickleref

import (
	"bytes"
	"encoding/binary"
	"strconv"
	"unicode/utf8"

	"github.com/zeoraid/raidstorage/internal/format/pickle"
	"github.com/zeoraid/raidstorage/storage"
)

// maxProtocol is the highest pickle protocol that exists.
const maxProtocol = 5

// step executes any instruction except STOP.
func (m *machine) step(in pickle.Instruction) error {
	switch op := in.Op; op {
	case pickle.Proto:
		if m.record[in.Start] > maxProtocol {
			return m.fail("unknown pickle protocol")
		}
	case pickle.Frame, pickle.ReadOnlyBuffer:
	case pickle.Mark:
		if len(m.marks) >= maxStack {
			return m.fail("too many marks on the stack")
		}
		m.marks = append(m.marks, uint32(len(m.stack)))

	case pickle.None, pickle.NewTrue, pickle.NewFalse, pickle.Int, pickle.Long, pickle.Float, pickle.BinInt, pickle.BinInt1, pickle.BinInt2, pickle.BinFloat,
		pickle.Long1, pickle.Long4, pickle.Ext1, pickle.Ext2, pickle.Ext4, pickle.EmptyDict, pickle.EmptySet, pickle.EmptyTuple, pickle.ByteArray8:
		return m.push(value{})
	case pickle.BinBytes, pickle.ShortBinBytes, pickle.BinBytes8, pickle.BinString, pickle.ShortBinString:
		return m.push(value{kind: kindBytes, start: uint32(in.Start), end: uint32(in.End)})
	case pickle.BinUnicode, pickle.ShortBinUnicode, pickle.BinUnicode8:
		return m.push(value{kind: kindText, start: uint32(in.Start), end: uint32(in.End)})
	case pickle.String:
		return m.push(m.decode(kindScratchBytes, pickle.Unquote, in))
	case pickle.Unicode:
		return m.push(m.decode(kindScratchText, pickle.UnescapeUnicode, in))
	case pickle.EmptyList:
		return m.push(value{kind: kindList})

	case pickle.Pop:
		return m.popOrMark()
	case pickle.Dup:
		return m.replace(1, func(top []value) value { return top[0] }, true)
	case pickle.Append:
		if n := len(m.stack); n-1 > m.floor() {
			m.stack[n-2] = m.appended(m.stack[n-2], m.stack[n-1:])
		}
		return m.shrink(1)
	case pickle.Build:
		return m.shrink(1)
	case pickle.SetItem:
		return m.shrink(2)
	case pickle.Appends, pickle.SetItems, pickle.AddItems: // into the container below the mark
		return m.extend(op)
	case pickle.PopMark:
		_, err := m.popMark()
		return err
	case pickle.NewObj:
		return m.replace(2, opaque, false)
	case pickle.NewObjEx:
		return m.replace(3, opaque, false)
	case pickle.Tuple1, pickle.Tuple2, pickle.Tuple3:
		return m.replace(int(op-pickle.Tuple1)+1, m.tuple, false)
	case pickle.Reduce:
		return m.replace(2, m.call, false)
	case pickle.StackGlobal:
		return m.replace(2, m.stackGlobal, false)
	case pickle.Tuple, pickle.List, pickle.Dict, pickle.FrozenSet, pickle.Obj, pickle.Inst:
		return m.collect(op)
	case pickle.Global:
		return m.push(m.global(in))

	case pickle.PersID, pickle.BinPersID:
		return m.persistent(in)
	case pickle.Get, pickle.Put, pickle.BinGet, pickle.BinPut, pickle.LongBinGet, pickle.LongBinPut, pickle.Memoize:
		return m.memoStep(in)
	case pickle.NextBuffer:
		return m.fail("out-of-band buffers are not supported")
	}
	return nil
}

func opaque([]value) value { return value{} }

// popOrMark executes POP, which removes a mark if that is on top.
func (m *machine) popOrMark() error {
	if n := len(m.marks); n > 0 && int(m.marks[n-1]) == len(m.stack) {
		m.marks = m.marks[:n-1]
		return nil
	}
	if !m.drop(1) {
		return m.fail("too few values on the stack")
	}
	return nil
}

// shrink pops n values into the container below them, which must exist.
func (m *machine) shrink(n int) error {
	if len(m.stack)-n <= m.floor() {
		return m.fail("too few values on the stack")
	}
	m.drop(n)
	return nil
}

// extend pops the values above the mark into the container below it, which must exist.
func (m *machine) extend(op byte) error {
	items, err := m.popMark()
	if err == nil {
		err = m.shrink(0)
	}
	if top := len(m.stack) - 1; err == nil && op == pickle.Appends {
		m.stack[top] = m.appended(m.stack[top], items)
	}
	return err
}

// replace pushes result of the top n values. It pops them first unless keep is set.
func (m *machine) replace(n int, result func([]value) value, keep bool) error {
	if len(m.stack)-n < m.floor() {
		return m.fail("too few values on the stack")
	}
	v := result(m.stack[len(m.stack)-n:])
	if !keep {
		m.drop(n)
	}
	return m.push(v)
}

// collect replaces the values above the mark with one value.
func (m *machine) collect(op byte) error {
	items, err := m.popMark()
	if err != nil {
		return err
	}
	switch op {
	case pickle.Tuple:
		return m.push(m.tuple(items))
	case pickle.List:
		return m.push(m.appended(value{kind: kindList}, items))
	case pickle.Obj:
		if len(items) == 0 {
			return m.fail("object has no class")
		}
	}
	return m.push(value{})
}

func (m *machine) memoStep(in pickle.Instruction) error {
	index := uint64(m.memoLen) // for MEMOIZE
	switch in.Op {
	case pickle.Get, pickle.Put:
		var err error
		if index, err = strconv.ParseUint(string(in.Arg(m.record)), 10, 32); err != nil {
			return m.fail("memo index is not a number")
		}
	case pickle.Memoize:
	default:
		index = pickle.Uint(in.Arg(m.record))
	}
	switch in.Op {
	case pickle.Get, pickle.BinGet, pickle.LongBinGet:
		return m.get(index)
	}
	return m.put(index)
}

// global returns the global that a GLOBAL instruction names.
func (m *machine) global(in pickle.Instruction) value {
	lf := in.Start + bytes.IndexByte(in.Arg(m.record), '\n')
	return m.node(kindGlobal, node{
		first:  value{kind: kindText, start: uint32(in.Start), end: uint32(lf)},
		second: value{kind: kindText, start: uint32(lf + 1), end: uint32(in.End)},
	})
}

func (m *machine) stackGlobal(names []value) value {
	if !names[0].isText() || !names[1].isText() {
		return value{}
	}
	return m.node(kindGlobal, node{names[0], names[1]})
}

// call executes REDUCE. Only _codecs.encode(text, 'latin1') matters, which is how Python 3 writes
// bytes in protocol 2 and below.
func (m *machine) call(items []value) value {
	if items[1].kind != kindTuple || !m.isGlobal(items[0], "_codecs", "encode") {
		return value{}
	}
	args := m.nodes[items[1].start]
	if codec := string(m.text(args.second)); codec != "latin1" && codec != "latin-1" {
		return value{}
	}
	text := m.text(args.first)
	if len(text) > 2*8 { // too long for an oid, at two UTF-8 bytes per character
		return value{}
	}
	latin, ok := appendLatin1(nil, text)
	if !ok {
		return value{}
	}
	return m.keep(kindScratchBytes, latin)
}

// decode decodes an escaped string of protocol 0 into scratch. A string that is malformed, or too
// long to matter, is opaque.
func (m *machine) decode(k kind, unescape func([]byte) ([]byte, bool), in pickle.Instruction) value {
	if in.End-in.Start > 4*maxScratch {
		return value{}
	}
	content, ok := unescape(in.Arg(m.record))
	if !ok {
		return value{}
	}
	return m.keep(k, content)
}

// keep copies a decoded string into scratch.
func (m *machine) keep(k kind, content []byte) value {
	start := len(m.scratch)
	m.scratch = append(m.scratch, content...)
	return value{kind: k, start: uint32(start), end: uint32(len(m.scratch))}
}

// appendLatin1 converts UTF-8 text to Latin-1, and reports whether that is possible.
func appendLatin1(dst, text []byte) ([]byte, bool) {
	for len(text) > 0 {
		r, n := utf8.DecodeRune(text)
		if r > 0xff || r == utf8.RuneError && n < 2 {
			return dst, false
		}
		dst, text = append(dst, byte(r)), text[n:]
	}
	return dst, true
}

// persistent consumes a persistent id and pushes an opaque object. It records the id if it is a
// strong reference.
func (m *machine) persistent(in pickle.Instruction) error {
	id := value{kind: kindBytes, start: uint32(in.Start), end: uint32(in.End)} // PERSID's line
	if in.Op == pickle.BinPersID {
		var ok bool
		if id, ok = m.pop(); !ok {
			return m.fail("too few values on the stack")
		}
	}
	if id.kind == kindList { // weak, or into another database
		m.noteForeign(id)
	}
	if m.anyID || id.kind == kindList {
		m.omitted = true
		return m.push(value{})
	}
	if id.kind == kindTuple {
		id = m.nodes[id.start].first
	}
	oid, problem := m.oid(id)
	if problem != "" {
		return m.fail(problem)
	}
	m.refs = append(m.refs, oid)
	return m.push(value{})
}

// oid returns the oid that v holds, or why it holds none.
func (m *machine) oid(v value) (oid storage.OID, problem string) {
	if !v.isText() {
		return 0, "persistent id has an unknown format"
	}
	raw := m.text(v)
	if v.kind == kindText || v.kind == kindScratchText {
		var buf [8]byte
		latin, ok := appendLatin1(buf[:0], raw[:min(len(raw), 17)])
		if !ok {
			return 0, "persistent id is not a byte string"
		}
		raw = latin
	}
	if len(raw) != 8 {
		return 0, "oid is not 8 bytes long"
	}
	return storage.OID(binary.BigEndian.Uint64(raw)), ""
}
