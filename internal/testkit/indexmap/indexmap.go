// Package indexmap converts between index files and maps, for tests that inspect or forge an index.
package indexmap

import (
	"io"

	"github.com/zeoraid/raidstorage/internal/format/oidindex"
	"github.com/zeoraid/raidstorage/storage"
)

// Read reads an index file and returns its entries. trailer is passed to oidindex.Read.
func Read(r io.Reader, size int64, trailer int) (entries map[uint64]int64, end int64, err error) {
	x, end, err := oidindex.Read(r, size, trailer)
	if err != nil {
		return nil, 0, err
	}
	entries = make(map[uint64]int64)
	for e := range x.From(0) {
		entries[uint64(e.OID)] = e.Pos
	}
	return entries, end, nil
}

// Write writes an index file of the entries.
func Write(w io.Writer, entries map[uint64]int64, end int64) error {
	x := oidindex.New()
	for oid, pos := range entries {
		x.Set(storage.OID(oid), pos)
	}
	x.Sort()
	return oidindex.Write(w, x.From(0), end, false)
}
