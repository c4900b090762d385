package zeowire

import (
	"encoding/binary"

	"github.com/zeoraid/raidstorage/storage"
)

// Most messages to a server are loadBefore calls. The Python client always encodes them the same
// way: four 8-byte fields between constant bytes. Matching that pattern takes a tenth of the time
// of general decoding.

// loadPattern holds the constant bytes around the oid and tid, which occur once in the id and once
// in the arguments.
type loadPattern struct{ head, next, name, end string }

func loadPatternOf(e Encoding) (loadPattern, bool) {
	switch e {
	case Pickle:
		return loadPattern{"\x80\x03(C\x08", "C\x08", "\x86\x89X\x0a\x00\x00\x00" + LoadBefore + "C\x08", "\x86t."}, true
	case Msgpack:
		return loadPattern{"\x94\x92\xc4\x08", "\xc4\x08", "\xc2\xaa" + LoadBefore + "\x92\xc4\x08", ""}, true
	}
	return loadPattern{}, false
}

// loadCall decodes body if it matches the pattern, and reports whether it did.
func (d *Decoder) loadCall(body []byte) (Message, bool) {
	f, ok := loadPatternOf(d.Encoding)
	if !ok || len(body) != len(f.head)+2*len(f.next)+len(f.name)+len(f.end)+4*8 || d.MaxDepth != 0 || d.MaxItems != 0 ||
		d.MaxBytes != 0 && d.MaxBytes < int64(len(body)) {
		return Message{}, false
	}
	rest, same := body, true
	fixed := func(part string) {
		same = same && string(rest[:len(part)]) == part
		rest = rest[len(part):]
	}
	eight := func() (b []byte) {
		b, rest = rest[:8:8], rest[8:]
		return b
	}
	fixed(f.head)
	oid := eight()
	fixed(f.next)
	tid := eight()
	fixed(f.name)
	args := [2][]byte{eight()}
	fixed(f.next)
	args[1] = eight()
	fixed(f.end)
	if !same {
		return Message{}, false
	}
	d.clear()
	items := d.alloc(2)
	items[0], items[1] = Bytes(args[0]), Bytes(args[1])
	id := LoadID(storage.OID(binary.BigEndian.Uint64(oid)), storage.TID(binary.BigEndian.Uint64(tid)))
	return Message{ID: id, Name: LoadBefore, Args: Tuple(items...)}, true
}
