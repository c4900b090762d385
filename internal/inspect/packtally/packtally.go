// Package packtally sums up the records that a pack would drop, for storages that implement
// storage.PackEstimator.
package packtally

import (
	"cmp"
	"slices"

	"github.com/zeoraid/raidstorage/internal/format/pickleref"
	"github.com/zeoraid/raidstorage/storage"
)

// maxTracked bounds the distinct classes to about 2 MiB, because hostile records can each name
// another class. Further classes count as storage.PackClassOther.
const maxTracked = 1 << 12

// Tally sums up records. The zero value is empty. It is not safe for concurrent use.
type Tally struct {
	sum     storage.PackEstimate
	classes map[string]*storage.PackClass
	other   storage.PackClass
}

// Drop counts a dropped record. garbage is true if it is the last record of an object that is
// dropped entirely. size is the length of the record's own data. record is the data, or nil for a
// deletion; its first pickleref.MaxClassPickle bytes suffice.
func (t *Tally) Drop(garbage bool, size int64, record []byte) {
	class := t.class(record)
	if garbage {
		t.sum.Objects++
		t.sum.ObjectBytes += size
		class.Objects++
	} else {
		t.sum.Revisions++
		t.sum.RevisionBytes += size
		class.Revisions++
	}
	class.Bytes += size
}

func (t *Tally) class(record []byte) *storage.PackClass {
	name := storage.PackClassDeletion
	if record != nil {
		if name = pickleref.ClassName(record); name == "" {
			name = storage.PackClassUnknown
		}
	}
	class := t.classes[name]
	switch {
	case class != nil:
		return class
	case len(t.classes) >= maxTracked:
		return &t.other
	case t.classes == nil:
		t.classes = make(map[string]*storage.PackClass)
	}
	class = &storage.PackClass{Class: name}
	t.classes[name] = class
	return class
}

// Estimate returns the totals for a pack to through that shrinks the storage by the given bytes.
func (t *Tally) Estimate(through storage.TID, bytes int64) storage.PackEstimate {
	e := t.sum
	e.Through, e.Bytes = through, bytes
	for _, class := range t.classes {
		e.Classes = append(e.Classes, *class)
	}
	slices.SortFunc(e.Classes, func(a, b storage.PackClass) int {
		return cmp.Or(cmp.Compare(b.Bytes, a.Bytes), cmp.Compare(a.Class, b.Class))
	})
	other := t.other
	other.Class = storage.PackClassOther
	for _, class := range e.Classes[min(len(e.Classes), storage.MaxPackClasses):] {
		other.Objects += class.Objects
		other.Revisions += class.Revisions
		other.Bytes += class.Bytes
	}
	e.Classes = slices.Clip(e.Classes[:min(len(e.Classes), storage.MaxPackClasses)])
	if other.Objects+other.Revisions > 0 {
		e.Classes = append(e.Classes, other)
	}
	return e
}
