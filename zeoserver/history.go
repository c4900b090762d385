package zeoserver

import (
	"context"
	"fmt"
	"math"
	"slices"
	"strings"

	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// extension decodes the extension of a transaction. Like Python's FileStorage, it returns an empty
// dict if the extension is missing or cannot be decoded.
func (c *conn) extension(meta storage.Meta) zeowire.Value {
	if len(meta.Extension) == 0 {
		return zeowire.Dict()
	}
	v, err := (&zeowire.Decoder{Encoding: zeowire.Pickle2}).Value(meta.Extension) // reads Python 2 and 3
	if err != nil || v.Kind() != zeowire.KindDict {
		c.logger().Warn("cannot decode transaction extension", "storage", c.store.name, "tid", meta.TID.String(), "err", err)
		return zeowire.Dict()
	}
	return v
}

// portableExtension replaces the values that the Python client cannot decode with their text. A
// single such value would make the client close its connection.
func (c *conn) portableExtension(dict zeowire.Value) zeowire.Value {
	if dict.ReadBy(c.encoding, false) {
		return dict
	}
	items, _ := dict.Pairs()
	pairs := make([]zeowire.Pair, 0, len(items)/2+1)
	for i := 0; i+1 < len(items); i += 2 {
		pairs = append(pairs, zeowire.Pair{Key: c.portable(items[i]), Value: c.portable(items[i+1])})
	}
	return zeowire.Dict(pairs...)
}

// portable returns v, or its text if the Python client cannot decode it.
func (c *conn) portable(v zeowire.Value) zeowire.Value {
	if v.ReadBy(c.encoding, false) {
		return v
	}
	return zeowire.Text(strings.ToValidUTF8(v.String(), "?"))
}

// iteratorExtension returns the extension for an iterator. The caller may be copying the log, so
// the original pickle is added if any value had to be replaced.
func (c *conn) iteratorExtension(meta storage.Meta) zeowire.Value {
	dict := c.extension(meta)
	if dict.ReadBy(c.encoding, false) {
		return dict
	}
	pairs, _ := c.portableExtension(dict).Pairs()
	whole := append(slices.Clone(pairs), zeowire.Text(zeowire.WholeExtension), zeowire.Bytes(meta.Extension))
	return zeowire.DictOf(whole)
}

// describe returns an entry of an undo log or history: the pairs in own, followed by the extension.
// If override is set, as for undo logs, the extension wins where both have a key.
func (c *conn) describe(meta storage.Meta, override bool, own ...zeowire.Pair) zeowire.Value {
	dict := c.portableExtension(c.extension(meta))
	ext, _ := dict.Pairs()
	if len(ext) == 0 {
		return zeowire.Dict(own...)
	}
	pairs := make([]zeowire.Pair, 0, len(own)+len(ext)/2)
	names := make(map[string]bool, len(own))
	for _, p := range own {
		name, _ := p.Key.Text()
		names[name] = true
		if v, ok := dict.Get(name); ok && override {
			p.Value = v
		}
		pairs = append(pairs, p)
	}
	for i := 0; i+1 < len(ext); i += 2 {
		if name, ok := ext[i].Text(); !ok || !names[name] {
			pairs = append(pairs, zeowire.Pair{Key: ext[i], Value: ext[i+1]})
		}
	}
	return zeowire.Dict(pairs...)
}

// history lists the transactions that wrote an object.
func (c *conn) history(k call, args *arguments) error {
	if !args.has(0) { // Python's storages fail on the lookup, not on the type
		return zeowire.NewException(zeowire.ClassPOSKey, zeowire.None())
	}
	oid, size := args.oid(0), int64(1)
	if len(args.items) > 1 {
		size = args.position(1)
	}
	if args.err != nil {
		return args.err
	}
	return c.slowLane.add(k.method, func() {
		var held memoryShare
		defer c.srv.memory.shrink(&held, 0)
		k.replyLatest(func() (latestReply, error) { return c.listHistory(&held, oid, size) })
	})
}

func (c *conn) listHistory(held *memoryShare, oid storage.OID, limit int64) (latestReply, error) {
	h, err := storage.Can[storage.Historian](c.store.storage)
	if err != nil {
		return latestReply{}, err
	}
	infos, err := c.srv.memory.listWithin(held, limit, func(n int) ([]storage.TxnInfo, error) {
		infos, err := h.History(c.scans.ctx, oid, max(n, 1)) // a ZEO client may ask for none, which a storage refuses
		return infos[:min(len(infos), n)], err
	})
	items := make([]zeowire.Value, 0, len(infos))
	var serial storage.TID
	for _, i := range infos {
		serial = max(serial, i.TID)
		items = append(items, c.describe(i.Meta, false,
			zeowire.Entry("time", zeowire.Float(epoch(i.TID.Time()))),
			zeowire.Entry("user_name", zeowire.Bytes(i.User)),
			zeowire.Entry("description", zeowire.Bytes(i.Description)),
			zeowire.Entry("tid", zeowire.TID(i.TID)),
			zeowire.Entry("size", zeowire.Int(i.Size)),
		))
	}
	return latestReply{zeowire.List(items...), oid, serial}, err
}

// maxSpec limits the pickled filter of undoInfo, which is a dict of a few strings.
const maxSpec = 16 << 10

// undoInfo lists transactions from index first up to index last or, if last is negative, at most
// -last of them. It also serves undoLog and [zeowire.ExactUndoLog], which have no filter.
func (c *conn) undoInfo(k call, args *arguments) error {
	first, last := args.position(0), args.position(1)
	if last < 0 {
		last = first - last
	}
	first = max(first, 0)
	items, isList := args.at(2).Items()
	if isEmpty := !args.has(2) || isList && len(items) == 0; !isEmpty && args.at(2).Kind() != zeowire.KindDict {
		args.typeError(2, "a dict")
	}
	if args.err != nil {
		return args.err
	}
	// Many calls can wait in the lane, and the filter takes the least memory as a pickle.
	enc := c.pickleEncoding()
	spec, err := zeowire.AppendPickleAs(enc, nil, args.at(2))
	if err != nil {
		return err
	}
	if len(spec) > maxSpec {
		return zeowire.ValueError(fmt.Sprintf("specification of %d bytes is too long: at most %d are allowed", len(spec), maxSpec))
	}
	return c.slowLane.add(k.method, func() {
		u, err := storage.Can[storage.Undoer](c.store.storage)
		if err != nil { // the Python server's reply for a storage without undo
			k.replyThrottled(zeowire.Tuple())
			return
		}
		v, err := (&zeowire.Decoder{Encoding: enc}).Value(spec)
		if err != nil {
			k.fail(err)
			return
		}
		pairs, _ := v.Pairs()
		var held memoryShare
		defer c.srv.memory.shrink(&held, 0)
		infos, err := c.listUndo(c.scans.ctx, &held, u, int(min(first, math.MaxInt32)), last-first, pairs)
		k.finish(c.undoEntries(infos, k.method == zeowire.ExactUndoLog), err)
	})
}

func (c *conn) listUndo(ctx context.Context, held *memoryShare, u storage.Undoer, skip int, limit int64, spec []zeowire.Value) ([]storage.TxnInfo, error) {
	if limit <= 0 {
		return nil, nil
	}
	var match func(storage.TxnInfo) bool
	if len(spec) > 0 {
		match = func(i storage.TxnInfo) bool { return c.matches(i, spec) }
	}
	return c.srv.memory.listWithin(held, limit, func(n int) ([]storage.TxnInfo, error) { return u.UndoLog(ctx, skip, n, match) })
}

// undoEntries returns the reply to undoLog or, if exact is set, to [zeowire.ExactUndoLog].
func (c *conn) undoEntries(infos []storage.TxnInfo, exact bool) zeowire.Value {
	items := make([]zeowire.Value, 0, len(infos))
	for _, i := range infos {
		switch fields := undoFields(i); {
		case !exact:
			items = append(items, c.describe(i.Meta, true, fields...))
		case len(i.Extension) == 0:
			items = append(items, zeowire.Dict(fields...))
		default:
			items = append(items, zeowire.Dict(append(fields, zeowire.Entry(zeowire.WholeExtension, zeowire.Bytes(i.Extension)))...))
		}
	}
	return zeowire.List(items...)
}

// undoFields returns the entry of a transaction in the undo log, without its extension.
func undoFields(i storage.TxnInfo) []zeowire.Pair {
	return []zeowire.Pair{
		zeowire.Entry("id", zeowire.UndoID(i.TID)),
		zeowire.Entry("time", zeowire.Float(epoch(i.TID.Time()))),
		zeowire.Entry("user_name", zeowire.Bytes(i.User)),
		zeowire.Entry("size", zeowire.Int(i.Size)),
		zeowire.Entry("description", zeowire.Bytes(i.Description)),
	}
}

// matches reports whether the entry of a transaction has all items of spec. A missing key equals None.
// A value that the entry shows as text matches both itself and that text.
func (c *conn) matches(info storage.TxnInfo, spec []zeowire.Value) bool {
	fields, extension := zeowire.Dict(undoFields(info)...), c.extension(info.Meta)
	for item := range slices.Chunk(spec, 2) {
		have, ok := extension.Lookup(item[0])
		if !ok {
			have, _ = fields.Lookup(item[0])
		}
		if !have.EqualInPython(item[1]) && !c.portable(have).EqualInPython(item[1]) {
			return false
		}
	}
	return true
}
