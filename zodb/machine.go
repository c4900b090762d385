package zodb

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/maphash"
	"math"
	"strconv"

	"github.com/zeoraid/raidstorage/internal/format/pickle"
)

const (
	highestProtocol = 5
	// A record of at most smallRecord bytes cannot build enough to reach maxBuilt.
	smallRecord = 256 << 10
)

var (
	errStack     = errors.New("an operand is missing")
	errOperand   = errors.New("an operand has the wrong type")
	errMemo      = errors.New("invalid memo index")
	errReference = errors.New("the persistent id has an unknown format")
)

// machine runs the two pickles of a record, which share a memo. An operation that fails sets err
// and returns a zero value, and the machine stops after that instruction.
type machine struct {
	record []byte
	copied string // of record, while interned is nil
	pos    int
	err    error

	stack  []any
	floor  int   // the height of the stack at the last mark
	floors []int // the floors below it
	memo   []any

	limits          bounds
	left            Limits
	instances       int
	sharesContainer bool

	records  int // decoded so far, up to internAfter
	interned *interned
}

// unset fills the gaps in the memo, where nil is None.
type unset struct{}

func (m *machine) start(record []byte, limits bounds) {
	pushed := m.limits.Values - m.left.Values
	m.stack, m.memo = recycle(m.stack[:min(pushed, cap(m.stack))]), recycle(m.memo)
	m.record, m.pos, m.err = record, 0, nil
	m.limits = limits
	m.left = limits.Limits
	m.instances = 0
	m.sharesContainer = false
	if m.records < internAfter {
		m.records++
		m.copied = string(record)
	} else if m.interned == nil {
		m.copied, m.interned = "", &interned{seed: maphash.MakeSeed()}
	}
}

// recycle returns an empty slice that keeps none of the used values alive.
func recycle(used []any) []any {
	const initial, largest = 32, 1 << 14
	if used == nil || cap(used) > largest {
		return make([]any, 0, initial)
	}
	clear(used)
	return used[:0]
}

func (m *machine) fail(err error) {
	if m.err == nil {
		m.err = err
	}
}

// run returns the value of the next pickle.
func (m *machine) run() (any, error) {
	m.stack, m.floors, m.floor = m.stack[:0], m.floors[:0], 0
	for {
		m.runCommon()
		in, err := pickle.Scan(m.record, m.pos)
		if err != nil {
			return nil, m.positioned(err)
		}
		switch arg := m.record[in.Start:in.End]; in.Op {
		case pickle.Stop:
			if result := m.pop(); m.err == nil {
				m.pos = in.Next
				return result, nil
			}
		case pickle.Proto:
			if arg[0] > highestProtocol {
				m.fail(fmt.Errorf("unknown protocol %d", arg[0]))
			}
		case pickle.Mark:
			m.left.Values--
			m.floors, m.floor = append(m.floors, m.floor), len(m.stack)
		case pickle.BinPut, pickle.LongBinPut:
			m.put(pickle.Uint(arg))
		case pickle.BinGet, pickle.LongBinGet:
			m.get(pickle.Uint(arg))
		case pickle.None:
			m.push(nil)
		case pickle.NewTrue, pickle.NewFalse:
			m.push(in.Op == pickle.NewTrue)
		case pickle.BinInt, pickle.BinInt1, pickle.BinInt2:
			m.push(int64(int32(pickle.Uint(arg))))
		case pickle.BinFloat:
			m.push(math.Float64frombits(binary.BigEndian.Uint64(arg)))
		case pickle.BinUnicode, pickle.ShortBinUnicode, pickle.BinUnicode8:
			m.push(text[string](m, in.Start, in.End))
		case pickle.BinBytes, pickle.ShortBinBytes, pickle.BinBytes8:
			m.push(Bytes(m.substring(in.Start, in.End)))
		case pickle.BinString, pickle.ShortBinString:
			m.push(text[Str](m, in.Start, in.End))
		case pickle.Global:
			m.push(m.global(in.Start, in.End))
		case pickle.BinPersID:
			m.pushRef(m.pop())
		case pickle.EmptyTuple:
			m.push(Tuple(nil))
		case pickle.Tuple1, pickle.Tuple2, pickle.Tuple3:
			m.push(Tuple(clone(m.take(int(in.Op-pickle.Tuple1) + 1))))
		case pickle.Tuple:
			m.push(Tuple(clone(m.takeMarked())))
		default:
			m.stepMutable(in)
		}
		if m.err != nil {
			return nil, m.positioned(m.err)
		}
		if m.left.Values < 0 || m.left.Bytes < 0 {
			return nil, m.limits.exceeded(m.left)
		}
		if len(m.record) > smallRecord && m.built() > m.limits.built {
			return nil, fmt.Errorf("the values of the record need more than %d MiB of memory", m.limits.built>>20)
		}
		m.pos = in.Next
	}
}

func (m *machine) positioned(err error) error {
	return fmt.Errorf("cannot unpickle the record at byte %d: %w", m.pos, err)
}

// stepMutable executes the usual instructions for lists, dicts and instances.
func (m *machine) stepMutable(in pickle.Instruction) {
	switch in.Op {
	case pickle.EmptyList:
		m.push(&List{})
	case pickle.Append:
		m.appendItems(m.take(1))
	case pickle.Appends:
		m.appendItems(m.takeMarked())
	case pickle.EmptyDict:
		m.push(&Dict{})
	case pickle.SetItem:
		m.setItems(m.take(2))
	case pickle.SetItems:
		m.setItems(m.takeMarked())
	case pickle.NewObj:
		args := operand[Tuple](m, m.pop())
		m.instances++
		m.push(&Instance{Callable: m.pop(), New: true, Args: args})
	case pickle.Reduce:
		args := operand[Tuple](m, m.pop())
		m.pushCall(m.pop(), args)
	case pickle.Build:
		state := m.pop()
		if v, ok := m.top().(*Instance); ok && v.State == nil {
			v.State = state
		} else {
			m.fail(errOperand)
		}
	default:
		m.stepRare(in)
	}
}

// stepRare executes the remaining instructions, most of which protocol 3 does not use.
func (m *machine) stepRare(in pickle.Instruction) {
	switch arg := in.Arg(m.record); in.Op {
	case pickle.Frame:
	case pickle.Long1, pickle.Long4, pickle.Int, pickle.Long, pickle.Float, pickle.String, pickle.Unicode:
		v, err := literal(in.Op, arg, m.limits.integer)
		m.fail(err)
		m.push(v)
	case pickle.Memoize:
		m.put(uint64(len(m.memo)))
	case pickle.Put:
		m.put(m.decimalIndex(arg))
	case pickle.Get:
		m.get(m.decimalIndex(arg))
	case pickle.Dup:
		m.share(m.top())
	case pickle.Pop:
		if len(m.stack) > m.floor {
			m.pop()
		} else {
			m.takeMarked()
		}
	case pickle.PopMark:
		m.takeMarked()
	case pickle.List:
		m.push(&List{clone(m.takeMarked())})
	case pickle.Dict:
		items := clone(m.takeMarked())
		m.push(&Dict{})
		m.setItems(items)
	case pickle.PersID:
		m.pushRef(Str(arg))
	case pickle.StackGlobal:
		name := operand[string](m, m.pop())
		m.push(Class{operand[string](m, m.pop()), name})
	case pickle.Inst:
		m.pushCall(m.global(in.Start, in.End), clone(m.takeMarked()))
	case pickle.Obj:
		if items := m.takeMarked(); len(items) > 0 {
			m.pushCall(items[0], clone(items[1:]))
		} else {
			m.fail(errStack)
		}
	case pickle.NewObjEx:
		m.pushCall(Class{"copyreg", "__newobj_ex__"}, clone(m.take(3)))
	case pickle.ByteArray8:
		m.pushCall(Class{"builtins", "bytearray"}, Tuple{Bytes(arg)})
	case pickle.FrozenSet:
		m.pushCall(Class{"builtins", "frozenset"}, Tuple{&List{clone(m.takeMarked())}})
	case pickle.EmptySet:
		m.left.Values -= 2 // the class and the list
		m.pushCall(Class{"builtins", "set"}, Tuple{&List{}})
	case pickle.AddItems:
		m.addMembers(m.takeMarked())
	case pickle.Ext1, pickle.Ext2, pickle.Ext4:
		m.fail(errors.New("only the application knows the class of a copyreg extension code"))
	default:
		m.fail(errors.New("a buffer is stored outside the record"))
	}
}

func (m *machine) push(v any) {
	m.left.Values--
	m.stack = append(m.stack, v)
}

func (m *machine) top() any {
	if len(m.stack) == m.floor {
		m.fail(errStack)
		return nil
	}
	return m.stack[len(m.stack)-1]
}

func (m *machine) pop() any {
	v := m.top()
	m.stack = m.stack[:max(len(m.stack)-1, m.floor)]
	return v
}

// take pops n values. The result is valid until the next push.
func (m *machine) take(n int) []any {
	first := len(m.stack) - n
	if first < m.floor {
		m.fail(errStack)
		return nil
	}
	items := m.stack[first:]
	m.stack = m.stack[:first]
	return items
}

// takeMarked is like take for the values above the last mark, which it removes.
func (m *machine) takeMarked() []any {
	last := len(m.floors) - 1
	if last < 0 {
		m.fail(errStack)
		return nil
	}
	items := m.take(len(m.stack) - m.floor)
	m.floor, m.floors = m.floors[last], m.floors[:last]
	return items
}

// clone differs from slices.Clone in that an empty result is nil, as in the other protocols.
func clone(items []any) []any {
	if len(items) == 0 {
		return nil
	}
	copied := make([]any, len(items))
	copy(copied, items)
	return copied
}

func operand[T any](m *machine, v any) T {
	typed, ok := v.(T)
	if !ok {
		m.fail(errOperand)
	}
	return typed
}

func (m *machine) decimalIndex(arg []byte) uint64 {
	index, err := strconv.ParseUint(string(arg), 10, 32)
	if err != nil {
		m.fail(errMemo)
	}
	return index
}

func (m *machine) put(index uint64) {
	// Picklers number their values consecutively, so a larger index would only waste memory.
	if index > math.MaxUint8 && index > uint64(min(len(m.record), m.limits.Values)) {
		m.fail(errMemo)
		return
	}
	for uint64(len(m.memo)) <= index {
		m.memo = append(m.memo, unset{})
	}
	m.memo[index] = m.top()
}

func (m *machine) get(index uint64) {
	if index >= uint64(len(m.memo)) || m.memo[index] == (unset{}) {
		m.fail(errMemo)
		return
	}
	m.share(m.memo[index])
}

// share pushes a value that the record has used before.
func (m *machine) share(v any) {
	m.sharesContainer = m.sharesContainer || mayNest(v)
	m.push(v)
}

func (m *machine) pushRef(id any) {
	ref, ok := refOf(id)
	if !ok {
		m.fail(errReference)
	}
	m.push(ref)
}

func (m *machine) pushCall(callable any, args Tuple) {
	encoded, ok := encodedBytes(callable, args)
	m.left.Bytes -= len(encoded) // a record can convert one long string many times
	if ok {
		m.push(Bytes(encoded))
	} else {
		m.instances++
		m.push(&Instance{Callable: callable, Args: args})
	}
}

func (m *machine) appendItems(items []any) {
	switch v := m.top().(type) {
	case *List:
		v.Items = append(v.Items, items...)
	case *Instance:
		v.Items = append(v.Items, items...)
	default:
		m.fail(errOperand)
	}
}

func (m *machine) setItems(items []any) {
	if len(items)%2 != 0 {
		m.fail(errStack)
	}
	switch v := m.top().(type) {
	case *Dict:
		v.Pairs = appendPairs(v.Pairs, items)
	case *Instance:
		v.Pairs = appendPairs(v.Pairs, items)
	default:
		m.fail(errOperand)
	}
}

func (m *machine) addMembers(items []any) {
	if v, ok := m.top().(*Instance); ok {
		if members := v.members("set"); members != nil {
			members.Items = append(members.Items, items...)
			return
		}
	}
	m.fail(errOperand)
}
