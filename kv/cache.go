package kv

import (
	"bytes"
	"sync"
	"sync/atomic"

	"github.com/zeoraid/raidstorage/internal/format/btrees"
	"github.com/zeoraid/raidstorage/storage"
)

const (
	cacheBytes = 32 << 20 // holds the inner nodes above about five million short keys
	entryBytes = 32
)

// cache has the decoded root object and inner nodes of one storage. A hit needs an equal record, so nothing is ever
// invalidated, and all snapshots share it. When it is full, it starts again empty.
type cache struct {
	root  atomic.Pointer[rootObject]
	nodes sync.Map // from storage.OID to *cachedNode
	size  atomic.Int64
}

// cachedNode is immutable.
type cachedNode struct {
	oid    storage.OID
	record []byte
	node   btrees.Node
}

// node returns the inner node oid if it was decoded from the same record, and otherwise nil.
func (c *cache) node(oid storage.OID, record []byte) *cachedNode {
	found, _ := c.nodes.Load(oid)
	if n, ok := found.(*cachedNode); ok && bytes.Equal(n.record, record) {
		return n
	}
	return nil
}

// addNode caches a copy of n, and returns that.
func (c *cache) addNode(oid storage.OID, record []byte, n btrees.Node) *cachedNode {
	added := &cachedNode{oid, record, cloneNode(n, len(n.Entries))}
	growth := added.size()
	if replaced, ok := c.nodes.Swap(oid, added); ok {
		growth -= replaced.(*cachedNode).size()
	}
	if c.size.Add(growth) > cacheBytes {
		c.size.Store(0) // first, so that a concurrent addition is counted or removed
		c.nodes.Clear()
	}
	return added
}

func (n *cachedNode) size() int64 {
	const overhead = 200
	return int64(cap(n.record) + entryBytes*len(n.node.Entries) + overhead)
}
