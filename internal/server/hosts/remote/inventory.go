package remote

// An inventory of a backend on another host is taken there, and lives as long as its RPC connection.
// Only the list of objects crosses the network, at about 15 bytes per object. The records of a backend
// without capInventory are read over the ZEO connection instead.

import (
	"context"
	"encoding/binary"

	"github.com/zeoraid/raidstorage/internal/replica/inventory"
	"github.com/zeoraid/raidstorage/storage"
)

// These values, and the field names of the arguments and results, are part of the protocol.
const (
	capInventory = "inventory"

	opTakeInventory = "take inventory" // later calls on the connection refer to the inventory
	opScanInventory = "scan inventory"
	opListInventory = "list inventory"
)

var (
	_ inventory.Taker = (*client)(nil)
	_ inventory.Taker = (*session)(nil)
)

// inventoryArgs are the arguments of all three calls.
type inventoryArgs struct {
	Then  storage.TID
	From  storage.OID
	Limit inventory.Limit
	// Digest makes a scan return a digestReply.
	Digest *inventory.DigestRequest `json:",omitempty"`
	// Pack makes a scan return an inventory.LogSum.
	Pack *inventory.PackScanRequest `json:",omitempty"`
}

// digestReply holds digests in the big-endian form of encoding/binary.
type digestReply struct{ Digests []byte }

// TakeInventory implements inventory.Taker.
func (c *client) TakeInventory(ctx context.Context, then storage.TID) (inventory.Inventory, error) {
	m, err := newMessage(opTakeInventory, inventoryArgs{Then: then})
	if err != nil {
		return nil, err
	}
	staged, err := c.stage(ctx, capInventory, m, nil)
	if err != nil {
		return nil, err
	}
	return remoteInventory{staged}, nil
}

// remoteInventory is an inventory on another host.
type remoteInventory struct{ *stagedConn }

// Scan implements inventory.Inventory.
func (v remoteInventory) Scan(ctx context.Context, limit inventory.Limit) (done inventory.Scanned, err error) {
	m, err := v.step(ctx, opScanInventory, inventoryArgs{Limit: limit}, nil)
	if err == nil {
		err = m.decode(&done)
	}
	return done, err
}

// ScanForPack implements inventory.PackScanner.
func (v remoteInventory) ScanForPack(ctx context.Context, req inventory.PackScanRequest) (sum inventory.LogSum, err error) {
	m, err := v.step(ctx, opScanInventory, inventoryArgs{Pack: &req}, nil)
	if err == nil {
		err = m.decode(&sum)
	}
	return sum, err
}

// Local implements inventory.Digester.
func (v remoteInventory) Local() bool { return false }

// Digest implements inventory.Digester.
func (v remoteInventory) Digest(ctx context.Context, req inventory.DigestRequest) ([]inventory.Digest, error) {
	var reply digestReply
	m, err := v.step(ctx, opScanInventory, inventoryArgs{Digest: &req}, nil)
	if err == nil {
		err = m.decode(&reply)
	}
	if err != nil {
		return nil, err
	}
	digests := make([]inventory.Digest, len(reply.Digests)/binary.Size(inventory.Digest{}))
	_, err = binary.Decode(reply.Digests, binary.BigEndian, digests)
	return digests, err
}

func serveDigests(ctx context.Context, d inventory.Digester, req inventory.DigestRequest) (reply digestReply, err error) {
	digests, err := d.Digest(ctx, req)
	if err == nil {
		reply.Digests, err = binary.Append(nil, binary.BigEndian, digests)
	}
	return reply, err
}

// List implements inventory.Inventory.
func (v remoteInventory) List(ctx context.Context, from storage.OID, limit inventory.Limit) ([]inventory.Entry, error) {
	var packed []byte
	m, err := v.step(ctx, opListInventory, inventoryArgs{From: from, Limit: limit}, nil)
	if err == nil {
		err = m.decode(&packed)
	}
	if err != nil {
		return nil, err
	}
	return decodeEntries(m.list(0), packed)
}

// Close implements inventory.Inventory. Unlike stagedConn.close, it may overlap with a call.
func (v remoteInventory) Close() {
	v.unregister()
	v.conn.abort()
}

// The flags of an encoded entry. The bits above them hold Entry.Then.
const (
	entryDeleted = 1 << iota
	entryScanned
	entryThenShift = iota
)

// encodeEntries returns the oids, and for each the flags, the checksum, the difference from the
// previous tid and the bytes read. Even at their longest, inventory.MaxListed entries fit into a message.
func encodeEntries(entries []inventory.Entry) (oids []storage.OID, packed []byte) {
	var tid storage.TID
	oids = make([]storage.OID, len(entries))
	for i, e := range entries {
		flags := byte(e.Then) << entryThenShift
		if e.Deleted {
			flags |= entryDeleted
		}
		if e.Scanned {
			flags |= entryScanned
		}
		packed = binary.BigEndian.AppendUint32(append(packed, flags), e.Sum)
		packed = binary.AppendUvarint(binary.AppendVarint(packed, int64(e.TID-tid)), uint64(e.Read))
		oids[i], tid = e.OID, e.TID
	}
	return oids, packed
}

// decodeEntries is the inverse of encodeEntries.
func decodeEntries(oids []storage.OID, packed []byte) ([]inventory.Entry, error) {
	const fixed = 5 // the flags and the checksum
	malformed := &storage.InvalidError{Op: opListInventory, Reason: "the list of objects is malformed"}
	var tid storage.TID
	entries := make([]inventory.Entry, len(oids))
	for i, oid := range oids {
		if len(packed) < fixed {
			return nil, malformed
		}
		delta, n := binary.Varint(packed[fixed:])
		read, m := binary.Uvarint(packed[fixed+max(n, 0):])
		if n <= 0 || m <= 0 {
			return nil, malformed
		}
		tid += storage.TID(delta)
		entries[i] = inventory.Entry{
			OID:     oid,
			TID:     tid,
			Sum:     binary.BigEndian.Uint32(packed[1:]),
			Read:    uint32(read),
			Deleted: packed[0]&entryDeleted != 0,
			Scanned: packed[0]&entryScanned != 0,
			Then:    inventory.Presence(packed[0] >> entryThenShift & 3),
		}
		packed = packed[fixed+n+m:]
	}
	return entries, nil
}

// serveInventory executes the calls that belong to an inventory.
func (h *rpcHandler) serveInventory(req rpcRequest) (with any, lists [][]storage.OID, err error) {
	var args inventoryArgs
	if err := req.decode(&args); err != nil {
		return nil, nil, err
	}
	if (req.Op == opTakeInventory) != (h.inventory == nil) {
		return nil, nil, &storage.InvalidError{Op: req.Op, Reason: "a connection takes one inventory, before it uses it"}
	}
	switch req.Op {
	case opTakeInventory:
		h.inventory, err = h.session.TakeInventory(req.ctx, args.Then)
	case opScanInventory:
		if d, ok := h.inventory.(inventory.Digester); ok && args.Digest != nil {
			with, err = serveDigests(req.ctx, d, *args.Digest)
		} else if args.Pack != nil {
			with, err = inventory.ScanForPack(req.ctx, h.inventory, *args.Pack)
		} else {
			with, err = h.inventory.Scan(req.ctx, args.Limit)
		}
	case opListInventory:
		var entries []inventory.Entry
		entries, err = h.inventory.List(req.ctx, args.From, args.Limit)
		oids, packed := encodeEntries(entries)
		with, lists = packed, [][]storage.OID{oids}
	}
	return with, lists, err
}

// TakeInventory implements inventory.Taker. The inventory is closed when the session ends.
func (s *session) TakeInventory(ctx context.Context, then storage.TID) (inventory.Inventory, error) {
	inner, err := readAs(ctx, s, func(ctx context.Context, t inventory.Taker) (inventory.Inventory, error) {
		return t.TakeInventory(ctx, then)
	})
	if err != nil {
		return nil, err
	}
	release, err := s.trackFunc(inner.Close)
	if err != nil {
		return nil, err
	}
	v := &sessionInventory{s, inner, release}
	if d, ok := inner.(inventory.Digester); ok {
		return sessionDigester{v, d}, nil
	}
	return v, nil
}

// sessionInventory is an inventory whose calls are refused once its session is revoked.
type sessionInventory struct {
	session *session
	inner   inventory.Inventory
	release func()
}

// Scan implements inventory.Inventory.
func (v *sessionInventory) Scan(ctx context.Context, limit inventory.Limit) (inventory.Scanned, error) {
	return read(ctx, v.session, func(ctx context.Context) (inventory.Scanned, error) { return v.inner.Scan(ctx, limit) })
}

// ScanForPack implements inventory.PackScanner.
func (v *sessionInventory) ScanForPack(ctx context.Context, req inventory.PackScanRequest) (inventory.LogSum, error) {
	return read(ctx, v.session, func(ctx context.Context) (inventory.LogSum, error) { return inventory.ScanForPack(ctx, v.inner, req) })
}

// List implements inventory.Inventory.
func (v *sessionInventory) List(ctx context.Context, from storage.OID, limit inventory.Limit) ([]inventory.Entry, error) {
	return read(ctx, v.session, func(ctx context.Context) ([]inventory.Entry, error) { return v.inner.List(ctx, from, limit) })
}

// Close implements inventory.Inventory.
func (v *sessionInventory) Close() { v.release() }

// sessionDigester is a sessionInventory that computes digests.
type sessionDigester struct {
	*sessionInventory
	inventory.Digester
}

// Digest implements inventory.Digester.
func (v sessionDigester) Digest(ctx context.Context, req inventory.DigestRequest) ([]inventory.Digest, error) {
	return read(ctx, v.session, func(ctx context.Context) ([]inventory.Digest, error) { return v.Digester.Digest(ctx, req) })
}
