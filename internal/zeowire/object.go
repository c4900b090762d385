package zeowire

import (
	"encoding/binary"
	"fmt"
	"math/big"
	"slices"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage/internal/pickle"
)

// The metadata of transactions may have in it what Python's server takes besides plain
// values: ints of any size, and objects of some classes. An object is kept as what its pickle
// says, the class and the arguments that make it, so that it is written again as it was.
//
// Both ways Python's peers read only some of this. Its server takes the builtins, its client
// no class at all; a message with another one costs the connection: see ReadBy.

// WholeExtension is the key under which a server of ours adds the pickled extension to that of
// a transaction that is iterated over, if it has values which ZEO's client cannot read: those
// are texts in the dict. So nothing is lost when it is copied. A client of ours sends it alone to a
// server of Python's that could not tell the values again.
const WholeExtension = "raidstorage.extension"

// dataClass returns the name in Python 3 of a class that makes plain data.
func dataClass(path string) (string, bool) {
	path = strings.Replace(path, "__builtin__.", "builtins.", 1)
	switch path {
	case "builtins.set", "builtins.frozenset", "builtins.bytearray", "builtins.complex", "builtins.range", "builtins.slice",
		"datetime.date", "datetime.datetime", "datetime.time", "datetime.timedelta", "datetime.timezone",
		"decimal.Decimal", "fractions.Fraction", "uuid.UUID":
		return path, true
	case "builtins.xrange":
		return "builtins.range", true
	}
	return "", false
}

// mutable tells whether an object can be changed, so that it is no key of a dict.
func (v Value) mutable() bool {
	return string(v.data) == "builtins.set" || string(v.data) == "builtins.bytearray"
}

// pushData pushes an object, to which a state may be added yet.
func (m *pickleMachine) pushData(class []byte, args entry, newObj bool) error {
	if args.v.hasGlobal() {
		return m.fail("expected a value, found a class")
	}
	c := cost{depth: 1, items: 1, bytes: int64(len(class))}
	if err := m.add(&c, args.cost); err != nil {
		return err
	}
	v := Value{kind: KindObject, data: class, items: []Value{args.v}}
	if newObj {
		v.num = 1
	}
	return m.pushObject(object{v: v, cost: c})
}

func (e *pickleEncoder) object(v Value, depth int) {
	module, name, _ := cutClass(string(v.data))
	e.global(module, name)
	e.value(v.items[0], depth+1)
	if v.num == 1 {
		e.dst = append(e.dst, pickle.NewObj)
	} else {
		e.dst = append(e.dst, pickle.Reduce)
	}
	if len(v.items) > 1 {
		e.value(v.items[1], depth+1)
		e.dst = append(e.dst, pickle.Build)
	}
}

func (e *pickleEncoder) big(data []byte) {
	if len(data) < 256 {
		e.dst = append(e.dst, pickle.Long1, byte(len(data)))
	} else {
		e.dst = binary.LittleEndian.AppendUint32(append(e.dst, pickle.Long4), uint32(len(data)))
	}
	e.dst = append(e.dst, data...)
}

// signedInt decodes a little-endian two's complement integer. A result that needs more than 64
// bits aliases b.
func signedInt(b []byte) Value {
	for len(b) > 8 && (b[len(b)-1] == 0 && b[len(b)-2] < 0x80 || b[len(b)-1] == 0xff && b[len(b)-2] >= 0x80) {
		b = b[:len(b)-1]
	}
	if len(b) > 8 {
		return Value{kind: KindBig, data: b}
	}
	shift := 64 - 8*len(b)
	return Int(int64(pickle.Uint(b)<<shift) >> shift)
}

// maxDigits bounds an int in decimal, as Python does: what it takes to read one grows with
// the square of its length.
const maxDigits = 4300

func bigDecimal(line []byte) (Value, bool) {
	n, ok := new(big.Int), len(line) <= maxDigits
	if ok {
		n, ok = n.SetString(string(line), 10)
	}
	if !ok {
		return Value{}, false
	}
	size := n.BitLen()/8 + 1
	if n.Sign() < 0 {
		n.Add(n, new(big.Int).Lsh(big.NewInt(1), uint(8*size)))
	}
	b := n.FillBytes(make([]byte, size))
	slices.Reverse(b)
	return signedInt(b), true
}

// uint64 returns a big int that needs no sign, and 64 bits.
func (v Value) uint64() (uint64, bool) {
	if len(v.data) != 9 || v.data[8] != 0 {
		return 0, false
	}
	return binary.LittleEndian.Uint64(v.data), true
}

func (v Value) bigText() string {
	if len(v.data) > maxDigits/3 {
		return fmt.Sprintf("an int of %d bits", 8*len(v.data))
	}
	return pickle.BigInt(v.data).String()
}

// writeObject writes dates as people do, sets and others as a call.
func (v Value) writeObject(b *strings.Builder) {
	args := v.items[0].items
	if len(args) > 0 {
		d := args[0].data
		switch class := string(v.data); {
		case class == "datetime.date" && len(d) == 4, class == "datetime.datetime" && len(d) == 10:
			at, layout := time.Date(int(d[0])<<8|int(d[1]), time.Month(d[2]&0x7f), int(d[3]), 0, 0, 0, 0, time.UTC), time.DateOnly
			if len(d) == 10 {
				at = at.Add(time.Duration(d[4])*time.Hour + time.Duration(d[5])*time.Minute + time.Duration(d[6])*time.Second)
				layout = time.DateTime
			}
			b.WriteString(at.Format(layout))
			return
		}
	}
	_, name, _ := cutClass(string(v.data))
	b.WriteString(name)
	writeItems(b, "(", ")", args, 0)
	if len(v.items) > 1 {
		v.items[1].write(b)
	}
}

// ReadBy tells whether a Python peer, a server or else a client, reads v in an encoding.
func (v Value) ReadBy(enc Encoding, server bool) bool {
	switch v.kind {
	case KindException, KindPrefix:
		return false
	case KindObject:
		if enc == Msgpack || !server || !strings.HasPrefix(string(v.data), "builtins.") {
			return false
		}
	case KindBig:
		if _, ok := v.uint64(); enc == Msgpack && !ok {
			return false
		}
	case KindText:
		if enc == Msgpack && !validText(v.data, false) {
			return false
		}
	}
	for _, item := range v.items {
		if !item.ReadBy(enc, server) {
			return false
		}
	}
	return true
}
