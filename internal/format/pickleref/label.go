package pickleref

import (
	"slices"
	"strconv"
	"strings"

	"github.com/zeoraid/raidstorage/internal/format/pickle"
	"github.com/zeoraid/raidstorage/storage"
)

// Name returns the attribute or key under which record refers to target, or "". Nested keys are
// joined by dots.
func Name(record []byte, target storage.OID) string {
	class := ClassName(record)
	keys := Keys(record, target, strings.HasSuffix(class, "Bucket") || strings.HasSuffix(class, "BTree"))
	if len(keys) > 1 && (keys[0] == "data" || keys[0] == "_container") && strings.HasSuffix(class, ".PersistentMapping") {
		keys = keys[1:] // the attribute that holds the items
	}
	return strings.Join(keys, ".")
}

// Texts returns the attributes of an object whose values are strings. It returns nil if the record is
// malformed.
func Texts(record []byte) map[string]string {
	var m machine
	if m.startState(record) != nil {
		return nil
	}
	texts := make(map[string]string)
	for {
		in, err := m.next()
		if err != nil {
			return nil
		}
		if in.Op == pickle.Stop {
			return texts
		}
		if first, keyed := m.items(in.Op, false); keyed && first == 1 { // only the state's dictionary is below
			for i := first; i+1 < len(m.stack); i += 2 {
				if m.stack[i].isText() && m.stack[i+1].isText() {
					texts[string(m.text(m.stack[i]))] = string(m.text(m.stack[i+1]))
				}
			}
		}
		if m.step(in) != nil {
			return nil
		}
	}
}

// startState runs the class pickle of record, and leaves the machine at the start of the state.
func (m *machine) startState(record []byte) error {
	if err := m.init(record); err != nil {
		return err
	}
	_, err := m.run()
	m.stack, m.marks, m.refs = m.stack[:0], m.marks[:0], nil
	return err
}

// Keys returns the dictionary keys under which record holds its first reference to target,
// outermost first. The first key is normally an attribute name. If pairs is set, the innermost tuple
// holds alternating keys and values, as in a BTree bucket. Keys omits keys other than strings and
// 32-bit integers, and returns nil if the record is malformed or has no such reference.
func Keys(record []byte, target storage.OID, pairs bool) (keys []string) {
	var m machine
	if m.startState(record) != nil {
		return nil
	}
	holder := -1 // the position on the stack of the value that contains the reference
	for {
		in, err := m.next()
		if err != nil {
			return nil
		}
		if in.Op == pickle.Stop {
			slices.Reverse(keys)
			return keys
		}
		first, keyed := m.items(in.Op, pairs)
		if first >= 0 && holder >= first {
			if key := holder - 1; keyed && (holder-first)%2 == 1 && m.stack[key].isText() {
				keys = append(keys, string(m.text(m.stack[key])))
			}
			pairs = false
		}
		if m.step(in) != nil {
			return nil
		}
		top := len(m.stack) - 1
		switch in.Op {
		case pickle.BinInt, pickle.BinInt1, pickle.BinInt2:
			m.stack[top] = m.keep(kindScratchText, strconv.AppendInt(nil, int64(int32(pickle.Uint(in.Arg(m.record)))), 10))
		}
		if holder < 0 && slices.Contains(m.refs, target) {
			holder = top
		}
		holder, m.refs = min(holder, top), m.refs[:0]
	}
}

// items returns the position of the first value that op moves into a dictionary or tuple, or -1, and
// whether the values are alternating keys and values.
func (m *machine) items(op byte, pairs bool) (first int, keyed bool) {
	switch op {
	case pickle.SetItem:
		return len(m.stack) - 2, true
	case pickle.SetItems, pickle.Dict:
		return m.floor(), true
	case pickle.Tuple:
		return m.floor(), pairs
	case pickle.Tuple1, pickle.Tuple2, pickle.Tuple3:
		return len(m.stack) - int(op-pickle.Tuple1) - 1, pairs
	}
	return -1, false
}
