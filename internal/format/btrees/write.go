package btrees

import (
	"cmp"
	"encoding/binary"
	"slices"

	"github.com/zeoraid/raidstorage/internal/format/pickle"
)

// writer encodes a record as ZODB does: the class and the state, sharing one memo.
type writer struct {
	protocol int
	out      []byte
	texts    map[string]uint32 // memo indexes of strings and classes, by encoding
	mutables map[*value]uint32 // memo indexes of lists, dicts and instances, which must keep their identity
	memoized uint32
}

func write(protocol int, meta, state *value) []byte {
	w := &writer{protocol: protocol, texts: make(map[string]uint32), mutables: make(map[*value]uint32)}
	for _, v := range [2]*value{meta, state} {
		if protocol > 0 {
			w.out = append(w.out, pickle.Proto, byte(protocol))
		}
		w.value(v)
		w.out = append(w.out, pickle.Stop)
	}
	return w.out
}

func (w *writer) value(v *value) {
	switch v.kind {
	case kindTuple:
		w.tuple(v.items)
	case kindReference:
		w.apply(pickle.BinPersID, v.items)
	case kindList, kindDict, kindInstance:
		if index, again := w.mutables[v.identity()]; again {
			w.get(index)
			return
		}
		w.mutable(v)
	case kindText, kindBytes, kindString, kindGlobal:
		if index, again := w.texts[string(v.raw)]; again {
			w.get(index)
			return
		}
		w.out = append(w.out, v.raw...)
		if len(v.text) > 2 { // otherwise a copy is as short as a memo reference
			w.texts[string(v.raw)] = w.put()
		}
	default:
		w.out = append(w.out, v.raw...)
	}
}

// identity is the same for the copies of one object in the three records.
func (v *value) identity() *value { return cmp.Or(v.origin, v) }

// mutable writes a list, a dict or an instance.
func (w *writer) mutable(v *value) {
	if v.kind != kindInstance {
		empty, fill := byte(pickle.EmptyList), byte(pickle.Appends)
		if v.kind == kindDict {
			empty, fill = pickle.EmptyDict, pickle.SetItems
		}
		w.out = append(w.out, empty)
		w.mutables[v.identity()] = w.put()
		if len(v.items) > 0 {
			w.apply(fill, v.items)
		}
		return
	}
	n := slices.IndexFunc(v.items, func(item *value) bool { return item.kind == kindUpdate })
	if n < 0 {
		n = len(v.items)
	}
	w.apply(v.op, v.items[:n])
	w.mutables[v.identity()] = w.put()
	for _, u := range v.items[n:] {
		w.apply(u.op, u.items)
	}
}

// apply writes an instruction after its operands.
func (w *writer) apply(op byte, operands []*value) {
	if op == pickle.Appends || op == pickle.SetItems || op == pickle.Obj || op == pickle.Tuple {
		w.out = append(w.out, pickle.Mark)
	}
	w.values(operands)
	w.out = append(w.out, op)
}

func (w *writer) values(items []*value) {
	for _, item := range items {
		w.value(item)
	}
}

func (w *writer) tuple(items []*value) {
	switch n := len(items); {
	case n == 0:
		w.out = append(w.out, pickle.EmptyTuple)
	case n <= 3 && w.protocol >= 2:
		w.apply(pickle.Tuple1+byte(n)-1, items)
	default:
		w.apply(pickle.Tuple, items)
	}
}

// put memoizes the last value written.
func (w *writer) put() uint32 {
	index := w.memoized
	w.memoized++
	w.indexed(pickle.BinPut, pickle.LongBinPut, index)
	return index
}

func (w *writer) get(index uint32) { w.indexed(pickle.BinGet, pickle.LongBinGet, index) }

func (w *writer) indexed(short, long byte, index uint32) {
	if index < 256 {
		w.out = append(w.out, short, byte(index))
	} else {
		w.out = binary.LittleEndian.AppendUint32(append(w.out, long), index)
	}
}
