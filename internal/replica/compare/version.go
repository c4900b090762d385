package compare

import (
	"bytes"
	"fmt"
	"iter"
	"slices"
	"strings"

	"github.com/zeoraid/raidstorage/internal/base/checksum"
	"github.com/zeoraid/raidstorage/internal/format/pickleref"
	"github.com/zeoraid/raidstorage/storage"
)

// maxVersionBytes bounds the data of a [Version]. Transactions with a checksum are much smaller.
const maxVersionBytes = 256 << 20

// IsDamaged reports whether txn has failed its checksum, in its storage or in one that it was copied from.
func IsDamaged(txn *storage.Transaction) bool {
	return checksum.IsDamaged(uint64(txn.TID), txn.Extension)
}

// IsBlobRecord reports whether a record with the given data must have a blob.
func IsBlobRecord(data []byte) bool { return pickleref.IsBlob(data) }

// Version is one copy of a transaction, in memory.
type Version struct {
	storage.Meta // without the damage mark
	Damaged      bool
	Records      []storage.Record // the last one of each object; OpenBlob must not be called
	byOID        map[storage.OID]int
}

// FirstVersion reads the first transaction of log. It returns nil if there is none.
func FirstVersion(log iter.Seq2[*storage.Transaction, error]) (*Version, error) {
	for txn, err := range log {
		if err != nil {
			return nil, err
		}
		return VersionOf(txn)
	}
	return nil, nil
}

// VersionOf reads txn.
func VersionOf(txn *storage.Transaction) (*Version, error) {
	v := &Version{Meta: txn.Meta, Damaged: IsDamaged(txn), byOID: make(map[storage.OID]int)}
	v.User, v.Description = bytes.Clone(v.User), bytes.Clone(v.Description)
	v.Extension = bytes.Clone(checksum.Unmarked(uint64(v.TID), v.Extension))
	size := 0
	for r, err := range txn.Records {
		if err != nil {
			return nil, err
		}
		if size += len(r.Data); size > maxVersionBytes {
			return nil, fmt.Errorf("transaction %v is too large to compare in memory", v.TID)
		}
		if i, again := v.byOID[r.OID]; again {
			v.Records[i] = r
			continue
		}
		v.byOID[r.OID] = len(v.Records)
		v.Records = append(v.Records, r)
	}
	return v, nil
}

// Record returns the record of oid, or a zero record.
func (v *Version) Record(oid storage.OID) storage.Record {
	if i, ok := v.byOID[oid]; ok {
		return v.Records[i]
	}
	return storage.Record{}
}

// SameShape is like Within, but compares only the lengths of the data.
func (v *Version) SameShape(other *Version) bool {
	sameMeta := bytes.Equal(v.User, other.User) && bytes.Equal(v.Description, other.Description)
	complete := len(v.Records) == len(other.Records) || v.Status == storage.StatusPacked
	return sameMeta && complete && !slices.ContainsFunc(v.Records, func(r storage.Record) bool {
		theirs := other.Record(r.OID)
		return theirs.TID == 0 || len(theirs.Data) != len(r.Data)
	})
}

// SameExtension reports whether the extensions have the same bytes. A ZEO server may change those.
func (v *Version) SameExtension(other *Version) bool {
	return bytes.Equal(v.Extension, other.Extension)
}

// Within reports whether v equals other, apart from the extension and records that a pack has removed from v.
func (v *Version) Within(other *Version) bool {
	return v.SameShape(other) && !slices.ContainsFunc(v.Records, func(r storage.Record) bool {
		return !bytes.Equal(r.Data, other.Record(r.OID).Data)
	})
}

// Objects names the first objects of v for an operator.
func (v *Version) Objects() string {
	const listed = 10
	var oids []string
	for _, r := range v.Records[:min(len(v.Records), listed)] {
		oids = append(oids, r.OID.String())
	}
	if len(v.Records) > listed {
		oids = append(oids, "...")
	}
	return fmt.Sprintf("%d objects [%s]", len(v.Records), strings.Join(oids, " "))
}
