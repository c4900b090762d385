package btrees

import (
	"encoding/binary"
	"errors"

	"github.com/zeoraid/raidstorage/internal/format/pickle"
	"github.com/zeoraid/raidstorage/storage"
)

// This file pickles the items of nodes, and of the mappings that they refer to. The Append functions use
// protocol 3 and no memo, so their output fits into any record of that protocol.

// AppendText appends a str.
func AppendText(out []byte, s string) []byte {
	out = binary.LittleEndian.AppendUint32(append(out, pickle.BinUnicode), uint32(len(s)))
	return append(out, s...)
}

// AppendBytes appends a bytes value of less than 4 GiB.
func AppendBytes(out, b []byte) []byte {
	if len(b) < 256 {
		out = append(out, pickle.ShortBinBytes, byte(len(b)))
	} else {
		out = binary.LittleEndian.AppendUint32(append(out, pickle.BinBytes), uint32(len(b)))
	}
	return append(out, b...)
}

// AppendReference appends a strong reference. hint must not be NoHint.
func AppendReference(out []byte, oid storage.OID, hint Hint) []byte {
	return append(appendGlobal(appendOID(out, oid), hint), pickle.Tuple2, pickle.BinPersID)
}

func appendOID(out []byte, oid storage.OID) []byte {
	return binary.BigEndian.AppendUint64(append(out, pickle.ShortBinBytes, 8), uint64(oid))
}

func appendGlobal(out []byte, hint Hint) []byte {
	out = append(out, pickle.Global)
	out = append(out, hinted[hint]...)
	return append(out, '\n')
}

// SetItem returns the record of a PersistentMapping in which key has a new value, the output of an Append function.
// All other items and attributes are kept. Like a merge, it refuses what it cannot write back exactly, such as a value
// that contains itself.
func SetItem(record []byte, key string, pickled []byte) ([]byte, error) {
	r, err := (&reader{limit: maxNamed, surrogates: true}).read(record, func(*value) (class, error) { return class{}, nil })
	if err != nil {
		return nil, err
	}
	at := r.state.itemIndex("data")
	if r.protocol != 3 || at < 0 || r.state.items[at].kind != kindDict {
		return nil, errors.New("the record is not a PersistentMapping in pickle protocol 3")
	}
	data, item := r.state.items[at], &value{raw: pickled}
	if at = data.itemIndex(key); at >= 0 {
		data.items[at] = item
	} else {
		data.items = append(data.items, &value{raw: AppendText(nil, key)}, item)
	}
	return write(r.protocol, r.meta, r.state), nil
}

// itemIndex returns the position of the value of key, if v is a dict that has it, and otherwise -1.
func (v *value) itemIndex(key string) int {
	for i := len(v.items) - 2; i >= 0 && v.kind == kindDict; i -= 2 { // Python keeps the last value of a repeated key
		if k := v.items[i]; (k.kind == kindText || k.kind == kindString) && string(k.text) == key {
			return i + 1
		}
	}
	return -1
}
