package zodb

import (
	"errors"
	"fmt"
	"iter"

	"github.com/zeoraid/raidstorage/internal/format/btrees"
	"github.com/zeoraid/raidstorage/storage"
)

// maxHeight bounds the recursion in a damaged tree. A sound one needs 2^64 insertions to get there.
const maxHeight = 64

var errStopped = errors.New("the caller has left the loop")

// Tree reads a BTree, TreeSet, Bucket or Set of any family, such as OO or IF. The values of a set
// are nil. A Tree keeps its root, and loads the other records as each call needs them. It is valid
// as long as its transaction, and is not safe for concurrent use.
type Tree struct {
	tx      *storage.Tx
	oid     storage.OID
	root    node
	decoder Decoder

	subclass, base Class // set by OpenTreeAs
}

// OpenTree opens the tree with the given oid. It refuses classes outside the package BTrees,
// because a record does not show what its class inherits from; see [OpenTreeAs].
func OpenTree(tx *storage.Tx, oid storage.OID) (*Tree, error) {
	return (&Tree{tx: tx, oid: oid}).open()
}

// OpenTreeAs is like [OpenTree], but also opens an instance of a subclass. The caller names the class
// that it inherits from, such as Class{"BTrees.OOBTree", "OOBTree"}. The limits are those of [Load].
func OpenTreeAs(tx *storage.Tx, oid storage.OID, base Class) (*Tree, error) {
	t := &Tree{tx: tx, oid: oid, base: base, decoder: Decoder{memoryOnly: true}}
	if !base.isContainer() {
		return nil, t.failed(fmt.Errorf("the base %.200q is not a BTree, TreeSet, Bucket or Set", base.Module+"."+base.Name))
	}
	return t.open()
}

func (c Class) isContainer() bool {
	_, _, ok := btrees.Container(c.Module, c.Name)
	return ok
}

func (t *Tree) open() (_ *Tree, err error) {
	if t.root, err = t.load(t.oid); err != nil {
		return nil, t.failed(err)
	}
	return t, nil
}

// Get returns the value of key, and reports whether it exists.
//
// A key is nil, a bool, int, int64, *big.Int, float64, string, [Bytes], [Str], or a [Tuple] of
// these. A string or Bytes also finds the Str with the same bytes. A string finds an instance with
// that [Text]. If Get meets a stored key whose order only Python knows, such as an instance, or a number
// when key is a string, it searches the whole tree.
func (t *Tree) Get(key any) (any, bool, error) {
	seen := map[storage.OID]bool{t.oid: true}
	for n, depth := t.root, 0; ; depth++ {
		i, found, err := n.search(key)
		switch {
		case errors.Is(err, errUnordered) && isKey(key):
			return t.scan(key)
		case err != nil:
			return nil, false, t.failed(err)
		case found:
			return n.entry(i).Value, true, nil
		case !n.inner:
			return nil, false, nil
		}
		if n, err = t.child(n, i, depth, seen); err != nil {
			return nil, false, t.failed(err)
		}
	}
}

func (t *Tree) scan(key any) (any, bool, error) {
	for entry, err := range t.From(nil) {
		if err != nil || sameKey(key, entry.Key) {
			return entry.Value, err == nil, err
		}
	}
	return nil, false, nil
}

// From returns the entries in ascending order, beginning at key or the next larger key. It takes
// the keys that [Tree.Get] takes, but fails if only Python knows their order. From(nil) returns all
// entries, whatever their keys are. An error ends the sequence.
func (t *Tree) From(key any) iter.Seq2[Pair, error] {
	return func(yield func(Pair, error) bool) {
		err := t.walk(t.root, key, 0, map[storage.OID]bool{t.oid: true}, yield)
		if err != nil && !errors.Is(err, errStopped) {
			yield(Pair{}, t.failed(err))
		}
	}
}

func (t *Tree) walk(n node, from any, depth int, seen map[storage.OID]bool, yield func(Pair, error) bool) error {
	first, _, err := n.search(from)
	if err != nil {
		return err
	}
	if !n.inner {
		for i := first; i < n.keys(); i++ {
			if !yield(n.entry(i), nil) {
				return errStopped
			}
		}
		return nil
	}
	for i := first; i <= n.keys(); i++ {
		child, err := t.child(n, i, depth, seen)
		if err != nil {
			return err
		}
		if err := t.walk(child, from, depth+1, seen, yield); err != nil {
			return err
		}
		from = nil
	}
	return nil
}

// child loads child i of an inner node, and adds it to seen.
func (t *Tree) child(parent node, i, depth int, seen map[storage.OID]bool) (node, error) {
	oid, err := childOID(parent, i, depth, seen)
	if err != nil {
		return node{}, err
	}
	return t.load(oid)
}

func childOID(parent node, i, depth int, seen map[storage.OID]bool) (storage.OID, error) {
	ref, ok := parent.items[2*i].(Ref)
	switch {
	case !ok || ref.Weak || ref.Database != "":
		return 0, errors.New("a child is not an object of this database")
	case seen[ref.OID]:
		return 0, fmt.Errorf("object %v occurs twice", ref.OID)
	case depth >= maxHeight:
		return 0, fmt.Errorf("it has more than %d levels", maxHeight)
	}
	seen[ref.OID] = true
	return ref.OID, nil
}

func (t *Tree) load(oid storage.OID) (node, error) {
	o, err := t.decoder.get(t.tx, oid)
	if err != nil {
		return node{}, err
	}
	if oid == t.oid && t.base != (Class{}) && !o.Class.isContainer() {
		t.subclass = o.Class
	}
	if o.Class == t.subclass { // inner nodes have the class of the root
		o.Class = t.base
	}
	if n, ok := o.node(); ok {
		return n, nil
	}
	if o.Class.isContainer() {
		return node{}, fmt.Errorf("object %v has a malformed state", oid)
	}
	return node{}, fmt.Errorf("object %v is a %.200q, not a BTree, TreeSet, Bucket or Set", oid, o.Class.Module+"."+o.Class.Name)
}

func (t *Tree) failed(err error) error { return fmt.Errorf("read tree %v: %w", t.oid, err) }
