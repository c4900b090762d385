package zeoserver

import (
	"context"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage/internal/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// Clients from before ZEO 5: ZODB3 3.8, 3.9 and 3.10, and ZEO 4. They say their protocol in the
// handshake, and their calls become those of protocol 5 here. What is different:
//
//	exceptions      are values, see zeowire's Raised
//	loadEx          loads the current revision, and is answered without its end
//	vote            is answered after a call that names each stored object with its serial
//	                (replyLegacyVote): the tid must be known by then, or the client loads all of them again
//	conflicts       that conflict.go leaves are errors: these clients cannot resolve any
//	verify          asks for each cached object whether it is current, before endZeoVerify
//	versions        a feature that was given up: 3.8 has an argument for it, always empty,
//	                and gets pairs with it where later ones get oids
//	undo            before 3.10 it needs to know the objects before the vote: it is not offered

// The protocols that first had something, as zeowire.OldProtocols names them.
const (
	protocolWithoutVersions = "309"
	protocolWithUndo        = "310"
)

// hasVersions tells whether the client has arguments for versions.
func (c *conn) hasVersions() bool { return c.legacy != "" && c.legacy < protocolWithoutVersions }

// translateLegacy answers a call of an old client, or makes of it the one of protocol 5 that does the
// same. current says that it wants a revision without its end.
func (c *conn) translateLegacy(m *zeowire.Message) (done, current bool, err error) {
	k := call{c: c, id: m.ID, async: m.Flag == zeowire.Async, method: m.Name}
	if m.Name == "getAuthProtocol" { // none
		k.reply(zeowire.None())
		return true, false, nil
	}
	if c.store == nil {
		return false, false, nil
	}
	args, _ := m.Args.Items()
	given := &arguments{items: args}
	if c.readOnly { // ZODB3 3.10 and ZEO 4 find out at the vote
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

// versionArgument is where a method of 3.8 has the version; 0 where it has none.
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

// verifyLegacy tells the client if an object that it has in its cache is not current. Thousands may
// be asked for at a time: they are answered in order, and the lane bounds how many wait.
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

// changedList lists objects as the client is told of them.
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

// encodeInvalidation writes the call that tells the client of a transaction.
func (c *conn) encodeInvalidation(w *zeowire.Writer, tid storage.TID, oids []storage.OID) error {
	if c.hasVersions() {
		return w.Message(zeowire.AsyncCall(zeowire.InvalidateTransaction, zeowire.TID(tid), c.changedList(oids)))
	}
	return w.InvalidateTransaction(tid, oids)
}

// resolvedSerial is the serial of an object whose data the server has made, or does not know the serial
// of: the client loads it again.
const resolvedSerial = "rs"

// legacyPublishTimeout is how long the vote of an old client waits for what others have committed through
// another server: storages tell of it within moments.
const legacyPublishTimeout = 5 * time.Second

// replyLegacyVote answers the vote of an old client. What it stored has the serial that Finish returns.
//
// The client has to be told of all earlier transactions first. While it waits for the answer to
// its tpc_finish it holds a lock that it needs to take in what it is told: it would never read
// the answer behind it.
func (t *txn) replyLegacyVote(ctx context.Context, k call) {
	t.mu.Lock()
	vote, before := t.vote, t.ticket.previous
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

// replyLegacyConflict tells an old client of a conflict so that it forgets its copy of the object; it then
// aborts. False: err is no conflict.
func (c *conn) replyLegacyConflict(ctx context.Context, k call, err error) bool {
	e := exceptionOf(err)
	conflict, ok := e.Conflict()
	if c.legacy == "" || !ok || ctx.Err() != nil {
		return false
	}
	c.sendSerials([]zeowire.Value{zeowire.Tuple(zeowire.OID(conflict.OID), e.Instance())})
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
