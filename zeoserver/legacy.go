package zeoserver

import (
	"context"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// This file supports clients older than ZEO 5: ZODB3 3.8, 3.9 and 3.10, and ZEO 4. They name their
// protocol in the handshake, and their calls are translated to protocol 5. The differences are:
//
//	exceptions  are sent as values; see zeowire.Exception.Raised
//	loadEx      loads the current revision; the reply has no end tid
//	vote        is preceded by a call that gives the serial of each stored object; unless
//	            the tid is known by then, the client reloads all of them
//	conflicts   that the server cannot merge are errors, because the client resolves none
//	verify      checks one cached object at a time, until endZeoVerify
//	versions    are an abandoned feature: 3.8 passes an empty version argument, and
//	            expects (oid, version) pairs instead of oids
//	undo        is not offered before 3.10, where it must list its objects before the vote

// The protocol versions that introduced a change, as named by zeowire.OldProtocols.
const (
	protocolWithoutVersions = "309"
	protocolWithUndo        = "310"
)

// hasVersions reports whether the client passes version arguments.
func (c *conn) hasVersions() bool { return c.legacy != "" && c.legacy < protocolWithoutVersions }

// translateLegacy either answers a call of a legacy client and sets done, or rewrites m into the
// equivalent call of protocol 5. current is set if the client expects a revision without an end
// tid.
func (c *conn) translateLegacy(m *zeowire.Message) (done, current bool, err error) {
	k := call{c: c, id: m.ID, async: m.Flag == zeowire.Async, method: m.Name}
	if m.Name == "getAuthProtocol" { // there is no authentication
		k.reply(zeowire.None())
		return true, false, nil
	}
	if c.store == nil {
		return false, false, nil
	}
	args, _ := m.Args.Items()
	given := &arguments{items: args}
	if c.readOnly { // ZODB3 3.10 and ZEO 4 expect the error only at the vote
		switch m.Name {
		case zeowire.TPCBegin, zeowire.StoreA, zeowire.CheckCurrentSerial, zeowire.DeleteObject, zeowire.UndoA, zeowire.RestoreA,
			zeowire.StoreBlobStart, zeowire.StoreBlobChunk, zeowire.StoreBlobEnd, zeowire.StoreBlobShared:
			if k.async {
				return true, false, nil
			}
		case zeowire.TPCAbort:
			k.reply(zeowire.None())
			return true, false, nil
		}
	}
	switch m.Name {
	case "loadEx":
		m.Name, m.Args = zeowire.LoadBefore, zeowire.Tuple(given.at(0), zeowire.TID(storage.MaxTID))
		return false, true, nil
	case "verify":
		return true, false, c.verifyLegacy(k, given)
	case "endZeoVerify":
		return true, false, c.slowLane.add(k.method, func() {
			c.sendPart(zeowire.AsyncCall("endVerify"))
			k.reply(zeowire.None())
		})
	case "versions":
		k.reply(zeowire.Tuple())
		return true, false, nil
	case "versionEmpty":
		k.reply(zeowire.Bool(true))
		return true, false, nil
	case "modifiedInVersion":
		k.reply(zeowire.Text(""))
		return true, false, nil
	case zeowire.UndoInfo, zeowire.UndoLog:
		if c.legacy < protocolWithUndo {
			k.reply(zeowire.Tuple())
			return true, false, nil
		}
	}
	if at := versionArgument(m.Name); c.hasVersions() && at < len(args) && at > 0 {
		if version, ok := args[at].Text(); !args[at].IsNone() && (!ok || version != "") {
			k.fail(zeowire.NewException(zeowire.ClassStorage, zeowire.Text("versions are not supported")))
			return true, false, nil
		}
		m.Args = zeowire.Tuple(slices.Delete(slices.Clone(args), at, at+1)...)
	}
	return false, false, nil
}

// versionArgument returns the index of the version argument in protocol 3.8, or 0 if the method has
// none.
func versionArgument(method string) int {
	switch method {
	case zeowire.StoreA, zeowire.StoreBlobEnd:
		return 3
	case zeowire.StoreBlobShared:
		return 4
	case zeowire.History:
		return 1
	}
	return 0
}

// verifyLegacy invalidates a cached object if it is not current. A client may send thousands of
// these calls at once; the lane keeps them in order and limits how many wait.
func (c *conn) verifyLegacy(k call, args *arguments) error {
	at := 1
	if c.hasVersions() {
		at = 2
	}
	oid, serial := args.oid(0), args.tid(at)
	if args.err != nil {
		return args.err
	}
	return c.slowLane.add(k.method, func() {
		rev, err := c.store.storage.LoadBefore(c.ctx, oid, storage.MaxTID)
		if err != nil || rev.Serial != serial {
			changed := zeowire.OID(oid)
			if c.hasVersions() {
				changed = zeowire.Tuple(changed, zeowire.Text(""))
			}
			c.sendPart(zeowire.AsyncCall("invalidateVerify", changed))
		}
		k.reply(zeowire.None())
	})
}

// changedList encodes a list of changed objects in the client's protocol.
func (c *conn) changedList(oids []storage.OID) zeowire.Value {
	if !c.hasVersions() {
		return oidList(oids)
	}
	items := make([]zeowire.Value, len(oids))
	for i, oid := range oids {
		items[i] = zeowire.Tuple(zeowire.OID(oid), zeowire.Text(""))
	}
	return zeowire.List(items...)
}

// encodeInvalidation writes the invalidation of a transaction in the client's protocol.
func (c *conn) encodeInvalidation(w *zeowire.Writer, tid storage.TID, oids []storage.OID) error {
	if c.hasVersions() {
		return w.Message(zeowire.AsyncCall(zeowire.InvalidateTransaction, zeowire.TID(tid), c.changedList(oids)))
	}
	return w.InvalidateTransaction(tid, oids)
}

// resolvedSerial makes the client reload an object. It is sent if the server changed the data or
// does not know the serial.
const resolvedSerial = "rs"

// legacyPublishTimeout limits how long a legacy vote waits for the notification of commits made
// through another server. Storages normally report those within moments.
const legacyPublishTimeout = 5 * time.Second

// replyLegacyVote replies to the vote of a legacy client with the serials of the stored objects.
//
// All earlier transactions must be published first. While the client waits for tpc_finish, it holds
// a lock that it also needs to process invalidations, so it would never read a reply that is queued
// behind one.
func (t *txn) replyLegacyVote(ctx context.Context, k call) {
	t.mu.Lock()
	vote, before := t.vote, t.previous
	t.mu.Unlock()
	if before != nil {
		select {
		case <-before:
		case <-ctx.Done():
		}
	}
	t.c.store.publisher.awaitTID(ctx, vote.Last, legacyPublishTimeout)
	seen := make(map[storage.OID]bool, len(t.changed)+len(vote.Changed))
	var serials []zeowire.Value
	add := func(oids []storage.OID, serial zeowire.Value) {
		for _, oid := range oids {
			if !seen[oid] {
				seen[oid] = true
				serials = append(serials, zeowire.Tuple(zeowire.OID(oid), serial))
			}
		}
	}
	add(vote.Changed, zeowire.Bytes([]byte(resolvedSerial)))
	if vote.TID != 0 {
		add(t.changed, zeowire.TID(vote.TID))
	} else {
		add(t.changed, zeowire.Bytes([]byte(resolvedSerial)))
	}
	t.c.sendSerials(serials)
	k.replyNow(zeowire.None())
}

// replyLegacyConflict reports a conflict to a legacy client, which drops its copy of the object and
// aborts. It returns false, without replying, for other clients and other errors.
func (c *conn) replyLegacyConflict(ctx context.Context, k call, err error) bool {
	e := exceptionOf(err)
	conflict, ok := e.Conflict()
	if c.legacy == "" || !ok || ctx.Err() != nil {
		return false
	}
	c.sendSerials([]zeowire.Value{zeowire.Tuple(zeowire.OID(conflict.OID), e.Printable(c.encoding).Instance())})
	k.replyNow(zeowire.None())
	return true
}

func (c *conn) sendSerials(serials []zeowire.Value) {
	_, err := c.out.sendUnflushed(func(w *zeowire.Writer) error {
		return w.Message(zeowire.AsyncCall("serialnos", zeowire.List(serials...)))
	})
	if err != nil {
		c.close(err)
	}
}
