package zeoserver

import (
	"context"
	"fmt"
	"reflect"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/zeoraid/raidstorage/internal/text/nearest"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// register selects the storage. A refusal for an unknown or read-only storage leaves the connection
// open, because a client with read-only fallback registers again.
func (c *conn) register(k call, args *arguments) error {
	name, readOnly := args.text(0), args.bool(1)
	if args.err != nil {
		return args.err
	}
	if c.rejection != nil && !c.admitOverLimit(name) {
		k.send(k.exception(storageError(c.rejection)), c.out.send)
		c.closeAfterFlush(c.rejection)
		return nil
	}
	if !c.awaitConfirmedStorage(name) { // may block the reader, since the client is waiting anyway
		return context.Cause(c.ctx)
	}
	st, err := c.findStorage(name, readOnly)
	if err != nil {
		return err
	}
	if !readOnly && (c.readOnly || st.isReadOnly(c.ctx, c.srv.cfg.HandshakeTimeout)) {
		return zeowire.ReadOnlyError()
	}
	if err := c.pythonMismatch(st); err != "" {
		refusal := zeowire.NewException(zeowire.ClassStorage, zeowire.Text(err))
		if retries := k.id == zeowire.IntID(zeowire.AdaptiveID) && c.encoding != zeowire.Pickle2; retries && !k.async {
			k.send(k.exception(refusal), c.out.send)
			return nil
		}
		c.logger().Error("client refused", "reason", err)
		return refusal
	}
	c.readOnly = c.readOnly || readOnly
	c.store = st
	c.activity.register(c.srv.cfg.Clock)
	st.publisher.join(c, k)
	c.logger().Debug("client registered", "storage", name, "readonly", c.readOnly, "encoding", c.encoding.String())
	return nil
}

// pickleEncoding returns the pickle dialect of the client's Python version.
func (c *conn) pickleEncoding() zeowire.Encoding {
	if c.encoding == zeowire.Pickle2 {
		return zeowire.Pickle2
	}
	return zeowire.Pickle
}

// resolvesConflicts reports whether unmerged conflicts go to the client.
func (c *conn) resolvesConflicts() bool {
	origin := c.origin()
	return c.srv.cfg.ClientConflictResolution && c.legacy == "" && (origin == nil || !origin.Legacy)
}

// pythonMismatch returns why the client cannot use the storage, or "" if it can. Python 3 reads
// Python 2 strings as bytes, and Python 2 cannot read Python 3 pickles. The first commit decides
// the version of a new database.
func (c *conn) pythonMismatch(st *servedStorage) string {
	python2, origin := c.encoding == zeowire.Pickle2, c.origin()
	if origin != nil {
		python2 = origin.Python2
	}
	switch {
	case c.peer != nil && origin == nil: // a gateway checks its own clients
	case !python2 && st.holdsPython2() && st.publisher.lastTID() != 0 && !c.srv.cfg.AllowPython2:
		return python2Refusal(st.name)
	case python2 && st.holdsPython3():
		return fmt.Sprintf("storage %s is a Python 3 database, which Python 2 clients cannot read", st.name)
	}
	return ""
}

// unknownStorage returns the Python server's message for an unknown storage, followed by the likely
// alternatives.
func (c *conn) unknownStorage(name string) string {
	known := nearest.First(name, c.storageNames())
	return fmt.Sprintf("unknown storage: %s; this server has %s", clipped(name), strings.Join(known, ", "))
}

func (c *conn) storageName() string {
	if c.store == nil {
		return ""
	}
	return c.store.name
}

// getInfo reports the capabilities of the storage. ClientStorage declares the listed interfaces as
// its own.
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
		// The order is that of Python's FileStorage.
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
		if st.holdsPython2() && st.publisher.lastTID() != 0 {
			info = append(info, zeowire.Entry(zeowire.HoldsPython2, zeowire.Bool(true)))
		}
		if c.legacy != "" {
			info = append(info, zeowire.Entry("supportsVersions", zeowire.Bool(false)), zeowire.Entry("extensionMethods", zeowire.Dict()))
		} else {
			info = append(info, c.readAheadOffer(), zeowire.Entry(zeowire.BlobFlags, zeowire.Bool(true)), c.addressesEntry(),
				zeowire.Entry(zeowire.SearchStart, zeowire.Bool(true)), zeowire.Entry(zeowire.Progress, zeowire.Bool(true)),
				zeowire.Entry(zeowire.IntactRecords, zeowire.Bool(true)), zeowire.Entry(zeowire.HeadersOnly, zeowire.Bool(true)),
				zeowire.Entry(zeowire.ExactUndoLog, zeowire.Bool(true)), zeowire.Entry(zeowire.RefusesWriters, zeowire.Bool(true)),
				zeowire.Entry(zeowire.PackWithoutGC, zeowire.Bool(true)))
		}
		return zeowire.Dict(info...), nil
	}
	if c.legacy != "" { // the reply must follow the verification of the client's cache
		return c.slowLane.add(k.method, func() { k.finish(answer(c.ctx)) })
	}
	return c.concurrently(k, answer)
}

// refusesWriters lets a proxy choose a server without the right to write.
func (c *conn) refusesWriters(k call, _ *arguments) error {
	return c.concurrently(k, func(ctx context.Context) (zeowire.Value, error) {
		return zeowire.Bool(c.srv.cfg.ReadOnly || c.store.isReadOnly(ctx, c.srv.cfg.HandshakeTimeout)), nil
	})
}

func (c *conn) serverStatus(k call, args *arguments) error {
	k.reply(c.store.status(c.srv).value())
	return nil
}

// maxLabel limits the client's label, which appears in each of its log lines.
const maxLabel = 200

func (c *conn) setClientLabel(k call, args *arguments) error {
	label := args.text(0)
	if args.err != nil { // the Python server takes any value
		label = args.at(0).String()
	}
	c.label.Store(clipped(label))
	k.reply(zeowire.None())
	return nil
}

// clipped returns the printable form of the start of a client's string.
func clipped(s string) string { return printable(s[:min(len(s), maxLabel)]) }

// printable escapes the control characters in a client's string, so that it cannot forge log lines
// or control a terminal, whichever log handler is used.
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

// ping is the call of server-sync. Its reply waits for a publication in progress (invariant 6 in
// publish.go).
func (c *conn) ping(k call, args *arguments) error {
	c.heardFromGateway()
	return c.replyAsLeader(k, func() (rest func()) {
		c.store.publisher.withLock(func(*publisher) { k.reply(zeowire.None()) })
		return nil
	})
}

// newOID fails as it does on the Python server, which registers the method but does not implement
// it.
func (c *conn) newOID(k call, args *arguments) error {
	return zeowire.NewException(zeowire.ClassAttributeError, zeowire.Text("'ZEOStorage' object has no attribute 'new_oid'"))
}

// maxNewOIDs limits the oids of one new_oids call.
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
