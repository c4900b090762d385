package kv

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/zeoraid/raidstorage/internal/call/answer"
	"github.com/zeoraid/raidstorage/internal/format/btrees"
	"github.com/zeoraid/raidstorage/internal/format/pickleref"
	"github.com/zeoraid/raidstorage/storage"
)

// Changes returns the keys of the named bucket that t has added, written or deleted, in ascending order. t is a
// transaction of s, such as one from [storage.Follow]. A [storage.ViewAt] of t.TID has their new values.
//
// Changes reads the state before t, so it fails as ViewAt does once a pack has reached t. To build a replica or an
// index, read the bucket in a view, and follow from that view's TID.
//
// Its time grows with the size of t. It also scans the whole bucket if t replaces a value through Python or an undo,
// or a value to which Python has added items.
func Changes(ctx context.Context, s storage.Storage, name string, t *storage.Transaction) (keys []string, err error) {
	c := comparison{written: make(map[storage.OID]bool), candidates: make(map[string]bool), children: make(map[storage.OID]int)}
	for r, err := range t.Records {
		if err != nil {
			return nil, err
		}
		c.written[r.OID] = true
	}
	err = storage.ViewAt(ctx, s, t.TID-1, func(before *storage.Tx) error {
		return storage.ViewAt(ctx, s, t.TID, func(after *storage.Tx) (err error) {
			if c.before, err = Open(before, name); err != nil {
				return err
			}
			if c.after, err = Open(after, name); err != nil {
				return err
			}
			keys, err = c.run()
			return err
		})
	})
	if err != nil {
		return nil, fmt.Errorf("find the changes of bucket %.200q in transaction %v: %w", name, t.TID, err)
	}
	return keys, nil
}

// comparison finds the keys that one transaction has changed. A record does not show which tree it belongs to, so the
// written objects only suggest candidates, which lookups then confirm.
type comparison struct {
	before, after *Bucket
	written       map[storage.OID]bool

	candidates map[string]bool
	children   map[storage.OID]int // how many more written nodes have this child than before
	values     bool                // a mapping was replaced, and its key is unknown
	blobs      bool                // a Blob was replaced
}

func (c *comparison) run() (keys []string, err error) {
	if c.before.root == 0 && c.after.root == 0 {
		return nil, nil
	}
	for oid := range c.written {
		if err := c.examine(oid); err != nil {
			return nil, err
		}
	}
	if err := c.scan(); err != nil {
		return nil, err
	}
	before, after := finder{b: c.before}, finder{b: c.after}
	for _, key := range slices.Sorted(maps.Keys(c.candidates)) {
		old, err := before.find(key)
		if err != nil {
			return nil, err
		}
		oid, err := after.find(key)
		if err != nil {
			return nil, err
		}
		changed := oid != old
		if !changed && oid != 0 {
			if changed, err = c.isWritten(oid); err != nil {
				return nil, err
			}
		}
		if changed {
			keys = append(keys, key)
		}
	}
	return keys, nil
}

// finder is like Bucket.find for ascending keys, and loads a leaf once for all its keys.
type finder struct {
	b    *Bucket
	leaf btrees.Node
}

func (f *finder) find(key string) (storage.OID, error) {
	if f.b.root == 0 {
		return 0, nil
	}
	if entries := f.leaf.Entries; len(entries) == 0 || f.leaf.Link != 0 && key > entries[len(entries)-1].Key {
		path, _, err := f.b.s.descend(f.b.root, key)
		if err != nil {
			return 0, err
		}
		f.leaf = path[len(path)-1].node
	}
	if i, found := f.leaf.Find(key); found {
		return f.leaf.Entries[i].OID, nil
	}
	return 0, nil
}

// examine compares the two revisions of a written object, which need not belong to any bucket.
func (c *comparison) examine(oid storage.OID) error {
	old, err := c.before.s.peek(oid)
	if err != nil && !answer.IsNotFound(err) {
		return err
	}
	record, err := c.after.s.peek(oid)
	if err != nil && !answer.IsNotFound(err) {
		return err
	}
	some := record
	if some == nil { // an undo has taken back its creation
		some = old
	}
	isReplaced := old != nil && record != nil // any other value shows in a leaf
	switch _, class, _ := pickleref.Class(some); class {
	case "OOBTree", "OOBucket":
		c.compareNodes(old, record)
	case "PersistentMapping":
		if isReplaced {
			c.findOwner(oid)
		}
	case "Blob":
		c.blobs = c.blobs || isReplaced
	}
	return nil
}

// compareNodes notes the entries that only one of two records has. A record that is missing, or is no node of a
// bucket, has none.
func (c *comparison) compareNodes(old, record []byte) {
	leaves := make(map[btrees.Entry]int)
	for i, record := range [...][]byte{old, record} {
		n, _ := btrees.ReadNode(nil, record)
		sign := 2*i - 1
		for _, e := range n.Entries {
			if n.Inner {
				c.children[e.OID] += sign
			} else {
				leaves[e] += sign
			}
		}
	}
	for e, balance := range leaves {
		if balance != 0 {
			c.candidates[e.Key] = true
		}
	}
}

// findOwner notes the key of a replaced mapping. The failure of a storage fails the view, so it can ignore errors.
func (c *comparison) findOwner(oid storage.OID) {
	m, err := c.after.s.loadMapping(oid)
	if err != nil {
		return
	}
	if name, key, ok := cutOwner(m.trailer); ok {
		b := Bucket{s: c.after.s, name: string(name)}
		if found, _ := b.find(string(key)); found == oid {
			c.candidates[string(key)] = true
			return
		}
	}
	c.values = true
}

// scan adds the candidates that the written objects do not name.
func (c *comparison) scan() error {
	all := c.before.root != c.after.root
	for child, balance := range c.children {
		all = all || balance != 0 && !c.written[child] // as after Python's clear(), or its undo
	}
	if all {
		for _, b := range [...]*Bucket{c.before, c.after} {
			for key, err := range b.Keys("", "") {
				if err != nil {
					return err
				}
				c.candidates[key] = true
			}
		}
		return nil
	}
	if !c.values && !c.blobs {
		return nil
	}
	var failure error
	err := c.after.walk("", "", func(e btrees.Entry) bool {
		var written bool
		if written, failure = c.isWritten(e.OID); written {
			c.candidates[e.Key] = true
		}
		return failure == nil
	})
	return cmp.Or(err, failure)
}

// isWritten reports whether the transaction has written the mapping oid, or its Blob.
func (c *comparison) isWritten(oid storage.OID) (bool, error) {
	if c.written[oid] || !c.blobs {
		return c.written[oid], nil
	}
	m, err := c.after.s.loadMapping(oid)
	return m.blob != 0 && c.written[m.blob], err
}
