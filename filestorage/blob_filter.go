package filestorage

import (
	"os"
	"path/filepath"
	"time"

	"github.com/zeoraid/raidstorage/storage"
)

// blobFilter saves a log reader most lookups of files that do not exist. For each range of 256
// oids, it caches which oids have a directory. The cache is valid for all transactions that were
// committed before it was created. A blobFilter is not safe for concurrent use. A nil filter
// excludes nothing.
type blobFilter struct {
	dir    *blobDir
	ranges map[storage.OID]*[256 / 8]byte
	bare   map[storage.OID]bool // the groups of 256 ranges that have no directory, by oid>>16
	// The range that lookup has found last, because most records follow one with a similar oid.
	recentKey storage.OID
	recent    oidRange
}

// maxFilterRanges bounds the memory of a blobFilter to about 30 MB, which covers 134 million oids. Beyond
// that, a log that changes objects at random costs a directory listing for many of its records.
const maxFilterRanges = 1 << 19

func newBlobFilter(dir *blobDir) *blobFilter {
	if dir == nil || dir.isLawn() { // a lawn may be one huge directory
		return nil
	}
	return &blobFilter{dir: dir, ranges: make(map[storage.OID]*[256 / 8]byte), bare: make(map[storage.OID]bool)}
}

// mayHave returns false only if oid has no blobs.
func (b *blobFilter) mayHave(oid storage.OID) bool {
	if b == nil {
		return true
	}
	if !b.covers(oid) {
		b.remember(oid, b.dir.readRange(oid))
	}
	return !b.excludes(oid)
}

// lookup makes the range of oid the recent one, and reports whether it has been read.
func (b *blobFilter) lookup(oid storage.OID) bool {
	bitmap, known := b.ranges[oid>>8]
	b.recentKey, b.recent = oid>>8, oidRange{bitmap: bitmap, valid: known || b.bare[oid>>16]}
	return b.recent.valid
}

// covers reports whether the range of oid has been read.
func (b *blobFilter) covers(oid storage.OID) bool {
	return b.recent.valid && b.recentKey == oid>>8 || b.lookup(oid)
}

// excludes reports whether oid is known to have no blobs.
func (b *blobFilter) excludes(oid storage.OID) bool {
	if !b.covers(oid) {
		return false
	}
	bitmap, low := b.recent.bitmap, byte(oid)
	return bitmap == nil || bitmap[low/8]&(1<<(low%8)) == 0
}

// remember caches r, the range of oid, if it is valid.
func (b *blobFilter) remember(oid storage.OID, r oidRange) {
	if !r.valid {
		return
	}
	if b.size() >= maxFilterRanges {
		clear(b.ranges)
		clear(b.bare)
	}
	if b.recent.valid = false; r.bare {
		b.bare[oid>>16] = true
	} else {
		b.ranges[oid>>8] = r.bitmap
	}
}

func (b *blobFilter) size() int {
	return len(b.ranges) + len(b.bare)
}

// oidRange lists which of 256 consecutive oids have a directory.
type oidRange struct {
	bitmap *[256 / 8]byte // nil if none has
	valid  bool
	bare   bool // no range of its group has a directory
}

// readRange reads the range of oid. If that fails, the lookup of a file reports the error.
func (d *blobDir) readRange(oid storage.OID) oidRange {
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
func (b *blobFilter) add(oid storage.OID) {
	if b == nil {
		return
	}
	delete(b.bare, oid>>16)
	b.recent.valid = false
	bitmap, known := b.ranges[oid>>8]
	if !known {
		return // mayHave will read the directory
	}
	if bitmap == nil {
		bitmap = new([256 / 8]byte)
		b.ranges[oid>>8] = bitmap
	}
	low := byte(oid)
	bitmap[low/8] |= 1 << (low % 8)
}

// logFilter is the blobFilter of a logReader. A copy reads the log in many iterations, and objects change
// at random, so a new filter for each would cost a directory listing for most records (rule N3). An
// iteration that is interrupted therefore leaves its filter to one that continues soon. An iteration that
// starts over reads the directories again, and so finds the files that an operator has restored.
type logFilter struct {
	*blobFilter
	src                      *source // not pinned
	truncations, blobRepairs uint64
	end                      int64 // it is valid for the transactions before this position

	from   int64 // the position at which the interrupted iteration began
	parked time.Time
}

// maxParkedTime is how long a logFilter waits for the next iteration.
const maxParkedTime = time.Minute

// parkFilter offers the filter of an iteration that began at from to the next one.
func (r *logReader) parkFilter(from int64) {
	if f := r.blobs; f.blobFilter != nil && f.size() > 0 {
		f.from, f.parked, r.blobs = from, time.Now(), logFilter{}
		r.s.parkedFilter.Store(&f)
	}
}

// resumeFilter takes the parked filter if it applies to an iteration that begins at pos.
func (r *logReader) resumeFilter(pos int64) {
	switch f := r.s.parkedFilter.Load(); {
	case f == nil:
	case f.src != r.src || f.truncations != r.truncations || f.blobRepairs != r.s.blobRepairs.Load() || time.Since(f.parked) > maxParkedTime:
		r.s.parkedFilter.CompareAndSwap(f, nil)
	case f.from < pos && pos < f.end && r.s.parkedFilter.CompareAndSwap(f, nil):
		r.blobs = *f
	}
}

// filterAt returns the filter for the transaction at pos.
func (r *logReader) filterAt(pos int64) *blobFilter {
	if pos >= r.blobs.end {
		r.blobs = logFilter{blobFilter: newBlobFilter(r.s.blobs), src: r.src, truncations: r.truncations, blobRepairs: r.s.blobRepairs.Load(), end: r.end}
	}
	return r.blobs.blobFilter
}
