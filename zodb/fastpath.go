package zodb

import (
	"encoding/binary"

	"github.com/zeoraid/raidstorage/internal/format/pickle"
)

// runCommon executes the most frequent instructions without the scanner. It stops before any other
// instruction, and before one that would fail, so that run alone reports errors.
func (m *machine) runCommon() {
	const longest = 5 // an opcode and a 32-bit argument
	record, pos, stack := m.record, m.pos, m.stack
	limit := min(cap(stack)-len(stack), m.left.Values) + len(stack) // the stack must not move
instructions:
	for pos+longest <= len(record) && len(stack) < limit {
		in := (*[longest]byte)(record[pos:])
		var v any
		switch in[0] {
		case pickle.BinPut:
			if int(in[1]) != len(m.memo) || len(stack) == m.floor {
				break instructions
			}
			m.memo = append(m.memo, stack[len(stack)-1])
			pos += 2
			continue
		case pickle.Proto:
			if in[1] > highestProtocol {
				break instructions
			}
			pos += 2
			continue
		case pickle.BinUnicode:
			start, size := pos+longest, binary.LittleEndian.Uint32(in[1:])
			if uint64(size) > uint64(len(record)-start) {
				break instructions
			}
			pos = start + int(size)
			v = text[string](m, start, pos)
		case pickle.BinGet:
			if int(in[1]) >= len(m.memo) || mayNest(m.memo[in[1]]) {
				break instructions
			}
			v, pos = m.memo[in[1]], pos+2
		case pickle.BinInt:
			v, pos = int64(int32(binary.LittleEndian.Uint32(in[1:]))), pos+longest
		case pickle.BinInt1:
			v, pos = int64(in[1]), pos+2
		case pickle.NewTrue, pickle.NewFalse:
			v, pos = in[0] == pickle.NewTrue, pos+1
		case pickle.EmptyDict:
			v, pos = &Dict{}, pos+1
		case pickle.None:
			pos++
		default:
			break instructions
		}
		stack = append(stack, v)
	}
	m.left.Values -= len(stack) - len(m.stack)
	m.pos, m.stack = pos, m.stack[:len(stack)]
}

// surelyWithinLimits reports whether the finished record is so simple that it needs no measuring.
// Unless a container is shared, each push adds at most two levels and four values, as for a set. Its
// text is at most twice as long as the record, or the name of a class that the opcode implies.
func (m *machine) surelyWithinLimits() bool {
	const longestImplicitClass = 32
	pushes := m.limits.Values - m.left.Values
	if m.sharesContainer || 2*pushes > m.limits.Depth || 4*pushes > m.limits.Values {
		return false
	}
	return int64(pushes)*(2*int64(len(m.record))+longestImplicitClass) <= int64(m.limits.Bytes)
}
