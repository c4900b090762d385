package zodb

import (
	"hash/maphash"
	"strings"
)

// interned holds recent short strings and classes. Most strings in a database are attribute names
// and other repeated words, and allocating them is the largest cost of a scan.
type interned struct {
	seed    maphash.Seed
	texts   [4096]internedValue
	classes [512]internedValue
}

type internedValue struct {
	arg   string
	value any
}

const (
	maxInterned = 96 // bytes
	// internAfter is the number of records that a Decoder reads before it allocates the tables.
	internAfter = 64
)

// substring returns a part of the record. Without the tables, one copy of the whole record is
// cheaper than one for each part.
func (m *machine) substring(start, end int) string {
	if m.interned == nil {
		return m.copied[start:end]
	}
	return string(m.record[start:end])
}

// text returns a part of the record as a T.
func text[T string | Str](m *machine, start, end int) any {
	arg := m.record[start:end]
	if m.interned == nil || len(arg) > maxInterned {
		return T(m.substring(start, end))
	}
	slot := &m.interned.texts[maphash.Bytes(m.interned.seed, arg)%uint64(len(m.interned.texts))]
	if _, ok := slot.value.(T); !ok || slot.arg != string(arg) {
		slot.arg = string(arg)
		slot.value = T(slot.arg)
	}
	return slot.value
}

// global returns the class that two lines of the record name.
func (m *machine) global(start, end int) any {
	arg := m.record[start:end]
	if m.interned == nil || len(arg) > maxInterned {
		return parseGlobal(m.substring(start, end))
	}
	slot := &m.interned.classes[maphash.Bytes(m.interned.seed, arg)%uint64(len(m.interned.classes))]
	if slot.arg != string(arg) {
		slot.arg = string(arg)
		slot.value = parseGlobal(slot.arg)
	}
	return slot.value
}

func parseGlobal(lines string) Class {
	module, name, _ := strings.Cut(lines, "\n")
	return Class{module, name}
}
