package zeoserver

import (
	"github.com/zeoraid/raidstorage/internal/zeo/gatewayproto"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
)

// This file has what a gateway copies from the leader before it serves clients.

// settings returns the configuration that a proxy adopts.
func (c *conn) settings() gatewayproto.Settings {
	cfg := &c.srv.cfg
	return gatewayproto.Settings{
		Storages:                 c.storageNames(),
		InvalidationQueueSize:    cfg.InvalidationQueueSize,
		InvalidationAge:          cfg.InvalidationAge,
		TransactionTimeout:       cfg.TransactionTimeout,
		MaxFrameBytes:            cfg.MaxFrameBytes,
		ClientConflictResolution: cfg.ClientConflictResolution,
		Msgpack:                  cfg.Msgpack,
		RefuseReadOnlyPack:       cfg.RefuseReadOnlyPack,
		AllowPython2:             cfg.AllowPython2,
		DisableReadAhead:         cfg.DisableReadAhead,
	}
}

func (c *conn) sendSettings(k call, _ *arguments) error {
	if c.rejection != nil { // a proxy that is starting has no link to replace
		return storageError(c.rejection)
	}
	k.reply(gatewayproto.Encode(c.settings()))
	return nil
}

// sendRecent replies with the invalidation queue up to a published tid. Reading those transactions from
// the log would transfer all their records.
func (c *conn) sendRecent(k call, args *arguments) error {
	through := args.tid(0)
	if args.err != nil {
		return args.err
	}
	c.store.publisher.withLock(func(o *publisher) {
		q := &o.queue
		if !q.known || through < q.base || through > o.last {
			k.reply(zeowire.None())
			return
		}
		n := len(q.entries)
		for n > 0 && q.entries[n-1].TID > through {
			n--
		}
		k.reply(zeowire.Tuple(zeowire.TID(q.base), zeowire.TID(q.packed), gatewayproto.EncodeLog(q.entries[:n])))
	})
	return nil
}

// adopt fills the queue from a reply of sendRecent, and reports whether that was possible.
func (q *invalidationQueue) adopt(reply zeowire.Value) bool {
	items, _ := reply.Items()
	if len(items) != 3 {
		return false
	}
	base, hasBase := items[0].TID()
	packed, hasPacked := items[1].TID()
	log, err := gatewayproto.DecodeLog(items[2])
	if !hasBase || !hasPacked || err != nil {
		return false
	}
	q.reset(base)
	q.packed = packed
	for _, inv := range log {
		q.add(inv.TID, inv.OIDs)
	}
	return true
}
