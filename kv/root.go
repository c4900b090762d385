package kv

import (
	"bytes"
	"errors"
	"fmt"
	"slices"

	"github.com/zeoraid/raidstorage/internal/call/answer"
	"github.com/zeoraid/raidstorage/internal/format/btrees"
	"github.com/zeoraid/raidstorage/internal/format/pickle"
	"github.com/zeoraid/raidstorage/internal/format/pickleref"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zodb"
)

// emptyRoot stands in for a missing root object.
const emptyRoot = mappingHead + "s."

// rootObject is the decoded object 0. It is immutable.
type rootObject struct {
	record []byte
	items  map[string]any // those whose keys are strings
}

func decodeRoot(record []byte) (*rootObject, error) {
	o, err := zodb.Decode(record, zodb.Limits{})
	if err != nil {
		return nil, fmt.Errorf("object 0 is not ZODB's root: %w", err)
	}
	data := itemsOf(o)
	if data == nil {
		return nil, fmt.Errorf("object 0 is not ZODB's root: its class is %.200q", o.Class.Module+"."+o.Class.Name)
	}
	r := &rootObject{record, make(map[string]any, len(data.Pairs))}
	for _, p := range data.Pairs {
		switch name := p.Key.(type) {
		case string:
			r.items[name] = p.Value
		case zodb.Str:
			r.items[string(name)] = p.Value
		}
	}
	return r, nil
}

func (s *session) loadRoot() (*rootObject, error) {
	record, err := s.peek(0)
	if answer.IsNotFound(err) {
		record = []byte(emptyRoot)
	} else if err != nil {
		return nil, err
	}
	if r := s.cache.root.Load(); r != nil && bytes.Equal(r.record, record) {
		return r, nil
	}
	r, err := decodeRoot(record)
	if err == nil {
		s.cache.root.Store(r)
	}
	return r, err
}

// exists reports whether the bucket has a tree, and then sets b.root. It fails if the transaction has failed or ended.
func (b *Bucket) exists() (bool, error) {
	if err := b.s.check(false); err != nil || b.root != 0 {
		return err == nil, err
	}
	r, err := b.s.loadRoot() // again in each call, because another handle may create the tree
	if err != nil {
		return false, err
	}
	item, exists := r.items[b.name]
	if !exists {
		return false, nil
	}
	oid := targetOf(item)
	if oid == 0 {
		return false, errors.New("the name holds something other than an OOBTree of this database")
	}
	var buffer [maxLeaf]btrees.Entry
	if _, err := b.s.load(oid, 0, buffer[:]); err != nil {
		return false, err
	}
	b.root = oid
	return true, nil
}

// targetOf returns the oid if v is a strong reference within the database, and otherwise 0.
func targetOf(v any) storage.OID {
	if ref, ok := v.(zodb.Ref); ok && !ref.Weak && ref.Database == "" {
		return ref.OID
	}
	return 0
}

// create creates the tree, unless it exists.
func (b *Bucket) create() error {
	if exists, err := b.exists(); exists || err != nil {
		return err
	}
	if err := checkName("bucket name", b.name); err != nil {
		return err
	}
	r, err := b.s.loadRoot()
	if err != nil {
		return err
	}
	tree, err := b.s.createNode(btrees.Node{Tree: true})
	if err != nil {
		return err
	}
	record, err := r.with(b.name, tree.OID)
	if err != nil {
		return fmt.Errorf("add the bucket to the root object: %w", err)
	}
	b.root = tree.OID
	return b.s.tx.Put(0, record)
}

// with returns the record of r with a further item. It inserts one SETITEM, and so keeps every byte of a site's root,
// whatever its values are. Only decoding shows which dict holds the items, but that is nearly always the second.
func (r *rootObject) with(name string, tree storage.OID) ([]byte, error) {
	const maxTries = 32
	record, err := pickleref.Plain(r.record)
	if err != nil {
		return nil, err
	}
	if !bytes.HasPrefix(record, []byte{pickle.Proto, 3}) { // the site might be unable to load its root afterwards
		return nil, errors.New("its pickle protocol is not 3; create the OOBTree in Python")
	}
	item := btrees.AppendText(nil, name)
	item = btrees.AppendReference(item, tree, btrees.TreeHint)
	item = append(item, pickle.SetItem)
	for at, tries := 0, 0; at < len(record) && tries < maxTries; {
		in, err := pickle.Scan(record, at)
		if err != nil {
			return nil, err
		}
		at = in.Next
		if in.Op != pickle.EmptyDict {
			continue
		}
		tries++
		spliced := slices.Concat(record[:at], item, record[at:])
		if extended, err := decodeRoot(spliced); err == nil && targetOf(extended.items[name]) == tree {
			return spliced, nil
		}
	}
	return nil, errors.New("its items were not found; create the OOBTree in Python")
}
