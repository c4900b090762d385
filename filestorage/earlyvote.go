package filestorage

import (
	"crypto/rand"
	"os"
	"path/filepath"
	"sync"
	"syscall"
	"time"

	"github.com/zeoraid/raidstorage/internal/osfile"
	"github.com/zeoraid/raidstorage/storage"
)

var _ storage.Foreteller = (*Storage)(nil)

// Foretell pre-validates a vote. It implements [storage.Foreteller]. If it returns true,
// Vote accepts the transaction.
func (s *Storage) Foretell(voter storage.Storage, plans []storage.Plan, size int64) bool {
	if voter != storage.Storage(s) || s.readOnly || size > maxEarlyVoteBytes || !s.reserve.ready(s) {
		return false
	}
	sc := s.scratch()
	defer s.scratches.Put(sc)
	for _, p := range plans {
		pos, v, err := s.locate(p.OID, sc)
		if err != nil {
			return false
		}
		fits := pos == 0 && !p.Check && storage.CheckStoredOID(p.OID, p.Serial) == nil
		if pos != 0 {
			h, ok := v.cachedHeader(pos, sc.buf[:recordHeaderLen])
			// Without data it is a deletion or an undo, which Vote looks into.
			fits = ok && h.oid == p.OID && h.tid == p.Serial && h.size > 0
		}
		if v.leave(sc) || !fits {
			return false
		}
	}
	return s.writable() == nil
}

// Packs returns a value that changes after every pack. It implements [storage.Foreteller].
func (s *Storage) Packs() uint64 { return s.packs.Load() + 1 }

// cachedHeader reads the header of a record, if that needs no disk.
func (v *view) cachedHeader(pos int64, buf []byte) (recordHeader, bool) {
	if pos+recordHeaderLen > v.end || !readCached(v.src.file, buf, pos) {
		return recordHeader{}, false
	}
	h, bad := parseRecordHeader(buf, pos, v.end)
	return h, bad == nil
}

const (
	// maxEarlyVoteBytes is how much may be foretold and not committed yet, in bytes of records.
	maxEarlyVoteBytes = 1 << 20
	// reserveBytes are more, for what a file system needs itself.
	reserveBytes = 2 * maxEarlyVoteBytes
	// reserveOverhead is that for one transaction.
	reserveOverhead = 8 << 10
	// minFreeBytes must be free beside it: where the disk is nearly full the last room is for all commits.
	minFreeBytes = 16 * reserveBytes
	// reserveRetry is how long nothing is foretold after there was no room.
	reserveRetry = 10 * time.Second
)

// spaceReserve is a file without a name that takes room on the disk, so that foretold transactions can be
// written when the disk is full (rule A3).
type spaceReserve struct {
	mu        sync.Mutex // guards the fields below
	f         *os.File   // nil: there is none
	size      int64
	attempted time.Time // when it was last begun to be made
}

// ready tells whether all of the room is there. If not, it is made in the background.
func (k *spaceReserve) ready(s *Storage) bool {
	if !k.mu.TryLock() {
		return false // some is given away, which may take as long as the disk does
	}
	defer k.mu.Unlock()
	if k.size == reserveBytes {
		return true
	}
	if now := time.Now(); now.Sub(k.attempted) > reserveRetry && s.enter() == nil {
		k.attempted = now
		go func() {
			defer s.calls.Done()
			f, err := createReserve(s.realPath)
			if err != nil {
				return // the disk is full, or nearly
			}
			k.mu.Lock()
			defer k.mu.Unlock()
			k.closeLocked()
			k.f, k.size = f, reserveBytes
		}()
	}
	return false
}

// createReserve makes the file, on the disk of path. Its bytes are random, as some file systems store others in less room.
func createReserve(path string) (*os.File, error) {
	if free, _, err := osfile.DiskSpace(filepath.Dir(path)); err == nil && free < minFreeBytes {
		return nil, syscall.ENOSPC
	}
	name := path + ".room"
	if err := ignoreMissing(os.Remove(name)); err != nil { // one that was killed here has left it
		return nil, err
	}
	f, err := os.OpenFile(name, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if err != nil {
		return nil, err
	}
	b := make([]byte, reserveBytes)
	_, _ = rand.Read(b) // it does not fail
	err = os.Remove(name)
	if err == nil {
		_, err = f.Write(b)
	}
	if err == nil {
		err = f.Sync() // only now it is certain that the disk has it
	}
	if err != nil {
		f.Close()
		return nil, err
	}
	return f, nil
}

// release frees as much as a transaction of size bytes needs, and leaves the rest to others. False: nothing was left.
func (k *spaceReserve) release(size int64) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.size == 0 {
		return false
	}
	k.size, k.attempted = max(0, k.size-size-reserveOverhead), time.Now()
	return k.f.Truncate(k.size) == nil
}

func (k *spaceReserve) close() {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.closeLocked()
}

func (k *spaceReserve) closeLocked() {
	if k.f != nil {
		_ = k.f.Close() // its bytes are of no use to anybody
	}
	k.f, k.size = nil, 0
}
