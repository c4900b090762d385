package objgraph

import "github.com/zeoraid/raidstorage/storage"

// Set is a sparse bitmap of oids. They are mostly consecutive, so it needs less than a byte for each.
type Set map[storage.OID]uint64

// Has reports whether oid is in s.
func (s Set) Has(oid storage.OID) bool { return s[oid/64]&(1<<(oid%64)) != 0 }

// Add adds oid and reports whether it was absent.
func (s Set) Add(oid storage.OID) bool {
	absent := !s.Has(oid)
	s[oid/64] |= 1 << (oid % 64)
	return absent
}
