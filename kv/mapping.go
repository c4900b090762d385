package kv

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"fmt"

	"github.com/zeoraid/raidstorage/internal/format/btrees"
	"github.com/zeoraid/raidstorage/internal/format/pickle"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zodb"
)

// The parts of the record of a key's mapping. Without a blob and an owner, it has the bytes that ZODB writes.
//
//	valueHead VALUE valueTail [blobHead OID blobTail] SETITEM [BUCKET POP KEY POP] STOP
const (
	mappingHead = "\x80\x03cpersistent.mapping\nPersistentMapping\nq\x00.\x80\x03}q\x01X\x04\x00\x00\x00dataq\x02}q\x03"
	valueHead   = mappingHead + "X\x05\x00\x00\x00valueq\x04"
	valueTail   = "q\x05s"
	blobHead    = "X\x04\x00\x00\x00blobC\x08"
	blobTail    = "cZODB.blob\nBlob\n\x86Qs"
)

// mapping is the PersistentMapping of one key.
type mapping struct {
	oid      storage.OID
	value    []byte      // not nil; it may be part of the record
	blob     storage.OID // or 0
	extended bool        // it has other items or attributes, or another class name
	trailer  []byte      // the pickled owner, if any
}

// owner is the key through which a Put has replaced a value. Such a Put changes no node, so the record names its owner
// to spare [Changes] a scan. The pickle pops the two strings at once: they are no part of the object.
type owner struct{ bucket, key string }

// itemsOf returns the items of o if it is a PersistentMapping, also under Zope's name for that class, and otherwise nil.
func itemsOf(o *zodb.Object) *zodb.Dict {
	isKnown := o.Class.Module == "persistent.mapping" || o.Class.Module == "Persistence.mapping" || o.Class.Module == "Persistence"
	if !isKnown || o.Class.Name != "PersistentMapping" {
		return nil
	}
	items, ok := o.Attr("data").(*zodb.Dict)
	if !ok {
		items, _ = o.Attr("_container").(*zodb.Dict) // before ZODB 3.9
	}
	return items
}

func (s *session) loadMapping(oid storage.OID) (mapping, error) {
	record, err := s.peek(oid)
	if err != nil {
		return mapping{}, dangling(err)
	}
	m, ok := readUsualMapping(record)
	if !ok {
		m, err = s.loadAnyMapping(oid)
	}
	m.oid = oid
	return m, err
}

// readUsualMapping reads the output of appendMapping. It reports false for any other record.
func readUsualMapping(record []byte) (m mapping, ok bool) {
	if !bytes.HasPrefix(record, []byte(valueHead)) {
		return m, false
	}
	in, err := pickle.Scan(record, len(valueHead))
	if err != nil || in.Op != pickle.ShortBinBytes && in.Op != pickle.BinBytes {
		return m, false
	}
	m.value = in.Arg(record)
	rest, ok := bytes.CutPrefix(record[in.Next:], []byte(valueTail))
	if id, hasBlob := bytes.CutPrefix(rest, []byte(blobHead)); ok && hasBlob && len(id) >= 8 {
		m.blob = storage.OID(binary.BigEndian.Uint64(id))
		rest, ok = bytes.CutPrefix(id[8:], []byte(blobTail))
	}
	if !ok || len(rest) < 2 || rest[0] != pickle.SetItem || rest[len(rest)-1] != pickle.Stop {
		return m, false
	}
	if m.trailer = rest[1 : len(rest)-1]; len(m.trailer) > 0 {
		_, _, ok = cutOwner(m.trailer)
	}
	return m, ok
}

// cutOwner reads a trailer, and reports whether it is an owner.
func cutOwner(trailer []byte) (bucket, key []byte, ok bool) {
	var names [2][]byte
	for i := range names {
		in, err := pickle.Scan(trailer, 0)
		if err != nil || in.Op != pickle.BinUnicode || in.Next == len(trailer) || trailer[in.Next] != pickle.Pop {
			return nil, nil, false
		}
		names[i], trailer = in.Arg(trailer), trailer[in.Next+1:]
	}
	return names[0], names[1], len(trailer) == 0
}

func (s *session) loadAnyMapping(oid storage.OID) (mapping, error) {
	o, err := zodb.Load(s.tx, zodb.Ref{OID: oid})
	if err != nil {
		return mapping{}, err
	}
	items := itemsOf(o)
	item, _ := items.Get("value")
	value, ok := item.(zodb.Bytes)
	if !ok {
		return mapping{}, fmt.Errorf("object %v is not a PersistentMapping with bytes in its item \"value\"", oid)
	}
	m, known := mapping{value: []byte(value)}, 1
	if item, ok := items.Get("blob"); ok && item != nil {
		if m.blob = targetOf(item); m.blob == 0 {
			return mapping{}, fmt.Errorf("the item \"blob\" of object %v is not a Blob of this database", oid)
		}
		known++
	}
	attributes, _ := o.State.(*zodb.Dict)
	m.extended = len(items.Pairs) > known || attributes == nil || len(attributes.Pairs) > 1 || o.Class.Module != "persistent.mapping"
	return m, nil
}

// appendMapping appends the record of a mapping. blob and by may be zero.
func appendMapping(out, value []byte, blob storage.OID, by owner) []byte {
	out = btrees.AppendBytes(append(out, valueHead...), value)
	out = append(out, valueTail...)
	if blob != 0 {
		out = binary.BigEndian.AppendUint64(append(out, blobHead...), uint64(blob))
		out = append(out, blobTail...)
	}
	out = append(out, pickle.SetItem)
	if by != (owner{}) {
		out = append(btrees.AppendText(out, by.bucket), pickle.Pop)
		out = append(btrees.AppendText(out, by.key), pickle.Pop)
	}
	return append(out, pickle.Stop)
}

func (s *session) createMapping(value []byte, blob storage.OID) (storage.OID, error) {
	s.record = appendMapping(s.record[:0], value, blob, owner{})
	return s.tx.Create(s.record)
}

// replaceMapping sets the value of the mapping oid, and also its blob unless that is 0.
func (s *session) replaceMapping(oid storage.OID, value []byte, blob storage.OID, by owner) error {
	m, err := s.loadMapping(oid)
	if err != nil {
		return err
	}
	if !m.extended {
		s.record = appendMapping(s.record[:0], value, cmp.Or(blob, m.blob), by)
		return s.tx.Put(oid, s.record)
	}
	record, err := s.peek(oid)
	if err == nil && blob != 0 {
		record, err = btrees.SetItem(record, "blob", btrees.AppendReference(nil, blob, btrees.BlobHint))
	}
	if err == nil {
		record, err = btrees.SetItem(record, "value", btrees.AppendBytes(nil, value))
	}
	if err != nil {
		return fmt.Errorf("keep the other items of object %v: %w", oid, err)
	}
	return s.tx.Put(oid, record)
}
