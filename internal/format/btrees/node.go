package btrees

import (
	"errors"
	"fmt"
	"slices"

	"github.com/zeoraid/raidstorage/internal/format/pickle"
	"github.com/zeoraid/raidstorage/storage"
)

// maxNamed limits the records that ReadNode and SetItem unpickle. It is the limit of zodb.Load.
const maxNamed = 128 << 20

// Node is a record of an OOBTree that maps strings to persistent objects.
type Node struct {
	Entries []Entry     // in ascending order
	Link    storage.OID // as in [State], or 0
	Tree    bool        // the class is OOBTree, not OOBucket
	Inner   bool        // as in [State]
}

// Entry is a key with its value, or a child with its lower bound. The bound of the first child is ignored.
type Entry struct {
	Key  string
	OID  storage.OID
	Hint Hint
}

// Hint is the class that a reference names, so that Python need not load the target to create a ghost.
type Hint uint8

// The hints. A reference to any other class is rewritten without one.
const (
	NoHint Hint = iota
	MappingHint
	BucketHint
	TreeHint
	BlobHint
)

// hinted has the module and the name of each hint, as the argument of GLOBAL.
var hinted = [...]string{
	MappingHint: "persistent.mapping\nPersistentMapping",
	BucketHint:  "BTrees.OOBTree\nOOBucket",
	TreeHint:    "BTrees.OOBTree\nOOBTree",
	BlobHint:    "ZODB.blob\nBlob",
}

// The starts of records, as ZODB writes them: the class, and the protocol of the state.
const (
	bucketHead = "\x80\x03cBTrees.OOBTree\nOOBucket\nq\x00.\x80\x03"
	treeHead   = "\x80\x03cBTrees.OOBTree\nOOBTree\nq\x00.\x80\x03"
)

// Hint returns the hint for a reference to n.
func (n Node) Hint() Hint {
	if n.Tree {
		return TreeHint
	}
	return BucketHint
}

// Find returns the child of an inner node in which key belongs. In a leaf, it returns the first entry that is not
// below key, and reports whether that has the key.
func (n Node) Find(key string) (int, bool) {
	low, high := 0, len(n.Entries)
	if n.Inner {
		low = 1
	}
	for low < high { // twice as fast as slices.BinarySearchFunc
		if middle := (low + high) / 2; n.Entries[middle].Key <= key {
			low = middle + 1
		} else {
			high = middle
		}
	}
	if n.Inner {
		return low - 1, false
	}
	if low > 0 && n.Entries[low-1].Key == key {
		return low - 1, true
	}
	return low, false
}

// ReadNode decodes a record, and uses the capacity of buffer for the entries. The keys may share the memory of record,
// which must never change afterwards.
func ReadNode(buffer []Entry, record []byte) (n Node, err error) {
	n, ok := readUsualNode(buffer[:0], record)
	if !ok {
		if n, err = readAnyNode(buffer[:0], record); err != nil {
			return Node{}, err
		}
	}
	first := 0 // with a key
	if n.Inner {
		first = 1
	}
	for i, e := range n.Entries {
		if e.OID == 0 {
			return Node{}, errors.New("the node refers to the root object")
		}
		if i > first && n.Entries[i-1].Key >= e.Key {
			return Node{}, errors.New("keys are out of order")
		}
	}
	return n, nil
}

func readAnyNode(entries []Entry, record []byte) (Node, error) {
	r, err := (&reader{limit: maxNamed, surrogates: true}).read(record, func(meta *value) (class, error) {
		c, _ := classOfMeta(meta)
		if c.description != "OOBTree" && c.description != "OOBucket" {
			return c, errors.New("the object is not an OOBTree or OOBucket")
		}
		return c, nil
	})
	if err != nil {
		return Node{}, err
	}
	s, ok := r.class.unpack(r.state)
	n := Node{Tree: r.class.isTree(), Inner: s.Inner}
	if ok && s.Link != nil {
		n.Link, ok = s.Link.oid()
	}
	if !ok {
		return Node{}, errMalformed
	}
	if n.Inner {
		s.Items = slices.Insert(s.Items, 0, &value{kind: kindText})
	}
	for i := 0; i < len(s.Items); i += 2 {
		key, target := s.Items[i], s.Items[i+1]
		if key.kind != kindText {
			return Node{}, errors.New("a key is not a str of Python 3")
		}
		oid, ok := target.oid()
		if !ok {
			return Node{}, fmt.Errorf("the value of %.200q is not a persistent object of this database", key.text)
		}
		entries = append(entries, Entry{string(key.text), oid, hintOf(target)})
	}
	n.Entries = entries
	return n, nil
}

// hintOf returns the hint of a strong reference.
func hintOf(reference *value) Hint {
	id := reference.items[0]
	if id.kind != kindTuple || id.items[1].kind != kindGlobal {
		return NoHint
	}
	return Hint(max(0, slices.Index(hinted[:], string(id.items[1].text))))
}

// AppendNode appends the record of n, in protocol 3.
func AppendNode(out []byte, n Node) []byte {
	if n.Tree {
		out = append(out, treeHead...)
	} else {
		out = append(out, bucketHead...)
	}
	if n.Tree && len(n.Entries) == 0 {
		return append(out, pickle.None, pickle.Stop)
	}
	memo := append(make([]Hint, 0, len(hinted)), n.Hint())
	reference := func(oid storage.OID, hint Hint) {
		out = appendOID(out, oid)
		if i := slices.Index(memo, hint); i >= 0 {
			out = append(out, pickle.BinGet, byte(i), pickle.Tuple2)
		} else if hint != NoHint {
			out = append(appendGlobal(out, hint), pickle.BinPut, byte(len(memo)), pickle.Tuple2)
			memo = append(memo, hint)
		}
		out = append(out, pickle.BinPersID)
	}
	out = append(out, pickle.Mark)
	for i, e := range n.Entries {
		if !n.Inner || i > 0 {
			out = AppendText(out, e.Key)
		}
		reference(e.OID, e.Hint)
	}
	out = append(out, pickle.Tuple)
	if n.Link != 0 {
		reference(n.Link, BucketHint)
		out = append(out, pickle.Tuple2)
	} else {
		out = append(out, pickle.Tuple1)
	}
	if n.Tree && !n.Inner {
		out = append(out, pickle.Tuple1, pickle.Tuple1)
	}
	return append(out, pickle.Stop)
}
