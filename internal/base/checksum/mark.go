package checksum

import (
	"bytes"
	"fmt"
	"math"
	"slices"
)

// A copy of a transaction gets a new checksum, or none, so the failure of the old one must travel with
// it (rule V16). The damage mark is an item of the extension, which every storage, protocol and pack
// preserves. Its key contains the tid, so that it applies to no other transaction. A file cannot shrink
// a transaction, so a repair renames the key, and [Strip] removes the item.
const (
	damagedKey = "zeoraid.damaged."
	clearedKey = "zeoraid.cleared."
	// The opcodes around the key: BINUNICODE with its length, and BININT1, SETITEM and STOP.
	itemStart = "X\x20\x00\x00\x00"
	itemEnd   = "K%cs."
	itemLen   = len(itemStart) + 0x20 + 4
)

// The item's value records what the extension was.
const (
	wasPickle = iota + 1
	wasEmpty
	wasMalformed
)

func keyOf(prefix string, tid uint64) []byte { return fmt.Appendf(nil, "%s%016x", prefix, tid) }

// IsDamaged reports whether the extension of transaction tid has the damage mark. The extension may
// have a footer, or have been pickled again.
func IsDamaged(tid uint64, extension []byte) bool {
	return bytes.Contains(extension, []byte(damagedKey)) && bytes.Contains(extension, keyOf(damagedKey, tid))
}

// MarkDamaged returns the extension of transaction tid with the damage mark. The mark replaces an
// extension that is too long to take it.
func MarkDamaged(tid uint64, extension []byte) []byte {
	if IsDamaged(tid, extension) {
		return extension
	}
	open, complete := bytes.CutSuffix(extension, []byte("."))
	was := wasPickle
	switch {
	case len(extension) == 0 || len(extension)+itemLen > math.MaxUint16:
		open, was = []byte("}"), wasEmpty
	case !complete:
		was = wasMalformed
	}
	return fmt.Appendf(slices.Clone(open), itemStart+"%s"+itemEnd, keyOf(damagedKey, tid), was)
}

// Cleared returns an extension of the same length in which the damage mark no longer applies.
func Cleared(tid uint64, extension []byte) []byte {
	return bytes.ReplaceAll(extension, keyOf(damagedKey, tid), keyOf(clearedKey, tid))
}

// Unmarked reverses [MarkDamaged]. An extension that was pickled again keeps an item without effect.
func Unmarked(tid uint64, extension []byte) []byte {
	if !IsDamaged(tid, extension) {
		return extension
	}
	return stripCleared(Cleared(tid, extension))
}

func stripCleared(extension []byte) []byte {
	at := len(extension) - itemLen
	if at < 1 || !bytes.HasPrefix(extension[at:], []byte(itemStart+clearedKey)) {
		return extension
	}
	switch string(extension[len(extension)-4:]) {
	case fmt.Sprintf(itemEnd, wasPickle):
		return append(extension[:at:at], '.')
	case fmt.Sprintf(itemEnd, wasEmpty):
		return nil
	case fmt.Sprintf(itemEnd, wasMalformed):
		return extension[:at:at]
	}
	return extension
}
