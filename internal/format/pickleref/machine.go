package pickleref

import (
	"errors"
	"io"
	"strconv"

	"github.com/zeoraid/raidstorage/internal/format/pickle"
	"github.com/zeoraid/raidstorage/storage"
)

// kind is what the machine knows about a value.
type kind uint8

const (
	kindOpaque       kind = iota // any other value, or an unused memo slot
	kindBytes                    // record[start:end]; bytes, or a Python 2 string
	kindText                     // record[start:end]; UTF-8
	kindScratchBytes             // scratch[start:end], likewise
	kindScratchText
	kindTuple  // nodes[start] has its first two items, and nodes[end-1] any class that is the third; other tuples are opaque
	kindGlobal // nodes[start] has module and name
	kindList   // end is its length, up to listOther; nodes[start] has the items of a shorter one
)

// value is a symbolic Python object. It is small, because a hostile record can create one per byte.
type value struct {
	kind       kind
	set        bool // in the memo: the slot is in use
	start, end uint32
}

func (v value) isText() bool { return v.kind >= kindBytes && v.kind <= kindScratchText }

// node holds the first two items of a tuple, or the module and name of a global.
type node struct{ first, second value }

const (
	// maxRecord limits a record, so that offsets into it and into scratch fit in 32 bits.
	maxRecord = 1 << 30
	// maxStack limits the values and the marks on the stack. Picklers write lists and dicts in
	// batches of 1000, so only tuples and deep nesting need more.
	maxStack = 1 << 22
	// maxScratch limits a string that is decoded into scratch. Oids and class names are shorter,
	// and longer strings are opaque.
	maxScratch = 1 << 10
	// maxKept bounds the capacity that a machine keeps from one record to the next, so that one
	// hostile record does not pin memory forever.
	maxKept = 1 << 14
)

// machine executes the pickles of one record at a time.
type machine struct {
	record  []byte
	stream  *stream // nil if record is complete
	pos     int     // offset of the next instruction
	op      int     // offset of the current opcode
	stack   []value
	marks   []uint32 // stack heights
	memo    []value
	memoLen uint32 // used slots
	nodes   []node
	scratch []byte
	refs    []storage.OID
	foreign []storage.OID
	omitted bool // the record has a weak or cross-database reference
	anyID   bool // accept persistent ids of any form

	inflater inflater

	databases []string // the names for foreign
	classes   []uint32 // their classes, as the end of a tuple
	database  string   // the last name, which most references repeat

	// These arrays back the slices above, and suffice for typical records.
	stack0 [48]value
	marks0 [16]uint32
	memo0  [48]value
	nodes0 [24]node
}

// init prepares the machine for a record. It reuses the memory of an earlier run.
func (m *machine) init(stored []byte) error {
	record, err := m.inflater.prefix(stored, maxInflated, false)
	m.stream = nil
	if len(record) == maxInflated && isCompressed(stored) {
		record = nil
		m.stream, err = newStream(stored)
	}
	if err != nil {
		return err
	}
	if len(record) > maxRecord {
		return &Error{Reason: "the record is too long"}
	}
	m.record = record
	m.pos = 0
	m.memoLen = 0
	m.omitted = false
	if m.stack == nil || max(cap(m.stack), cap(m.marks), cap(m.memo), cap(m.nodes), cap(m.scratch), cap(m.foreign)) > maxKept {
		m.stack = m.stack0[:]
		m.marks = m.marks0[:]
		m.memo = m.memo0[:]
		m.nodes = m.nodes0[:]
		m.scratch = nil
		m.foreign = nil
		m.databases, m.classes = nil, nil
	}
	m.stack, m.marks, m.memo = m.stack[:0], m.marks[:0], m.memo[:0]
	m.nodes, m.scratch, m.foreign = m.nodes[:0], m.scratch[:0], m.foreign[:0]
	return nil
}

func (m *machine) fail(reason string) *Error { return &Error{Offset: m.op, Reason: reason} }

// run executes one pickle and returns its value. It keeps the memo, which both pickles of a record
// share.
func (m *machine) run() (value, error) {
	m.stack, m.marks = m.stack[:0], m.marks[:0]
	for {
		if m.stream == nil {
			m.runFast()
		}
		in, err := m.next()
		if err != nil {
			return value{}, err
		}
		if in.Op == pickle.Stop {
			v, ok := m.pop()
			if !ok {
				return value{}, m.fail("pickle has no value")
			}
			return v, nil
		}
		if err := m.step(in); err != nil {
			return value{}, err
		}
	}
}

// next reads an instruction, whose argument is in m.record.
func (m *machine) next() (in pickle.Instruction, err error) {
	m.op = m.pos
	switch {
	case m.stream != nil:
		in, m.record, err = m.stream.next(m.record)
		m.pos = m.stream.offset()
	case m.pos < len(m.record):
		in, err = pickle.Scan(m.record, m.pos)
		m.pos = in.Next
	default:
		err = io.EOF
	}
	if err != nil {
		return in, m.unreadable(in, err)
	}
	return in, nil
}

// unreadable explains why next has failed.
func (m *machine) unreadable(in pickle.Instruction, err error) error {
	switch {
	case errors.Is(err, pickle.ErrUnknownOpcode):
		return m.fail("unknown opcode " + strconv.Quote(string(rune(in.Op))))
	case errors.Is(err, pickle.ErrTruncated):
		return m.fail("the record ends within an argument")
	case err != io.EOF:
		return damaged(err)
	case m.pos > maxRecord:
		return tooLong()
	}
	return m.fail("the record ends within a pickle")
}

// runRecord executes both pickles, the class and the state, and returns the number of bytes after them.
func (m *machine) runRecord() (rest int, err error) {
	for range 2 {
		if _, err := m.run(); err != nil {
			return 0, err
		}
	}
	if m.stream != nil {
		return m.stream.finish()
	}
	return len(m.record) - m.pos, nil
}

func (m *machine) push(v value) error {
	if len(m.stack) >= maxStack {
		return m.fail("too many values on the stack")
	}
	v.set = false
	m.stack = append(m.stack, v)
	return nil
}

// floor returns the height of the innermost mark, below which nothing may be popped.
func (m *machine) floor() int { return floorOf(m.marks) }

func floorOf(marks []uint32) int {
	if n := len(marks); n > 0 {
		return int(marks[n-1])
	}
	return 0
}

func (m *machine) pop() (value, bool) {
	n := len(m.stack)
	if n <= m.floor() {
		return value{}, false
	}
	v := m.stack[n-1]
	m.stack = m.stack[:n-1]
	return v, true
}

// drop pops n values and reports whether there were that many.
func (m *machine) drop(n int) bool {
	if len(m.stack)-n < m.floor() {
		return false
	}
	m.stack = m.stack[:len(m.stack)-n]
	return true
}

// popMark removes the innermost mark and returns the values above it, which are
// valid until the next push.
func (m *machine) popMark() ([]value, error) {
	n := len(m.marks)
	if n == 0 {
		return nil, m.fail("no mark on the stack")
	}
	height := m.marks[n-1]
	m.marks = m.marks[:n-1]
	items := m.stack[height:]
	m.stack = m.stack[:height]
	return items, nil
}

// put stores the top of the stack in the memo.
func (m *machine) put(index uint64) error {
	n := len(m.stack)
	if n <= m.floor() {
		return m.fail("nothing to memoize")
	}
	// Picklers number the memo from 0 or 1, and each entry takes at least one byte, so no pickler
	// writes a greater index.
	if index > uint64(max(len(m.record), m.pos)) {
		return m.fail("memo index is out of range")
	}
	for uint64(len(m.memo)) <= index {
		m.memo = append(m.memo, value{})
	}
	if !m.memo[index].set {
		m.memoLen++
	}
	m.memo[index] = m.stack[n-1]
	m.memo[index].set = true
	return nil
}

func (m *machine) get(index uint64) error {
	if index >= uint64(len(m.memo)) || !m.memo[index].set {
		return m.fail("unknown memo index")
	}
	return m.push(m.memo[index])
}

// tuple returns the value of a tuple. It is opaque unless its first item is of interest.
func (m *machine) tuple(items []value) value {
	if len(items) == 0 || items[0].kind == kindOpaque || items[0].kind == kindList {
		return value{}
	}
	n := node{first: items[0]}
	if len(items) > 1 {
		n.second = items[1]
	}
	v := m.node(kindTuple, n)
	if len(items) == 3 && items[2].kind == kindGlobal {
		v.end = items[2].start + 1
	}
	return v
}

func (m *machine) node(k kind, n node) value {
	m.nodes = append(m.nodes, n)
	return value{kind: k, start: uint32(len(m.nodes) - 1)}
}

// text returns the content of a bytes or text value.
func (m *machine) text(v value) []byte {
	switch v.kind {
	case kindBytes, kindText:
		return m.record[v.start:v.end]
	case kindScratchBytes, kindScratchText:
		return m.scratch[v.start:v.end]
	}
	return nil
}

func (m *machine) isGlobal(v value, module, name string) bool {
	if v.kind != kindGlobal {
		return false
	}
	n := m.nodes[v.start]
	return string(m.text(n.first)) == module && string(m.text(n.second)) == name
}
