package kv

import (
	"fmt"
	"slices"

	"github.com/zeoraid/raidstorage/internal/format/btrees"
	"github.com/zeoraid/raidstorage/storage"
)

// This file has the algorithms of Python's OOBTree. The leaves form a chain, and each inner node links to its first
// leaf. Nodes split in halves, are never joined, and leave the tree when they are empty. The root keeps its oid.

const (
	maxLeaf  = 30 // as in Python
	maxInner = 250
	maxDepth = 64 // ends the descent in a damaged tree
)

// find returns the value of key in the tree root, or 0 if there is none. Unlike descend, it allocates nothing.
func (s *session) find(root storage.OID, key string) (storage.OID, error) {
	var buffer [maxLeaf]btrees.Entry
	for oid, depth := root, 0; ; depth++ {
		n, err := s.load(oid, depth, buffer[:])
		if err != nil {
			return 0, err
		}
		i, found := n.Find(key)
		if !n.Inner && !found {
			return 0, nil
		}
		oid = n.Entries[i].OID
		if found {
			return oid, nil
		}
	}
}

// step is a position in a node.
type step struct {
	oid   storage.OID
	node  btrees.Node
	index int
}

func (p step) entry() btrees.Entry { return p.node.Entries[p.index] }

// descend returns the path from root to the place of key, and reports whether the key exists. The path is valid until
// the next call, and each of its nodes until that is edited.
func (s *session) descend(root storage.OID, key string) (_ []step, found bool, _ error) {
	if s.leaf == nil {
		s.leaf = make([]btrees.Entry, maxLeaf)
	}
	s.path = s.path[:0]
	for oid := root; ; oid = s.path[len(s.path)-1].entry().OID {
		n, err := s.load(oid, len(s.path), s.leaf)
		if err != nil {
			return nil, false, err
		}
		i, found := n.Find(key)
		s.path = append(s.path, step{oid, n, i})
		if !n.Inner {
			return s.path, found, nil
		}
	}
}

// walk visits the entries of [Bucket.Keys]. The keys must ascend, which ends a cycle in the chain of leaves.
func (s *session) walk(root storage.OID, from, to string, visit func(btrees.Entry) bool) error {
	buffer := make([]btrees.Entry, 0, maxLeaf)
seek:
	for {
		if err := s.check(false); err != nil {
			return err
		}
		path, _, err := s.descend(root, from)
		if err != nil {
			return err
		}
		leaf, edits := path[len(path)-1], s.edits
		n := leaf.node
		n.Entries = append(buffer, n.Entries[leaf.index:]...) // visit may descend too
		for {
			for _, e := range n.Entries {
				if to != "" && e.Key >= to || !visit(e) {
					return nil
				}
				if s.edits != edits {
					from = e.Key + "\x00"
					continue seek
				}
			}
			if n.Link == 0 {
				return nil
			}
			if n, err = s.nextLeaf(n, from, buffer); err != nil {
				return err
			}
		}
	}
}

// nextLeaf loads the leaf after n, whose keys must not be below from. n may be in buffer.
func (s *session) nextLeaf(n btrees.Node, from string, buffer []btrees.Entry) (btrees.Node, error) {
	var last string
	if len(n.Entries) > 0 {
		last = n.Entries[len(n.Entries)-1].Key
	}
	next, err := s.load(n.Link, 1, buffer)
	if err == nil && (next.Inner || next.Entries[0].Key <= last || next.Entries[0].Key < from) {
		err = brokenChain(n.Link)
	}
	return next, err
}

func brokenChain(at storage.OID) error {
	return fmt.Errorf("the chain of the tree's leaves is broken at object %v", at)
}

// insert adds e at the end of path, and splits the nodes that become too large.
func (s *session) insert(path []step, e btrees.Entry) error {
	for depth, p := range slices.Backward(path) {
		n := s.edit(p.oid, p.node)
		limit, at := s.leafSize, p.index
		if n.Inner {
			limit, at = s.innerSize, p.index+1 // after the child that was split
		}
		n.Entries = slices.Insert(n.Entries, at, e)
		if len(n.Entries) <= limit {
			break
		}
		if depth == 0 {
			return s.splitRoot(n)
		}
		var err error
		if e, err = s.split(n, depth); err != nil {
			return err
		}
	}
	return nil
}

// split moves the upper half of n to a new node, and returns the entry for its parent.
func (s *session) split(n *btrees.Node, depth int) (btrees.Entry, error) {
	half := len(n.Entries) / 2
	upper := *n
	upper.Entries = n.Entries[half:]
	if n.Inner {
		upper.Link = upper.Entries[0].OID
		child, err := s.load(upper.Link, depth+1, nil)
		if err != nil {
			return btrees.Entry{}, err
		}
		if child.Inner {
			upper.Link = child.Link
		}
	}
	e, err := s.createNode(upper)
	e.Key = upper.Entries[0].Key
	n.Entries = n.Entries[:half]
	if !n.Inner {
		n.Link = e.OID
	}
	return e, err
}

// splitRoot moves the entries of root to two new children.
func (s *session) splitRoot(root *btrees.Node) error {
	child := *root
	child.Tree = root.Inner
	upper, err := s.split(&child, 0)
	if err != nil {
		return err
	}
	lower, err := s.createNode(child)
	if !root.Inner {
		root.Link = lower.OID
	}
	root.Entries, root.Inner = []btrees.Entry{lower, upper}, true
	return err
}

// remove deletes the entry at the end of path, and the nodes that become empty. Those are still written, so that
// a server refuses to merge a concurrent insertion by Python into them.
func (s *session) remove(path []step) error {
	leaf := path[len(path)-1]
	key, next, emptied := leaf.entry().Key, leaf.node.Link, len(leaf.node.Entries) == 1
	if emptied {
		if err := s.relink(path, next); err != nil {
			return err
		}
	}
	for _, p := range slices.Backward(path) {
		n := s.edit(p.oid, p.node)
		n.Entries = slices.Delete(n.Entries, p.index, p.index+1)
		if len(n.Entries) > 0 {
			break
		}
		if n.Tree {
			*n = btrees.Node{Tree: true}
		}
	}
	if !emptied {
		return nil
	}
	path, _, err := s.descend(path[0].oid, key) // to the leaf that inherits the range
	if err != nil || len(path) == 1 || path[len(path)-1].oid != next {
		return err
	}
	return s.replaceLeaf(path)
}

// replaceLeaf moves the entries of the leaf at the end of path to a new object. A leaf must change its oid or its link
// whenever its range changes. Otherwise an undo could take a range back from a leaf that has keys in it, and hide them.
// To write the leaf is not enough, because a server merges an undo with later changes.
func (s *session) replaceLeaf(path []step) error {
	parent, leaf := path[len(path)-2], path[len(path)-1]
	e, err := s.createNode(leaf.node)
	if err != nil {
		return err
	}
	s.edit(leaf.oid, leaf.node).Entries = nil
	s.edit(parent.oid, parent.node).Entries[parent.index].OID = e.OID
	return s.relink(path, e.OID)
}

// relink makes all links to the leaf at the end of path lead to target.
func (s *session) relink(path []step, target storage.OID) error {
	leaf := path[len(path)-1]
	for depth, p := range slices.Backward(path[:len(path)-1]) {
		if p.index == 0 {
			s.edit(p.oid, p.node).Link = target
			continue
		}
		for oid := p.node.Entries[p.index-1].OID; ; { // the previous leaf is the last one below the previous child
			depth++
			n, err := s.load(oid, depth, nil)
			switch {
			case err != nil:
				return err
			case n.Inner:
				oid = n.Entries[len(n.Entries)-1].OID
			case n.Link != leaf.oid:
				return brokenChain(oid)
			default:
				s.edit(oid, n).Link = target
				return nil
			}
		}
	}
	return nil
}
