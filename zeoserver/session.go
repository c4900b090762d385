package zeoserver

import (
	"context"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/zeoraid/raidstorage/internal/nearest"
	"github.com/zeoraid/raidstorage/internal/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// register chooses the storage. Both refusals leave the connection open: a client
// that may fall back registers again, for reading.
func (c *conn) register(k call, args *arguments) error {
	name, readOnly := args.text(0), args.bool(1)
	if args.err != nil {
		return args.err
	}
	if !c.confirmLeader() { // the reader may wait: the client does
		return context.Cause(c.ctx)
	}
	if c.rejection != nil {
		k.send(k.exception(storageError(c.rejection)), c.out.send)
		c.closeAfterFlush(c.rejection)
		return nil
	}
	st, ok := c.srv.served[name]
	if !ok {
		err := c.srv.unknownStorage(name)
		c.logger().Warn("client refused", "reason", err)
		return zeowire.ValueError(err)
	}
	if !readOnly && (c.readOnly || st.isReadOnly(c.ctx, c.srv.cfg.HandshakeTimeout)) {
		return zeowire.ReadOnlyError()
	}
	if err := c.pythonMismatch(st); err != "" {
		c.logger().Error("client refused", "reason", err)
		return zeowire.NewException(zeowire.ClassStorage, zeowire.Text(err))
	}
	c.readOnly = c.readOnly || readOnly
	c.store = st
	st.publisher.join(c, k)
	c.logger().Debug("client registered", "storage", name, "readonly", c.readOnly, "encoding", c.encoding.String())
	return nil
}

// pickleEncoding is the encoding of what the client, or its kind, pickles.
func (c *conn) pickleEncoding() zeowire.Encoding {
	if c.encoding == zeowire.Pickle2 {
		return zeowire.Pickle2
	}
	return zeowire.Pickle
}

// resolvesConflicts tells whether the client resolves conflicts.
func (c *conn) resolvesConflicts() bool { return c.srv.cfg.ClientConflictResolution && c.legacy == "" }

// pythonMismatch says why the client cannot use the storage: the texts of Python 2 are bytes to
// Python 3, and the pickles of Python 3 cannot be read by Python 2. Who is the first to write
// decides what a new database is.
func (c *conn) pythonMismatch(st *servedStorage) string {
	switch python2 := c.encoding == zeowire.Pickle2; {
	case !python2 && st.holdsPython2() && st.publisher.lastTID() != 0 && !c.srv.cfg.AllowPython2:
		return python2Refusal(st.name)
	case python2 && st.holdsPython3():
		return fmt.Sprintf("storage %s is a Python 3 database, which Python 2 clients cannot read", st.name)
	}
	return ""
}

// unknownStorage begins as the text of ZEO's server does, and says what a client may mean.
func (s *Server) unknownStorage(name string) string {
	known := nearest.First(name, slices.Sorted(maps.Keys(s.served)))
	return fmt.Sprintf("unknown storage: %s; this server has %s", printable(name[:min(len(name), maxLabel)]), strings.Join(known, ", "))
}

func (c *conn) storageName() string {
	if c.store == nil {
		return ""
	}
	return c.store.name
}

// getInfo tells what the storage can do. ClientStorage takes on the interfaces that
// are listed.
func (c *conn) getInfo(k call, args *arguments) error {
	answer := func(ctx context.Context) (zeowire.Value, error) {
		st := c.store
		objects, bytes := st.size(ctx)
		can := func(capability reflect.Type) bool { return storage.Supports(st.storage, capability) }
		undo := can(reflect.TypeFor[storage.Undoer]()) && (c.legacy == "" || c.legacy >= protocolWithUndo)
		records := can(reflect.TypeFor[storage.RecordIterator]())
		var interfaces []zeowire.Value
		provides := func(module, name string, does bool) {
			if does {
				interfaces = append(interfaces, zeowire.Tuple(zeowire.Text(module), zeowire.Text(name)))
			}
		}
		// In the order that Python's FileStorage has them.
		provides("ZODB.interfaces", "IBlobStorage", can(reflect.TypeFor[storage.BlobLoader]()))
		provides("ZODB.interfaces", "IStorageRestoreable", true)
		provides("ZODB.interfaces", "IStorageIteration", true)
		provides("ZODB.interfaces", "IStorageUndoable", undo)
		provides("ZODB.interfaces", "IStorageCurrentRecordIteration", records)
		provides("ZODB.interfaces", "IExternalGC", true)
		provides("ZODB.interfaces", "IStorage", true)
		provides("zope.interface", "Interface", true)
		info := []zeowire.Pair{
			zeowire.Entry("length", zeowire.Int(objects)),
			zeowire.Entry("size", zeowire.Int(bytes)),
			zeowire.Entry("name", zeowire.Text(st.storage.Name())),
			zeowire.Entry("supportsUndo", zeowire.Bool(undo)),
			zeowire.Entry("supports_record_iternext", zeowire.Bool(records)),
			zeowire.Entry("interfaces", zeowire.Tuple(interfaces...)),
			zeowire.Entry("raidstorage", zeowire.Bool(true)),
		}
		if c.legacy != "" {
			info = append(info, zeowire.Entry("supportsVersions", zeowire.Bool(false)), zeowire.Entry("extensionMethods", zeowire.Dict()))
		}
		return zeowire.Dict(info...), nil
	}
	if c.legacy != "" { // it is sure then that its cache was verified, see translateLegacy
		return c.slowLane.add(k.method, func() { k.finish(answer(c.ctx)) })
	}
	return c.concurrently(k, answer)
}

// lastTIDVoteWait is how long lastTransaction waits for a vote of its connection.
const lastTIDVoteWait = 100 * time.Millisecond

// lastTransaction that was sent behind a vote is answered after it, as by Python's server,
// which votes at once: so one who asks for the last tid under the lock, far away, need not
// ask again. Not so where the vote has to wait, for others' transactions. One whose finish
// is under way when the vote is answered counts: the answer waits until it is published.
//
// It waits in a goroutine of its own: in the slow lane the lock would be held for as long
// as a history takes. There is one at a time, however often a client asks.
func (c *conn) lastTransaction(k call, _ *arguments) error {
	answer := func() (rest func()) {
		c.store.publisher.withLock(func(o *publisher) { k.reply(zeowire.TID(o.last)) })
		return nil
	}
	t := c.currentTxn()
	if t != nil { // it wants to know what it builds on, so nobody is to commit between its vote and its finish
		c.exclusive = true
	}
	if t == nil || !t.beginAwaitLast() {
		return c.replyAsLeader(k, answer)
	}
	if err := c.acquire(c.endSlots); err != nil { // many transactions may be given up meanwhile
		return err
	}
	c.spawn(k.method, func() {
		defer func() { <-c.endSlots }()
		t.awaitLast()
		if c.confirmLeader() {
			answer()
		}
	})
	return nil
}

// beginAwaitLast tells whether the last tid has to wait for t. If so, awaitLast follows.
func (t *txn) beginAwaitLast() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.awaited || t.state != voting && (t.state != voted || t.previous == nil) {
		return false
	}
	t.awaited = true
	return true
}

// awaitLast waits for the vote, not for long, and for what is before it in the order: that
// is finishing.
func (t *txn) awaitLast() {
	timer := time.NewTimer(lastTIDVoteWait)
	defer timer.Stop()
	dead := t.c.ctx.Done()
	t.mu.Lock()
	done := t.done
	t.mu.Unlock()
	select {
	case <-done:
	case <-timer.C:
	case <-dead:
	}
	t.mu.Lock()
	before := t.previous
	t.mu.Unlock()
	if before != nil {
		select {
		case <-before:
		case <-dead:
		}
	}
	t.mu.Lock()
	t.awaited = false
	t.mu.Unlock()
}

func (c *conn) serverStatus(k call, args *arguments) error {
	k.reply(c.store.status(c.srv).value())
	return nil
}

// maxLabel bounds a label, which is in every line of the log.
const maxLabel = 200

func (c *conn) setClientLabel(k call, args *arguments) error {
	label := args.text(0)
	if args.err != nil {
		return args.err
	}
	c.label.Store(printable(label[:min(len(label), maxLabel)]))
	k.reply(zeowire.None())
	return nil
}

// printable returns a copy of what a client has written in which nothing moves a terminal's
// cursor or begins a line, whatever a log is written with.
func printable(s string) string {
	var b strings.Builder
	for _, r := range s {
		if strconv.IsPrint(r) && r != utf8.RuneError {
			b.WriteRune(r)
		} else {
			b.WriteString(strings.Trim(strconv.QuoteRuneToASCII(r), "'"))
		}
	}
	return b.String()
}

func (c *conn) ping(k call, args *arguments) error {
	return c.replyAsLeader(k, func() (rest func()) {
		k.reply(zeowire.None())
		return nil
	})
}

// newOID is one of ZEO's registered methods, but its storages lack it.
func (c *conn) newOID(k call, args *arguments) error {
	return zeowire.NewException(zeowire.ClassAttributeError, zeowire.Text("'ZEOStorage' object has no attribute 'new_oid'"))
}

// maxNewOIDs is how many oids a client gets at a time.
const maxNewOIDs = 100

func (c *conn) newOIDs(k call, args *arguments) error {
	n := min(max(args.intOr(0, maxNewOIDs), 1), maxNewOIDs)
	if args.err != nil {
		return args.err
	}
	if c.readOnly {
		return zeowire.ReadOnlyError()
	}
	return c.concurrently(k, func(ctx context.Context) (zeowire.Value, error) {
		oids, err := c.store.storage.NewOIDs(ctx, int(n))
		return oidList(oids), err
	})
}
