package blobstore

import (
	"os"
	"path/filepath"

	"github.com/zeoraid/raidstorage/storage"
)

// Filter saves a log reader most lookups of files that do not exist. For each range of 256
// oids, it caches which oids have a directory. The cache is valid for all transactions that were
// committed before it was created. A Filter is not safe for concurrent use. A nil filter
// excludes nothing.
type Filter struct {
	dir    *directory
	ranges map[storage.OID]*[256 / 8]byte
	bare   map[storage.OID]bool // the groups of 256 ranges that have no directory except those in ranges, by oid>>16
	// The range that lookup has found last, because most records follow one with a similar oid.
	recentKey storage.OID
	recent    oidRange
}

// maxFilterRanges bounds the memory of a Filter to about 30 MB, which covers 134 million oids. Beyond
// that, a log that changes objects at random costs a directory listing for many of its records.
const maxFilterRanges = 1 << 19

// NewFilter returns an empty filter, or nil if none would help. s may be nil.
func (s *Store) NewFilter() *Filter {
	if s == nil {
		return nil
	}
	return newFilter(s.dir)
}

func newFilter(dir *directory) *Filter {
	if dir.isLawn() { // a lawn may be one huge directory
		return nil
	}
	return &Filter{dir: dir, ranges: make(map[storage.OID]*[256 / 8]byte), bare: make(map[storage.OID]bool)}
}

// mayHave returns false only if oid has no blobs.
func (b *Filter) mayHave(oid storage.OID) bool {
	if b == nil {
		return true
	}
	if !b.covers(oid) {
		b.remember(oid, b.dir.readRange(oid))
	}
	return !b.excludes(oid)
}

// lookup makes the range of oid the recent one, and reports whether it has been read.
func (b *Filter) lookup(oid storage.OID) bool {
	bitmap, known := b.ranges[oid>>8]
	b.recentKey, b.recent = oid>>8, oidRange{bitmap: bitmap, valid: known || b.bare[oid>>16]}
	return b.recent.valid
}

// covers reports whether the range of oid has been read.
func (b *Filter) covers(oid storage.OID) bool {
	return b.recent.valid && b.recentKey == oid>>8 || b.lookup(oid)
}

// excludes reports whether oid is known to have no blobs.
func (b *Filter) excludes(oid storage.OID) bool {
	if !b.covers(oid) {
		return false
	}
	bitmap, low := b.recent.bitmap, byte(oid)
	return bitmap == nil || bitmap[low/8]&(1<<(low%8)) == 0
}

// Includes reports whether oid is known to have a directory. It does no I/O.
func (b *Filter) Includes(oid storage.OID) bool { return b != nil && b.covers(oid) && !b.excludes(oid) }

// remember caches r, the range of oid, if it is valid.
func (b *Filter) remember(oid storage.OID, r oidRange) {
	if !r.valid {
		return
	}
	if b.Size() >= maxFilterRanges {
		clear(b.ranges)
		clear(b.bare)
	}
	if b.recent.valid = false; r.bare {
		b.bare[oid>>16] = true
	} else {
		b.ranges[oid>>8] = r.bitmap
	}
}

// Size returns the number of cached entries.
func (b *Filter) Size() int {
	return len(b.ranges) + len(b.bare)
}

// oidRange lists which of 256 consecutive oids have a directory.
type oidRange struct {
	bitmap *[256 / 8]byte // nil if none has
	valid  bool
	bare   bool // no range of its group has a directory
}

// readRange reads the range of oid. If that fails, the lookup of a file reports the error.
func (d *directory) readRange(oid storage.OID) oidRange {
	path := filepath.Dir(filepath.Join(d.path, d.oidDir(oid)))
	entries, err := os.ReadDir(path)
	r := oidRange{valid: true}
	if isMissing(err) {
		_, err := os.Lstat(filepath.Dir(path))
		r.bare = isMissing(err)
	}
	if ignoreMissing(err) != nil || err != nil && !d.isPresent() { // the directory may return
		return oidRange{}
	}
	if len(entries) > 0 {
		r.bitmap = new([256 / 8]byte)
	}
	for _, e := range entries {
		if low, ok := parseShortHex(e.Name()); ok && low <= 0xff {
			r.bitmap[low/8] |= 1 << (low % 8)
		}
	}
	return r
}

// add records that oid is about to get a directory.
func (b *Filter) add(oid storage.OID) {
	if b == nil {
		return
	}
	b.recent.valid = false
	bitmap, known := b.ranges[oid>>8]
	if !known && !b.bare[oid>>16] {
		return // mayHave will read the directory
	}
	if !known && b.Size() >= maxFilterRanges {
		delete(b.bare, oid>>16)
		return
	}
	if bitmap == nil {
		bitmap = new([256 / 8]byte)
		b.ranges[oid>>8] = bitmap
	}
	low := byte(oid)
	bitmap[low/8] |= 1 << (low % 8)
}
