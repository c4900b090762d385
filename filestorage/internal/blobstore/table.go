package blobstore

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"iter"
	"os"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/storage"
)

// The sums of all blobs are in one file, Data.fs.blobsums; see table_file.go. Copies and NFS can drop extended
// attributes, and a file beside each blob would take an inode and a block, and keep Python's pack from
// removing the object's directory.
//
// The file is a hash table that grows without moving anything: a sequence of levels, each with four times
// the buckets of the one before. A key has one bucket in each level, and takes the first free slot. Two
// million blobs need eight levels. A slot is all zeros, or else has these big-endian fields:
//
//	 0  oid   \
//	 8  tid    } the key
//	16  part  /  a blob has one slot for every seven chunks
//	20  flags, which version 0.7 does not have
//	21  size of the blob
//	28  CRC-32C of all its sums, which ties the parts together
//	32  seven sums
//	60  CRC-32C of the slot
//
// Slots are written without an fsync. A blob has sums only if all its slots are intact, so any part of the
// file may be lost or damaged.
const (
	slotLen      = 64
	keyLen       = 20
	sumsPerSlot  = 7
	bucketLen    = 16 * slotLen
	firstBuckets = 16
	maxLevels    = 14 // for 20 billion slots
)

// table is the file of sums. It is safe for concurrent use.
type table struct {
	dataFile string
	durable  bool        // whether it is fsynced
	warn     func(error) // receives the first failure that no caller sees
	once     sync.Once
	renewed  func(bad []int64) // receives the blocks that a copy has lost; may be nil
	received func(Name, *sums) // receives the damaged blobs of record; may be nil

	// Lookups take no lock: a slot that is being written looks damaged.
	f      atomic.Pointer[os.File] // nil until there is a file
	levels atomic.Int32

	unusable atomic.Bool // the file could not be opened, read or written, and must be made again
	reduced  atomic.Bool // a blob may have lost its sums; see Store.MaintainSums

	unsyncedDamage atomic.Bool // see syncDamage

	mu    sync.Mutex // held during changes; guards the fields below
	dirty bool
	size  int64 // of the file
	// freed is the greatest tid that has lost a slot since the last fsync. A crash could bring that slot back.
	freed    storage.TID
	syncFile func(*os.File) error // tests replace it
}

type slot [slotLen]byte

func newSlot(name Name, part int) (s slot) {
	binary.BigEndian.PutUint64(s[0:], uint64(name.OID))
	binary.BigEndian.PutUint64(s[8:], uint64(name.TID))
	binary.BigEndian.PutUint32(s[16:], uint32(part))
	return s
}

func (s *slot) name() Name {
	return Name{storage.OID(binary.BigEndian.Uint64(s[0:])), storage.TID(binary.BigEndian.Uint64(s[8:]))}
}

func (s *slot) part() uint32 { return binary.BigEndian.Uint32(s[16:]) }

func (s *slot) size() int64 { return int64(binary.BigEndian.Uint64(s[20:]) << 8 >> 8) }

func (s *slot) flags() flags { return flags(s[20]) }

// setFlags completes the slot.
func (s *slot) setFlags(f flags) {
	s[20] = byte(f)
	binary.BigEndian.PutUint32(s[60:], extendCRC(0, s[:60]))
}

func (s *slot) isIntact() bool { return binary.BigEndian.Uint32(s[60:]) == extendCRC(0, s[:60]) }

func (s *slot) sameKey(other *slot) bool { return [keyLen]byte(s[:]) == [keyLen]byte(other[:]) }

// bucket returns the offset of the key's bucket in a level.
func (s *slot) bucket(level int32) int64 {
	name, h := s.name(), uint64(level)
	for _, v := range [...]uint64{uint64(name.OID), uint64(name.TID), uint64(s.part())} {
		h += 0x9e3779b97f4a7c15 // SplitMix64
		h = (h ^ h>>30) * 0xbf58476d1ce4e5b9
		h = (h ^ h>>27) * 0x94d049bb133111eb
		h = (h ^ h>>31) + v // the parts of a blob are in adjacent buckets
	}
	return levelStart(level) + int64(h%(firstBuckets<<(2*level)))*bucketLen
}

func levelStart(level int32) int64 { return (1<<(2*level) - 1) / 3 * firstBuckets * bucketLen }

// encode returns the slots of a blob.
func encode(name Name, sum *sums) []slot {
	var all []byte
	for _, crc := range sum.crcs {
		all = binary.BigEndian.AppendUint32(all, crc)
	}
	slots, tie := make([]slot, partsOf(sum.size)), extendCRC(0, all)
	for part := range slots {
		s := &slots[part]
		*s = newSlot(name, part)
		binary.BigEndian.PutUint64(s[20:], uint64(sum.size))
		binary.BigEndian.PutUint32(s[28:], tie)
		all = all[copy(s[32:60], all):]
		s.setFlags(sum.flags)
	}
	return slots
}

func partsOf(size int64) int { return int(max(size-1, 0)/(sumsPerSlot*chunkSize)) + 1 }

// report takes an error that must not fail a commit, because it only leaves a blob without sums.
func (t *table) report(err error) {
	if err != nil {
		t.reduced.Store(true)
		t.once.Do(func() { t.warn(err) })
	}
}

// candidates yields the offsets and contents of the slots that key can have, the largest level first. It
// skips unreadable buckets.
func (t *table) candidates(key *slot) iter.Seq2[int64, *slot] {
	return func(yield func(int64, *slot) bool) {
		var b [bucketLen]byte
		for f, level := t.f.Load(), t.levels.Load()-1; f != nil && level >= 0; level-- {
			at := key.bucket(level)
			n, err := f.ReadAt(b[:], at)
			if now := t.f.Load(); err != nil && now != f && now != nil { // the table was made again
				f, level = now, level+1
				continue
			}
			if err != nil && err != io.EOF {
				t.unusable.Store(true)
				t.report(err)
				continue
			}
			clear(b[n:])
			for i := 0; i < bucketLen; i += slotLen {
				if !yield(at+int64(i), (*slot)(b[i:])) {
					return
				}
			}
		}
	}
}

func (t *table) find(key slot) (slot, bool) {
	for _, s := range t.candidates(&key) {
		if s.sameKey(&key) && s.isIntact() {
			return *s, true
		}
	}
	return slot{}, false
}

// get returns the sums of a blob, or nil.
func (t *table) get(name Name) *sums {
	var slots []slot
	sum := new(sums)
	for part := 0; part < partsOf(sum.size); part++ {
		s, found := t.find(newSlot(name, part))
		if !found {
			return nil
		}
		sum.flags |= s.flags()
		slots, sum.size = append(slots, s), s.size()
		for i := 0; i < sumsPerSlot && int64(len(sum.crcs))*chunkSize < sum.size; i++ {
			sum.crcs = append(sum.crcs, binary.BigEndian.Uint32(s[32+4*i:]))
		}
	}
	for i := range slots { // a sweep changes the parts one by one
		slots[i].setFlags(sum.flags)
	}
	if !slices.Equal(slots, encode(name, sum)) {
		return nil
	}
	return sum
}

// put records the sums of a blob that has its final name, or that it has none. It fsyncs only if a crash
// could otherwise revive other sums for that name.
func (t *table) put(name Name, sum *sums) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	var err error
	if sum == nil {
		t.reduced.Store(true)
		err = t.freeLocked(name)
	} else {
		for _, s := range encode(name, sum) {
			if err = t.putLocked(&s); err != nil {
				break
			}
		}
	}
	if name.TID <= t.freed {
		err = errors.Join(err, t.syncLocked())
	}
	return err
}

func (t *table) putLocked(s *slot) error {
	if t.f.Load() == nil {
		if err := t.createLocked(); err != nil {
			return err
		}
	}
	levels, seen, present := t.levels.Load(), 0, false
	first := s.bucket(levels) // in a new level
	for at, old := range t.candidates(s) {
		switch seen++; {
		case *old == *s:
			present = true
		case old.sameKey(s):
			if err := t.clearLocked(at, old); err != nil {
				return err
			}
			fallthrough
		case *old == slot{}:
			first = min(first, at)
		}
	}
	if present {
		return nil
	}
	grows := first >= levelStart(levels)
	if grows && (levels == maxLevels || seen < int(levels)*bucketLen/slotLen) {
		return fmt.Errorf("%s is full or unreadable", t.path())
	}
	err := t.writeLocked(s[:], first)
	if err == nil && grows {
		t.levels.Add(1)
	}
	return err
}

// clearLocked frees the slot old at the given offset.
func (t *table) clearLocked(at int64, old *slot) error {
	if old.isIntact() {
		t.freed = max(t.freed, old.name().TID)
	}
	return t.writeLocked(make([]byte, slotLen), at)
}

func (t *table) writeLocked(b []byte, at int64) error {
	t.dirty = true
	_, err := t.f.Load().WriteAt(b, at)
	if err == nil {
		t.size = max(t.size, at+int64(len(b)))
	} else if !osfile.IsFull(err) {
		t.unusable.Store(true)
	}
	return err
}

// free frees the slots of a blob that has been removed.
func (t *table) free(name Name) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.report(t.freeLocked(name))
}

func (t *table) freeLocked(name Name) error {
	for part, more := 0, true; more; part++ {
		key := newSlot(name, part)
		more = false
		for at, s := range t.candidates(&key) {
			if s.sameKey(&key) {
				more = more || part+1 < partsOf(s.size())
				if err := t.clearLocked(at, s); err != nil {
					return err
				}
			}
		}
	}
	return nil
}

// sweep calls edit for each slot that is in use, with t.mu held, and stores the changes. It skips what it cannot
// read, and calls interrupted regularly.
func (t *table) sweep(interrupted func() error, edit func(*slot)) error {
	b := make([]byte, firstBuckets*bucketLen)
	for at := int64(0); at < levelStart(t.levels.Load()); at += int64(len(b)) {
		if err := interrupted(); err != nil {
			return err
		}
		t.report(t.editPart(b, at, edit))
	}
	return nil
}

func (t *table) editPart(b []byte, at int64, edit func(*slot)) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	n, _ := t.f.Load().ReadAt(b, at)
	changed := false
	for i := 0; i+slotLen <= n; i += slotLen {
		s := (*slot)(b[i:])
		old := *s
		if old == (slot{}) {
			continue
		}
		edit(s)
		if *s == (slot{}) && old.isIntact() {
			t.freed = max(t.freed, old.name().TID)
		}
		changed = changed || *s != old
	}
	if !changed {
		return nil
	}
	return t.writeLocked(b[:n], at)
}

// prune frees the slots that are damaged, or whose blob is gone. A blob that appears after the call of gone gets
// its slots afterwards.
func (t *table) prune(interrupted func() error, gone func(Name) bool) error {
	return t.sweep(interrupted, func(s *slot) {
		if !s.isIntact() || gone(s.name()) {
			*s = slot{}
		}
	})
}

func (t *table) sync() error {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.syncLocked()
}

func (t *table) syncLocked() error {
	needed := t.dirty && t.durable
	t.dirty, t.freed = false, 0
	if !needed {
		return nil
	}
	return t.syncFile(t.f.Load())
}

func (t *table) close() {
	t.report(t.sync())
	if f := t.f.Swap(nil); f != nil {
		t.report(f.Close())
	}
}
