// Package readahead predicts which objects a ZODB client will load next.
package readahead

import (
	"sync"

	"github.com/zeoraid/raidstorage/internal/pickleref"
	"github.com/zeoraid/raidstorage/storage"
)

const tableSize = 1 << 16

// Model is what the clients of one storage have taught. The zero value is ready to use.
type Model struct {
	mu   sync.Mutex
	next []struct{ oid, next storage.OID }
}

// Client is the state of one client.
type Client struct {
	model *Model
	held  [tableSize]storage.OID
	last  [64]storage.OID
}

// NewClient returns the state of a new client.
func (m *Model) NewClient() *Client { return &Client{model: m} }

// Miss is a load that a client could not answer from its cache.
type Miss struct {
	Stream   int64
	Used     []storage.OID
	OID      storage.OID
	Data     []byte
	MaxBytes int
}

// Source supplies the extra objects of a reply.
type Source interface {
	// Load returns a record, or nil if it is not available immediately.
	Load(oid storage.OID) []byte
	// Send adds the record that Load has just returned to the reply.
	Send()
}

// Usage counts extra objects and the bytes of their records.
type Usage struct{ Objects, Bytes int64 }

// SetHeld replaces the set of objects that the client is believed to have.
func (c *Client) SetHeld(oids []storage.OID) {
	c.model.mu.Lock()
	defer c.model.mu.Unlock()
	clear(c.held[:])
	for _, oid := range oids {
		c.held[oid%tableSize] = oid
	}
}

// Answer learns from a miss and selects the extra objects of its reply.
func (c *Client) Answer(miss Miss, src Source) (used Usage) {
	m := c.model
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.next == nil {
		m.next = make([]struct{ oid, next storage.OID }, tableSize)
	}
	last := &c.last[uint64(miss.Stream)%64]
	for _, oid := range append(miss.Used, miss.OID) {
		e := &m.next[*last%tableSize]
		e.oid, e.next, *last = *last, oid, oid
	}
	c.held[miss.OID%tableSize] = miss.OID
	var oids []storage.OID
	for oid := miss.OID; len(oids) < 128 && m.next[oid%tableSize].oid == oid; oids = append(oids, oid) {
		oid = m.next[oid%tableSize].next
	}
	oids, _ = pickleref.References(oids, miss.Data)
	for _, oid := range oids[:min(len(oids), 256)] {
		if c.held[oid%tableSize] == oid {
			continue
		}
		if data := src.Load(oid); data != nil && len(data) <= miss.MaxBytes {
			miss.MaxBytes -= len(data)
			c.held[oid%tableSize] = oid
			src.Send()
		}
	}
	return Usage{Objects: int64(len(miss.Used))}
}
