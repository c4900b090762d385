package zeowire

import (
	"encoding/binary"
	"fmt"
	"math/big"
	"slices"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage/internal/format/pickle"
)

// Besides plain values, the metadata of a transaction may contain ints of any size and objects of a
// few classes. An object is kept as its class and constructor arguments, so that it is encoded
// again as it was.
//
// Python peers accept only part of this: the server takes builtins, and the client no class at all.
// Anything else makes them close the connection; see ReadBy.

// WholeExtension is an extension key whose value is the original pickled extension. The server adds
// it during iteration if it had to replace values that the Python client cannot read, so that a
// copy loses nothing. The client sends only this key to a Python server that could not return the
// values.
const WholeExtension = "raidstorage.extension"

// frozenDict is a builtin that a server before Python 3.15 cannot decode.
const frozenDict = "builtins.frozendict"

// dataClass returns the Python 3 name of a class whose instances are plain data.
func dataClass(path string) (string, bool) {
	path = strings.Replace(path, "__builtin__.", "builtins.", 1)
	switch path {
	case "builtins.set", "builtins.frozenset", "builtins.bytearray", "builtins.complex", "builtins.range", "builtins.slice",
		frozenDict, "datetime.date", "datetime.datetime", "datetime.time", "datetime.timedelta", "datetime.timezone",
		"decimal.Decimal", "fractions.Fraction", "uuid.UUID":
		return path, true
	case "builtins.xrange":
		return "builtins.range", true
	}
	return "", false
}

// mutable reports whether an object is mutable, and so cannot be a dict key.
func (v Value) mutable() bool {
	return string(v.data) == "builtins.set" || string(v.data) == "builtins.bytearray"
}

// pushData pushes an object that may still receive a state.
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

// maxDigits limits a decimal int, as Python does, because parsing takes quadratic time.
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

// uint64 returns a big int if it fits in a uint64.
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

// writeObject formats dates in ISO notation, and other objects as constructor calls.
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

// ReadBy reports whether a Python server, or a Python client if server is false, can decode v in
// the given encoding.
func (v Value) ReadBy(enc Encoding, server bool) bool {
	switch v.kind {
	case KindException, KindPrefix:
		return false
	case KindObject:
		if enc == Msgpack || !server || !strings.HasPrefix(string(v.data), "builtins.") || string(v.data) == frozenDict {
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
