package zeowire

import (
	"encoding/binary"
	"math"
	"strings"

	"github.com/zeoraid/raidstorage/internal/format/pickle"
)

// batch is how many items of a list or dict Python writes at a time.
const batch = 1000

// AppendPickle appends v to dst as Python's ZEO pickles it, with protocol 3 and no memo. It returns
// an [*EncodeError] if v is nested too deeply.
func AppendPickle(dst []byte, v Value) ([]byte, error) { return AppendPickleAs(Pickle, dst, v) }

// AppendPickleAs is like AppendPickle. For Pickle2 it uses protocol 2, which every Python 2 can
// read.
func AppendPickleAs(enc Encoding, dst []byte, v Value) ([]byte, error) {
	e := beginPickle(enc, dst)
	e.value(v, 0)
	if e.reason != "" {
		return dst, &EncodeError{Encoding: enc, Reason: e.reason}
	}
	return append(e.dst, pickle.Stop), nil
}

func beginPickle(enc Encoding, dst []byte) pickleEncoder {
	if enc == Pickle2 {
		return pickleEncoder{dst: append(dst, pickle.Proto, 2), python2: true}
	}
	return pickleEncoder{dst: append(dst, pickle.Proto, 3)}
}

func appendPickleMessage(enc Encoding, dst []byte, m Message) ([]byte, error) {
	e := beginPickle(enc, dst)
	e.dst = append(e.dst, pickle.Mark)
	e.id(m.ID)
	switch {
	case m.IsReply():
		e.dst = append(e.dst, pickle.BinInt1, byte(m.Flag))
	case m.Flag == Sync:
		e.dst = append(e.dst, pickle.NewFalse)
	default:
		e.dst = append(e.dst, pickle.NewTrue)
	}
	e.value(Text(m.Name), 1)
	e.value(m.Args, 1)
	if e.reason != "" {
		return dst, &EncodeError{Encoding: enc, Reason: e.reason}
	}
	return append(e.dst, pickle.Tuple, pickle.Stop), nil
}

// pickleEncoder appends values to dst. It sets reason if one cannot be encoded.
type pickleEncoder struct {
	dst     []byte
	reason  string
	python2 bool // Pickle2
}

func (e *pickleEncoder) id(id ID) {
	switch id.kind {
	case idInt:
		e.dst = appendPickleInt(e.dst, int64(id.n))
	case idPair:
		e.bytes8(id.n)
		e.bytes8(id.m)
		e.dst = append(e.dst, pickle.Tuple2)
	default:
		e.value(id.value(), 1)
	}
}

func (e *pickleEncoder) value(v Value, depth int) {
	if depth > maximumDepth {
		e.reason = "nested too deeply"
		return
	}
	switch v.kind {
	case KindNone:
		e.dst = append(e.dst, pickle.None)
	case KindBool:
		e.dst = append(e.dst, pickle.NewFalse-byte(v.num&1))
	case KindInt:
		e.dst = appendPickleInt(e.dst, int64(v.num))
	case KindFloat:
		e.dst = binary.BigEndian.AppendUint64(append(e.dst, pickle.BinFloat), v.num)
	case KindText, KindBytes:
		e.counted(v)
	case KindTuple:
		e.tuple(v.items, depth)
	case KindList:
		e.dst = append(e.dst, pickle.EmptyList)
		e.batches(v.items, 1, pickle.Append, pickle.Appends, depth)
	case KindDict:
		e.dst = append(e.dst, pickle.EmptyDict)
		e.batches(v.items, 2, pickle.SetItem, pickle.SetItems, depth)
	case KindException:
		e.exception(v, depth)
	case KindRaised:
		module, name, _ := cutClass(string(v.data))
		if v.num != instanceOnly {
			e.global(module, name)
		}
		e.instance(module, name, v.items[0], v.items[1], depth)
		if v.num != instanceOnly {
			e.dst = append(e.dst, pickle.Tuple2)
		}
	case KindPrefix:
		e.prefix(string(v.data), depth)
	case KindBig:
		e.big(v.data)
	case KindObject:
		e.object(v, depth)
	default:
		e.reason = "value cannot be encoded"
	}
}

func (e *pickleEncoder) counted(v Value) {
	switch {
	case int64(len(v.data)) > math.MaxUint32:
		e.reason = "string or bytes value is 4 GiB or larger"
	case e.python2 && len(v.data) > math.MaxInt32:
		e.reason = "string or bytes value is 2 GiB or larger, which Python 2 cannot read"
	case e.python2 && !(v.kind == KindText && v.num != isStr && !ascii(v.data)): // other text becomes unicode
		e.dst = append(appendPickleStrHeader(e.dst, len(v.data)), v.data...)
	case v.kind == KindText && !(v.num == isStr && !validText(v.data, true)):
		e.dst = append(appendPickleTextHeader(e.dst, len(v.data)), v.data...)
	default:
		e.dst = append(appendPickleBytesHeader(e.dst, len(v.data)), v.data...)
	}
}

func (e *pickleEncoder) tuple(items []Value, depth int) {
	if len(items) == 0 {
		e.dst = append(e.dst, pickle.EmptyTuple)
		return
	}
	if len(items) > 3 {
		e.dst = append(e.dst, pickle.Mark)
	}
	for _, item := range items {
		e.value(item, depth+1)
	}
	if len(items) > 3 {
		e.dst = append(e.dst, pickle.Tuple)
		return
	}
	e.dst = append(e.dst, pickle.Tuple1-1+byte(len(items)))
}

// batches writes the items of a list or dict as Python does: in batches, but a single item without
// a mark.
func (e *pickleEncoder) batches(items []Value, per int, one, many byte, depth int) {
	if len(items) == per {
		for _, item := range items {
			e.value(item, depth+1)
		}
		e.dst = append(e.dst, one)
		return
	}
	for len(items) > 0 {
		n := min(len(items), batch*per)
		e.dst = append(e.dst, pickle.Mark)
		for _, item := range items[:n] {
			e.value(item, depth+1)
		}
		e.dst = append(e.dst, many)
		items = items[n:]
	}
}

// exception pickles an exception as Python would. ZODB's classes use a function that sets their
// state, and built-in classes are called with their arguments.
func (e *pickleEncoder) exception(v Value, depth int) {
	class, args, attrs := string(v.data), v.items[0], v.items[1]
	module, name, ok := cutClass(class)
	if !ok || strings.ContainsAny(class, "\n\r") {
		e.reason = "exception class has no module"
		return
	}
	if module == posModule {
		state := append(attrs.items[:len(attrs.items):len(attrs.items)], Text("args"), args)
		e.global(posModule, "_recon")
		e.global(module, name)
		e.value(Value{kind: KindDict, items: state}, depth+1)
		e.dst = append(e.dst, pickle.Tuple2, pickle.Reduce)
		return
	}
	e.instance(module, name, args, attrs, depth)
}

// instance pickles a call of a class, followed by any attributes.
func (e *pickleEncoder) instance(module, name string, args, attrs Value, depth int) {
	e.global(module, name)
	e.value(args, depth+1)
	e.dst = append(e.dst, pickle.Reduce)
	if len(attrs.items) > 0 {
		e.value(attrs, depth+1)
		e.dst = append(e.dst, pickle.Build)
	}
}

func (e *pickleEncoder) prefix(path string, depth int) {
	var parts []Value
	for part := range strings.SplitSeq(path, "/") {
		parts = append(parts, Text(part))
	}
	e.global(prefixModule, prefixName)
	e.dst = append(e.dst, pickle.EmptyTuple, pickle.NewObj)
	e.value(Dict(Entry("length", Int(int64(len(parts)))), Entry("path", List(parts...))), depth+1)
	e.dst = append(e.dst, pickle.Build)
}

func (e *pickleEncoder) global(module, name string) {
	if e.python2 {
		module, name = nameInPython2(module, name)
	}
	e.dst = append(e.dst, pickle.Global)
	e.dst = append(append(e.dst, module...), '\n')
	e.dst = append(append(e.dst, name...), '\n')
}

// nameInPython2 returns the Python 2 name of a class.
func nameInPython2(module, name string) (string, string) {
	if module != "builtins" {
		return module, name
	}
	if name == "range" {
		return "__builtin__", "xrange"
	}
	if _, ok := dataClass("builtins." + name); ok {
		return "__builtin__", name
	}
	return "exceptions", name
}

// cutClass splits a dotted path at its last dot.
func cutClass(path string) (module, name string, ok bool) {
	i := strings.LastIndexByte(path, '.')
	if i <= 0 || i == len(path)-1 {
		return "", "", false
	}
	return path[:i], path[i+1:], true
}

func appendPickleInt(dst []byte, n int64) []byte {
	switch {
	case n >= 0 && n <= math.MaxUint8:
		return append(dst, pickle.BinInt1, byte(n))
	case n >= 0 && n <= math.MaxUint16:
		return binary.LittleEndian.AppendUint16(append(dst, pickle.BinInt2), uint16(n))
	case n >= math.MinInt32 && n <= math.MaxInt32:
		return binary.LittleEndian.AppendUint32(append(dst, pickle.BinInt), uint32(n))
	}
	size := 8 // shrinks to the fewest bytes of two's complement
	for size > 1 && n == n<<(72-8*size)>>(72-8*size) {
		size--
	}
	dst = append(dst, pickle.Long1, byte(size))
	for i := range size {
		dst = append(dst, byte(n>>(8*i)))
	}
	return dst
}

func appendPickleTextHeader(dst []byte, n int) []byte {
	return binary.LittleEndian.AppendUint32(append(dst, pickle.BinUnicode), uint32(n))
}

func appendPickleText(dst []byte, s string) []byte {
	return append(appendPickleTextHeader(dst, len(s)), s...)
}

// appendPickleStrHeader begins a Python 2 str.
func appendPickleStrHeader(dst []byte, n int) []byte {
	if n <= math.MaxUint8 {
		return append(dst, pickle.ShortBinString, byte(n))
	}
	return binary.LittleEndian.AppendUint32(append(dst, pickle.BinString), uint32(n))
}

func appendPickleBytesHeader(dst []byte, n int) []byte {
	if n <= math.MaxUint8 {
		return append(dst, pickle.ShortBinBytes, byte(n))
	}
	return binary.LittleEndian.AppendUint32(append(dst, pickle.BinBytes), uint32(n))
}

// bytes8 writes an oid or a tid.
func (e *pickleEncoder) bytes8(v uint64) {
	op := byte(pickle.ShortBinBytes)
	if e.python2 {
		op = pickle.ShortBinString
	}
	e.dst = oidBytes(append(e.dst, op, 8), v)
}
