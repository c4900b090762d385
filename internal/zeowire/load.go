package zeowire

import (
	"encoding/binary"

	"github.com/zeoraid/raidstorage/storage"
)

// Most of what a server gets are calls of loadBefore, which ZEO's client writes in one way
// in each encoding, with four times 8 bytes between always the same ones. To compare these
// takes a tenth of the time that decoding takes.

// loadPattern is what stands before, between and behind the oid and the tid of the id, and
// those of the arguments, which are the same.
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

// loadCall decodes body if it is such a call. False: it is to be decoded as all others.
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
