package kv

import (
	"errors"
	"fmt"

	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/internal/call/answer"
	"github.com/zeoraid/raidstorage/internal/format/btrees"
	"github.com/zeoraid/raidstorage/storage"
)

// session is what the buckets of one transaction share. It keeps changed nodes decoded, and writes each once.
type session struct {
	tx     *storage.Tx
	cache  *cache
	peekAt peekFunc
	err    error // of a write, which may have left a tree half changed

	edited map[storage.OID]*btrees.Node
	edits  int // shows an iterator that its leaf may be outdated

	// recent has the last inner node that was loaded at each depth. That saves a ZEO client most round trips.
	recent [4]*cachedNode

	leafSize, innerSize int // tests lower these limits to get deep trees

	// Reused memory.
	record []byte
	path   []step
	leaf   []btrees.Entry
}

// sessionOf returns the session of tx, and an error unless tx can still be read, or written.
func sessionOf(tx *storage.Tx, write bool) (*session, error) {
	return opening.Private[*storage.Tx]().Attached(tx, write, newSession)
}

// peekFunc returns a record without copying it.
type peekFunc = func(*storage.Tx, storage.OID) ([]byte, error)

func newSession(tx *storage.Tx, shared *cache, peek peekFunc) *session {
	return &session{tx: tx, cache: shared, peekAt: peek, leafSize: maxLeaf, innerSize: maxInner}
}

// Flush writes the changed nodes. The transaction calls it after its function has succeeded.
func (s *session) Flush() error {
	if s.err != nil {
		return s.err
	}
	for oid, n := range s.edited {
		s.record = btrees.AppendNode(s.record[:0], *n)
		if err := s.tx.Put(oid, s.record); err != nil {
			return err
		}
	}
	return nil
}

// check returns an error unless the transaction can still be read, or written.
func (s *session) check(write bool) error {
	if s.err != nil {
		return s.err
	}
	_, err := sessionOf(s.tx, write)
	return err
}

// fail makes a non-nil error fail the transaction, and returns it.
func (s *session) fail(err error) error {
	if s.err == nil {
		s.err = err
	}
	return err
}

// peek returns the record of oid, which must not be modified.
func (s *session) peek(oid storage.OID) ([]byte, error) {
	return s.peekAt(s.tx, oid)
}

// dangling converts the error for the target of a reference, so that damage does not pass for a missing key.
func dangling(err error) error {
	if answer.IsNotFound(err) {
		return errors.New("a reference is dangling: " + err.Error())
	}
	return err
}

// load returns the node oid, which is depth levels below the root of its tree. The caller must not modify the entries.
// Those of a leaf may be in buffer.
func (s *session) load(oid storage.OID, depth int, buffer []btrees.Entry) (btrees.Node, error) {
	if depth > maxDepth {
		return btrees.Node{}, fmt.Errorf("the tree has a cycle, or more than %d levels", maxDepth)
	}
	if n := s.edited[oid]; n != nil {
		return *n, checkPlace(oid, *n, depth)
	}
	recent := &s.recent[min(depth, len(s.recent)-1)]
	if c := *recent; c != nil && c.oid == oid {
		return c.node, nil
	}
	record, err := s.peek(oid)
	if err != nil {
		return btrees.Node{}, dangling(err)
	}
	if c := s.cache.node(oid, record); c != nil {
		*recent = c
		return c.node, nil
	}
	n, err := btrees.ReadNode(buffer, record)
	if err != nil {
		return btrees.Node{}, fmt.Errorf("object %v: %w", oid, err)
	}
	if n.Inner {
		*recent = s.cache.addNode(oid, record, n)
		return (*recent).node, nil
	}
	return n, checkPlace(oid, n, depth)
}

// checkPlace returns an error for a leaf that cannot be at the given depth.
func checkPlace(oid storage.OID, n btrees.Node, depth int) error {
	switch {
	case depth == 0 && !n.Tree:
		return fmt.Errorf("object %v is not an OOBTree", oid)
	case depth > 0 && !n.Inner && (n.Tree || len(n.Entries) == 0):
		return fmt.Errorf("object %v is neither an inner node nor a bucket with keys", oid)
	}
	return nil
}

// edit returns the transaction's own copy of the node oid, whose present state is n.
func (s *session) edit(oid storage.OID, n btrees.Node) *btrees.Node {
	s.edits++
	if own := s.edited[oid]; own != nil {
		return own
	}
	if s.edited == nil {
		s.edited = make(map[storage.OID]*btrees.Node)
	}
	s.edited[oid] = new(cloneNode(n, max(len(n.Entries), maxLeaf)+1))
	return s.edited[oid]
}

func cloneNode(n btrees.Node, capacity int) btrees.Node {
	entries := append(make([]btrees.Entry, 0, capacity), n.Entries...)
	return btrees.Node{Entries: entries, Link: n.Link, Tree: n.Tree, Inner: n.Inner}
}

// createNode stores a copy of n as a new object, and returns a reference to it without a key.
func (s *session) createNode(n btrees.Node) (btrees.Entry, error) {
	s.record = btrees.AppendNode(s.record[:0], btrees.Node{Tree: n.Tree}) // until Flush
	oid, err := s.tx.Create(s.record)
	if err == nil {
		s.edit(oid, n)
	}
	return btrees.Entry{OID: oid, Hint: n.Hint()}, err
}
