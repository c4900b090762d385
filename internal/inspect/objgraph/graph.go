// Package objgraph holds the classes and references of a database's objects at one moment, and
// finds what is reachable, which references dangle, and the shortest path to an object.
//
// Like a pack, it follows only strong references; foreign.go has those between databases. A [Graph] needs
// about 23 bytes per object and 2 or 3 per reference, and a [Walk] 8 more per object.
package objgraph

import (
	"bytes"
	"encoding/binary"
	"iter"
	"slices"

	"github.com/zeoraid/raidstorage/internal/format/oidindex"
	"github.com/zeoraid/raidstorage/internal/format/pickle"
	"github.com/zeoraid/raidstorage/internal/format/pickleref"
	"github.com/zeoraid/raidstorage/storage"
)

// ServerLimit is the most objects for which a server builds a graph. Its memory use, which includes
// the garbage collector's headroom, would otherwise endanger the service.
const ServerLimit = 20_000_000

// ID numbers the objects of a [Graph] from 0, in the order in which they were first set.
type ID uint32

// Class numbers the classes of a [Graph] from 0.
type Class uint16

// The placeholders for a class.
const (
	classUnknown Class = iota
	classOther
	classDeletion
)

const (
	// maxClasses bounds the distinct classes, because each record can name another one.
	maxClasses = 1 << 12
	// Limits of the records that wait to be parsed.
	maxPending      = 1 << 13
	maxPendingBytes = 8 << 20
)

type state uint8

const (
	absent     state = iota // deleted, or known not to exist
	pending                 // Graph.pending[at] has the record
	parsed                  // Graph.edges[at:] has the references
	leaf                    // parsed, without references
	unreadable              // the record is not two valid pickles
)

type node struct {
	oid   storage.OID
	low   uint32 // low and high hold a position of 40 bits, which keeps a node at 16 bytes
	high  uint8
	state state
	class Class
}

func (n *node) at() int { return int(uint64(n.high)<<32 | uint64(n.low)) }

func (n *node) set(s state, at int) { n.state, n.low, n.high = s, uint32(at), uint8(uint64(at)>>32) }

type pendingRecord struct {
	id   ID
	data []byte
}

// Graph is a set of objects with their references. It is not safe for concurrent use.
type Graph struct {
	index *oidindex.Index // maps an oid to its ID plus 1
	nodes []node
	// edges holds a list for each parsed node: its length in bytes, and then the difference of each
	// oid from the previous one, all as varints. stale counts the bytes of replaced lists.
	edges []byte
	stale int

	// Records are parsed in batches. Most old revisions in a log belong to a few objects, and are
	// replaced before their batch is parsed.
	pending      []pendingRecord
	pendingBytes int

	foreign   *foreignLinks
	refersOut bool

	classes []string
	byName  map[string]Class
	byStart map[string]Class // keyed by the first instructions of a record

	scanner pickleref.Scanner
	refs    []storage.OID
	list    []byte
}

// New returns an empty graph.
func New() *Graph {
	return &Graph{
		index: oidindex.New(), byName: make(map[string]Class), byStart: make(map[string]Class),
		classes: []string{storage.PackClassUnknown, storage.PackClassOther, storage.PackClassDeletion},
	}
}

// NewAcross returns an empty graph that also holds cross-database references, for [Graph.Links].
func NewAcross() *Graph {
	g := New()
	g.foreign = new(foreignLinks)
	return g
}

// Links returns the confirmed references of a graph from [NewAcross], which must not change afterwards.
func (g *Graph) Links() *Links {
	g.parsePending()
	l := NewLinks()
	l.foreign = g.foreign
	for i, n := range g.nodes {
		var link int64
		switch n.state {
		case absent:
			link = linkAbsent
		case unreadable:
			link = linkUnreadable
		default:
			g.refs = slices.AppendSeq(g.refs[:0], g.references(ID(i)))
			link = l.link(n.oid, g.refs)
		}
		l.index.Set(n.oid, link|linkConfirmed)
	}
	return l
}

// RefersOut reports whether the graph has met a strong cross-database reference. That need not include
// those in replaced records.
func (g *Graph) RefersOut() bool {
	g.parsePending()
	return g.refersOut
}

// Set makes data the current record of oid. Nil data deletes the object. The graph retains data for
// a while, and does not modify it.
func (g *Graph) Set(oid storage.OID, data []byte) ID {
	id, known := g.Lookup(oid)
	if !known {
		id = ID(len(g.nodes))
		g.nodes = append(g.nodes, node{oid: oid})
		g.index.Set(oid, int64(id)+1)
	}
	g.foreign.set(oid, nil)
	n := &g.nodes[id]
	switch n.state {
	case parsed:
		g.stale += len(g.listAt(n.at()))
	case pending:
		g.pendingBytes -= len(g.pending[n.at()].data)
		g.pending[n.at()].data = nil
	}
	switch plain, err := pickleref.Prefix(data, maxPendingBytes+1); {
	case data == nil:
		n.state, n.class = absent, classDeletion
	case err != nil:
		n.state, n.class = unreadable, classUnknown
	default:
		if n.state != pending {
			n.set(pending, len(g.pending))
			g.pending = append(g.pending, pendingRecord{id: id})
		}
		n.class = g.classify(plain)
		g.pendingBytes += len(plain)
		if len(plain) > maxPendingBytes { // it may be cut, and is parsed at once
			plain = data
		}
		g.pending[n.at()].data = plain
		if g.pendingBytes > maxPendingBytes || len(g.pending) >= maxPending {
			g.parsePending()
		}
	}
	return id
}

// Lookup returns the ID of oid, and reports whether oid was ever set.
func (g *Graph) Lookup(oid storage.OID) (ID, bool) {
	n := g.index.Get(oid)
	return ID(n - 1), n > 0 && n <= int64(len(g.nodes)) // a snapshot shares the index
}

// Len returns the number of objects that were ever set.
func (g *Graph) Len() int { return len(g.nodes) }

// OID returns the oid of an object.
func (g *Graph) OID(id ID) storage.OID { return g.nodes[id].oid }

// Exists reports whether an object has a current record.
func (g *Graph) Exists(id ID) bool { return g.nodes[id].state != absent }

// Class returns the class of an object's current record.
func (g *Graph) Class(id ID) Class { return g.nodes[id].class }

// ClassName returns the name of a class, or a placeholder such as [storage.PackClassUnknown].
func (g *Graph) ClassName(c Class) string { return g.classes[c] }

// Snapshot returns a copy that later changes of g do not affect. The copy must not be changed.
func (g *Graph) Snapshot() *Graph {
	g.parsePending()
	return &Graph{index: g.index, nodes: slices.Clone(g.nodes), edges: g.edges, classes: g.classes}
}

// classify returns the class of a record. Nearly all records start with a GLOBAL instruction, which
// identifies the class without running the pickle.
func (g *Graph) classify(record []byte) Class {
	var start []byte
	if at := bytes.IndexByte(record[:min(3, len(record))], pickle.Global); at == 0 || at == 2 && record[0] == pickle.Proto {
		if in, err := pickle.Scan(record[:min(len(record), 300)], at); err == nil {
			start = in.Arg(record)
		}
		if c, ok := g.byStart[string(start)]; ok {
			return c
		}
	}
	name := pickleref.ClassName(record)
	c, ok := g.byName[name]
	switch {
	case name == "":
		return classUnknown
	case !ok && len(g.classes) >= maxClasses:
		return classOther
	case !ok:
		c = Class(len(g.classes))
		g.classes, g.byName[name] = append(g.classes, name), c
	}
	if start != nil && len(g.byStart) < maxClasses {
		g.byStart[string(start)] = c
	}
	return c
}

func (g *Graph) parsePending() {
	for _, p := range g.pending {
		if p.data == nil {
			continue
		}
		n := &g.nodes[p.id]
		var err error
		if g.refs, err = g.scanner.References(g.refs[:0], p.data); err == nil && len(g.scanner.Foreign()) > 0 {
			g.refersOut = true
			g.foreign.set(n.oid, &g.scanner)
		}
		switch {
		case err != nil: // the references before the damage cannot be trusted either
			n.state = unreadable
		case len(g.refs) == 0:
			n.state = leaf
		default:
			previous := n.oid
			g.list = g.list[:0]
			for _, oid := range g.refs {
				g.list, previous = binary.AppendVarint(g.list, int64(oid-previous)), oid
			}
			n.set(parsed, len(g.edges))
			g.edges = appendList(g.edges, g.list)
		}
	}
	clear(g.pending)
	g.pending, g.pendingBytes = g.pending[:0], 0
	if g.stale > len(g.edges)/2+len(g.nodes) { // enough to pay for a pass over the nodes
		g.compact()
	}
}

// compact drops the replaced lists. It leaves the old array unchanged, because a snapshot may use it.
func (g *Graph) compact() {
	edges := make([]byte, 0, len(g.edges)-g.stale)
	for i := range g.nodes {
		if n := &g.nodes[i]; n.state == parsed {
			list := g.listAt(n.at())
			n.set(parsed, len(edges))
			edges = appendList(edges, list)
		}
	}
	g.edges, g.stale = edges, 0
}

func appendList(edges, list []byte) []byte {
	return append(binary.AppendUvarint(edges, uint64(len(list))), list...)
}

func (g *Graph) listAt(at int) []byte {
	length, n := binary.Uvarint(g.edges[at:])
	return g.edges[at+n:][:length]
}

// references yields the references of an object that is not pending, with duplicates.
func (g *Graph) references(id ID) iter.Seq[storage.OID] {
	return func(yield func(storage.OID) bool) {
		n := g.nodes[id]
		if n.state != parsed {
			return
		}
		for list, oid := g.listAt(n.at()), n.oid; len(list) > 0; {
			delta, length := binary.Varint(list)
			if list, oid = list[length:], oid+storage.OID(delta); !yield(oid) {
				return
			}
		}
	}
}
