package pickleref

import (
	"encoding/binary"

	"github.com/zeoraid/raidstorage/internal/format/pickle"
	"github.com/zeoraid/raidstorage/storage"
)

// runFast executes the most frequent opcodes in one loop, with the same effects as step. It stops
// before any instruction that is rare, needs more memory or is invalid, which run then passes to
// step.
func (m *machine) runFast() {
	rec := m.record
	pos := m.pos
	stack := m.stack
	floor := m.floor()
loop:
	for pos < len(rec) {
		n, length := len(stack), 1
		switch op := rec[pos]; op {
		case pickle.BinPut, pickle.Memoize:
			index := int(m.memoLen)
			if op == pickle.BinPut {
				if length = 2; len(rec)-pos < length {
					break loop
				}
				index = int(rec[pos+1])
			}
			if n <= floor || !m.fastPut(index, stack[n-1]) {
				break loop
			}
		case pickle.BinGet:
			length = 2
			if len(rec)-pos < length || int(rec[pos+1]) >= len(m.memo) || !m.memo[rec[pos+1]].set || n == cap(stack) {
				break loop
			}
			stack = append(stack, m.memo[rec[pos+1]])
			stack[n].set = false
		case pickle.Mark:
			if len(m.marks) == cap(m.marks) || len(m.marks) >= maxStack {
				break loop
			}
			floor = n
			m.marks = append(m.marks, uint32(n))
		case pickle.Tuple2:
			if n-2 < floor {
				break loop
			}
			stack[n-2] = m.tuple(stack[n-2:])
			stack = stack[:n-1]
		case pickle.BinPersID:
			if n-1 < floor || !m.fastReference(stack[n-1]) {
				break loop
			}
			stack[n-1] = value{}
		case pickle.Append, pickle.Build:
			if n-1 <= floor {
				break loop
			}
			if op == pickle.Append {
				stack[n-2] = m.appended(stack[n-2], stack[n-1:])
			}
			stack = stack[:n-1]
		case pickle.SetItem:
			if n-2 <= floor {
				break loop
			}
			stack = stack[:n-2]
		case pickle.SetItems:
			outer := m.marks[:max(0, len(m.marks)-1)]
			if floor <= floorOf(outer) { // no mark, or no container below it
				break loop
			}
			stack, m.marks, floor = stack[:floor], outer, floorOf(outer)
		case pickle.Proto:
			if length = 2; len(rec)-pos < length || rec[pos+1] > maxProtocol {
				break loop
			}
		case pickle.Stop, pickle.Global:
			break loop
		default:
			var v value
			if v, length = literal(rec, pos); length == 0 || n == cap(stack) || n >= maxStack {
				break loop
			}
			stack = append(stack, v)
		}
		pos += length
	}
	m.pos, m.stack = pos, stack
}

// fastPut is like put for an existing memo index or the next one. It reports whether it applied.
func (m *machine) fastPut(index int, v value) bool {
	v.set = true
	switch {
	case index > len(m.memo):
		return false
	case index == len(m.memo):
		m.memo = append(m.memo, v)
		m.memoLen++
		return true
	case !m.memo[index].set:
		m.memoLen++
	}
	m.memo[index] = v
	return true
}

// fastReference records a reference if it has one of the usual forms, and reports whether it does.
func (m *machine) fastReference(id value) bool {
	if id.kind == kindTuple {
		id = m.nodes[id.start].first
	}
	if id.kind != kindBytes || id.end-id.start != 8 {
		return false
	}
	m.refs = append(m.refs, storage.OID(binary.BigEndian.Uint64(m.record[id.start:])))
	return true
}

// literal returns the value that the instruction at pos pushes, and the instruction's length. The
// length is 0 if the instruction is not a literal or is truncated.
func literal(rec []byte, pos int) (v value, length int) {
	left := len(rec) - pos
	switch op := rec[pos]; op {
	case pickle.None, pickle.NewTrue, pickle.NewFalse, pickle.EmptyDict, pickle.EmptySet, pickle.EmptyTuple:
		length = 1
	case pickle.EmptyList:
		v.kind, length = kindList, 1
	case pickle.BinInt1:
		length = 2
	case pickle.BinInt2:
		length = 3
	case pickle.BinInt:
		length = 5
	case pickle.BinFloat:
		length = 9
	case pickle.ShortBinBytes, pickle.ShortBinString, pickle.ShortBinUnicode:
		if left < 2 {
			return v, 0
		}
		length = 2 + int(rec[pos+1])
		v = value{kind: kindBytes, start: uint32(pos + 2), end: uint32(pos + length)}
		if op == pickle.ShortBinUnicode {
			v.kind = kindText
		}
	case pickle.BinBytes, pickle.BinString, pickle.BinUnicode:
		if left < 5 {
			return v, 0
		}
		n := binary.LittleEndian.Uint32(rec[pos+1:])
		if n > maxRecord {
			return v, 0
		}
		length = 5 + int(n)
		v = value{kind: kindBytes, start: uint32(pos + 5), end: uint32(pos + length)}
		if op == pickle.BinUnicode {
			v.kind = kindText
		}
	}
	if left < length {
		return value{}, 0
	}
	return v, length
}
