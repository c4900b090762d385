package btrees

import (
	"encoding/binary"
	"strings"
	"unsafe"

	"github.com/zeoraid/raidstorage/internal/format/pickle"
	"github.com/zeoraid/raidstorage/storage"
)

// readUsualNode is the fast path of ReadNode. It recognizes the encodings that AppendNode and ZODB produce for most
// nodes, and allocates nothing. It reports false for any other record, so that the reader alone reports errors.
func readUsualNode(entries []Entry, record []byte) (Node, bool) {
	c := cursor{rest: unsafe.String(unsafe.SliceData(record), len(record)), memoized: 1}
	var n Node
	if n.Tree = c.takeAll(treeHead); !n.Tree && !c.takeAll(bucketHead) || !c.take(pickle.Mark) {
		return Node{}, false
	}
	c.classes[n.Hint()] = 1
	n.Inner = n.Tree && c.at(pickle.ShortBinBytes)
	for !c.bad && !c.take(pickle.Tuple) {
		var e Entry
		if !n.Inner || len(entries) > 0 {
			e.Key = c.text()
		}
		e.OID, e.Hint = c.reference()
		entries = append(entries, e)
	}
	c.put()
	if n.Inner || !c.at(pickle.Tuple1) {
		n.Link, _ = c.reference()
		c.tuple(pickle.Tuple2)
	} else {
		c.tuple(pickle.Tuple1)
	}
	if n.Tree && !n.Inner {
		c.tuple(pickle.Tuple1)
		c.tuple(pickle.Tuple1)
	}
	n.Entries = entries
	return n, !c.bad && c.rest == "."
}

// cursor reads expected instructions. It identifies a memoized value by its index plus 1, so that 0 means none.
type cursor struct {
	rest     string
	bad      bool
	memoized uint32 // picklers number their values consecutively
	classes  [len(hinted)]uint32

	// An inner node of ZODB names its first child again as its first bucket.
	first     storage.OID
	firstMemo uint32
}

func (c *cursor) at(op byte) bool { return len(c.rest) > 0 && c.rest[0] == op }

func (c *cursor) take(op byte) bool {
	if !c.at(op) {
		return false
	}
	c.rest = c.rest[1:]
	return true
}

func (c *cursor) takeAll(prefix string) (ok bool) {
	c.rest, ok = strings.CutPrefix(c.rest, prefix)
	return ok
}

// memo reads an instruction with a memo index, in its short or long form. It returns 0 if neither follows.
func (c *cursor) memo(short, long byte) uint32 {
	switch s := c.rest; {
	case len(s) >= 2 && s[0] == short:
		c.rest = s[2:]
		return uint32(s[1]) + 1
	case len(s) >= 5 && s[0] == long && s[4] == 0:
		c.rest = s[5:]
		return binary.LittleEndian.Uint32([]byte(s[1:5])) + 1
	}
	return 0
}

// put reads the instruction that memoizes the last value, if there is one.
func (c *cursor) put() uint32 {
	if len(c.rest) == 0 || c.rest[0]-pickle.BinPut > 1 { // neither BINPUT nor the next opcode, LONG_BINPUT
		return 0
	}
	return c.nextPut()
}

// nextPut is separate so that put is inlined.
func (c *cursor) nextPut() uint32 {
	c.memoized++
	c.bad = c.memo(pickle.BinPut, pickle.LongBinPut) != c.memoized || c.bad
	return c.memoized
}

func (c *cursor) tuple(op byte) {
	c.bad = !c.take(op) || c.bad
	c.put()
}

func (c *cursor) text() string {
	const start = 5
	s := c.rest
	if len(s) < start || s[0] != pickle.BinUnicode {
		c.bad = true
		return ""
	}
	size := binary.LittleEndian.Uint32([]byte(s[1:start]))
	if s = s[start:]; uint64(size) > uint64(len(s)) {
		c.bad = true
		return ""
	}
	c.rest = s[size:]
	c.put()
	return s[:size]
}

// reference reads a strong reference with a hint.
func (c *cursor) reference() (oid storage.OID, hint Hint) {
	if s := c.rest; len(s) >= 10 && s[0] == pickle.ShortBinBytes && s[1] == 8 {
		oid = storage.OID(binary.BigEndian.Uint64([]byte(s[2:10])))
		c.rest = s[10:]
		if memo := c.put(); c.firstMemo == 0 {
			c.first, c.firstMemo = oid, memo
		}
	} else if memo := c.memo(pickle.BinGet, pickle.LongBinGet); memo != 0 && memo == c.firstMemo {
		oid = c.first
	} else {
		c.bad = true
	}
	hint = c.class()
	c.bad = hint == NoHint || !c.take(pickle.Tuple2) || c.bad
	c.put()
	c.bad = !c.take(pickle.BinPersID) || c.bad
	return oid, hint
}

func (c *cursor) class() Hint {
	if memo := c.memo(pickle.BinGet, pickle.LongBinGet); memo != 0 {
		for hint, known := range &c.classes {
			if known == memo {
				return Hint(hint)
			}
		}
	} else if c.take(pickle.Global) {
		for hint := MappingHint; int(hint) < len(hinted); hint++ {
			if name := hinted[hint]; strings.HasPrefix(c.rest, name) && strings.HasPrefix(c.rest[len(name):], "\n") {
				c.rest = c.rest[len(name)+1:]
				c.classes[hint] = c.put()
				return hint
			}
		}
	}
	return NoHint
}
