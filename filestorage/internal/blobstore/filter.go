package blobstore

import (
	"os"
	"path/filepath"

	"github.com/zeoraid/raidstorage/storage"
)

// Filter saves a log reader most lookups of files that do not exist. It caches the listings of directories, each of
// which has a subdirectory for each value of one byte of an oid. The cache is valid for all transactions that were
// committed before it was created. A Filter is not safe for concurrent use. A nil filter
// excludes nothing.
type Filter struct {
	dir    *directory
	ranges map[uint64]*bitmap // by rangeKey
	// What lookup has found last, because most records follow one with a similar oid.
	recentKey storage.OID
	recent    oidRange
}

// maxFilterRanges bounds the memory of a Filter to about 30 MB, which covers 134 million oids. Beyond
// that, a log that changes objects at random costs a directory listing for many of its records.
const maxFilterRanges = 1 << 19

// levels is the number of directories above that of an object. Its parent has the level 0.
const levels = 8

// rangeKey identifies the directory at a level above oid, by the bytes of oid in its path and a leading 1.
func rangeKey(oid storage.OID, level int) uint64 { return (1<<56 | uint64(oid)>>8) >> (8 * level) }

// bitmap lists the subdirectories of a directory. It may be nil if there are none.
type bitmap [256 / 8]byte

// has reports whether the directory, which is at the given level, has the subdirectory that leads to oid.
func (m *bitmap) has(oid storage.OID, level int) bool {
	i := byte(oid >> (8 * level))
	return m != nil && m[i/8]&(1<<(i%8)) != 0
}

func (m *bitmap) set(i byte) { m[i/8] |= 1 << (i % 8) }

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
	return &Filter{dir: dir, ranges: make(map[uint64]*bitmap)}
}

// mayHave returns false only if oid has no blobs.
func (b *Filter) mayHave(oid storage.OID) bool {
	if b == nil {
		return true
	}
	if !b.covers(oid) {
		b.remember(oid, b.dir.readRange(oid, b.climbs()))
	}
	return !b.excludes(oid)
}

// HasNoDirectory reports whether oid certainly has no directory. It may read the disk, without a timeout.
func (b *Filter) HasNoDirectory(oid storage.OID) bool { return !b.mayHave(oid) }

// climbs reports whether the filter has met enough ranges that it pays to list the directories above a missing one.
func (b *Filter) climbs() bool { return b.Size() >= 2 }

// lookup makes the 256 oids around oid the recent range, and reports whether it is known which have a directory.
func (b *Filter) lookup(oid storage.OID) bool {
	b.recentKey, b.recent = oid>>8, oidRange{}
	for level := range levels {
		listed, known := b.ranges[rangeKey(oid, level)]
		if !known {
			continue
		}
		if level == 0 {
			b.recent.bitmap = listed
		}
		b.recent.valid = level == 0 || !listed.has(oid, level)
		break
	}
	return b.recent.valid
}

// covers reports whether the range of oid has been read.
func (b *Filter) covers(oid storage.OID) bool {
	return b.recent.valid && b.recentKey == oid>>8 || b.lookup(oid)
}

// excludes reports whether oid is known to have no blobs.
func (b *Filter) excludes(oid storage.OID) bool {
	return b.covers(oid) && !b.recent.bitmap.has(oid, 0)
}

// Includes reports whether oid is known to have a directory. It does no I/O.
func (b *Filter) Includes(oid storage.OID) bool { return b != nil && b.covers(oid) && !b.excludes(oid) }

// remember caches r, a range of oid, if it is valid.
func (b *Filter) remember(oid storage.OID, r oidRange) {
	if !r.valid {
		return
	}
	if b.Size() >= maxFilterRanges {
		clear(b.ranges)
	}
	b.recent.valid = false
	b.ranges[rangeKey(oid, r.level)] = r.bitmap
}

// Size returns the number of cached entries.
func (b *Filter) Size() int { return len(b.ranges) }

// oidRange is the listing of a directory above that of an object.
type oidRange struct {
	bitmap *bitmap
	level  int
	valid  bool
}

// readRange lists the parent of oid's directory. If that is missing and climb is set, it lists the nearest directory above
// that exists. If it fails, the lookup of a file reports the error.
func (d *directory) readRange(oid storage.OID, climb bool) oidRange {
	path := filepath.Dir(filepath.Join(d.path, d.oidDir(oid)))
	listed, err := listRange(path)
	if err == nil {
		return oidRange{bitmap: listed, valid: true}
	}
	if !isMissing(err) {
		return oidRange{}
	}
	r := oidRange{valid: true}
	for level := 1; climb && level < levels && isMissing(err); level++ {
		path = filepath.Dir(path)
		listed, err = listRange(path)
		if err == nil && !listed.has(oid, level) {
			r.bitmap, r.level = listed, level
		}
	}
	if !d.isPresent() { // the directory may return
		return oidRange{}
	}
	return r
}

func listRange(path string) (*bitmap, error) {
	entries, err := os.ReadDir(path)
	if len(entries) == 0 {
		return nil, err
	}
	listed := new(bitmap)
	for _, e := range entries {
		if i, ok := parseShortHex(e.Name()); ok && i <= 0xff {
			listed.set(byte(i))
		}
	}
	return listed, err
}

// add records that oid is about to get a directory.
func (b *Filter) add(oid storage.OID) {
	if b == nil {
		return
	}
	if b.Size() >= maxFilterRanges {
		clear(b.ranges)
	}
	b.recent.valid = false
	isNew := false // whether the directory at this level does not exist yet
	for level := levels - 1; level >= 0; level-- {
		listed, known := b.ranges[rangeKey(oid, level)]
		if !known && !isNew {
			continue // mayHave will read the directory
		}
		isNew = !listed.has(oid, level)
		if listed == nil {
			listed = new(bitmap)
			b.ranges[rangeKey(oid, level)] = listed
		}
		listed.set(byte(oid >> (8 * level)))
	}
}
