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
			// A record without data is a deletion or an undo, which only Vote can check.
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

// cachedHeader reads a record header if that needs no disk access.
func (v *view) cachedHeader(pos int64, buf []byte) (recordHeader, bool) {
	if pos+recordHeaderLen > v.end || !readCached(v.src.file, buf, pos) {
		return recordHeader{}, false
	}
	h, bad := parseRecordHeader(buf, pos, v.end)
	return h, bad == nil
}

const (
	// maxEarlyVoteBytes bounds the record bytes of early-voted, uncommitted transactions.
	maxEarlyVoteBytes = 1 << 20
	// reserveBytes is the size of the reserve, including a margin for the file system.
	reserveBytes = 2 * maxEarlyVoteBytes
	// reserveOverhead is that margin for one transaction.
	reserveOverhead = 8 << 10
	// minFreeBytes is the free space required to create the reserve. The last space on a nearly
	// full disk is left to ordinary commits.
	minFreeBytes = 16 * reserveBytes
	// reserveRetry is the delay before a missing or depleted reserve is created again.
	reserveRetry = 10 * time.Second
)

// spaceReserve is an unlinked file that holds disk space, so that early-voted transactions can be
// written when the disk is full (rule A3).
type spaceReserve struct {
	mu        sync.Mutex // guards the fields below
	f         *os.File   // nil if there is no reserve
	size      int64
	attempted time.Time // time of the last creation attempt or release
}

// ready reports whether the reserve is complete. If it is not, ready creates it in the background.
func (k *spaceReserve) ready(s *Storage) bool {
	if !k.mu.TryLock() {
		return false // a release is in progress and may wait for the disk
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
				return // the disk is full or nearly full
			}
			k.mu.Lock()
			defer k.mu.Unlock()
			k.closeLocked()
			k.f, k.size = f, reserveBytes
		}()
	}
	return false
}

// createReserve creates the reserve next to path. The content is random, so that the file system
// cannot compress it.
func createReserve(path string) (*os.File, error) {
	if free, _, err := osfile.DiskSpace(filepath.Dir(path)); err == nil && free < minFreeBytes {
		return nil, syscall.ENOSPC
	}
	name := path + ".room"
	if err := ignoreMissing(os.Remove(name)); err != nil { // left by a crash
		return nil, err
	}
	f, err := os.OpenFile(name, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if err != nil {
		return nil, err
	}
	b := make([]byte, reserveBytes)
	_, _ = rand.Read(b) // never fails
	err = os.Remove(name)
	if err == nil {
		_, err = f.Write(b)
	}
	if err == nil {
		err = f.Sync() // forces the allocation
	}
	if err != nil {
		f.Close()
		return nil, err
	}
	return f, nil
}

// release frees enough of the reserve for a transaction of size bytes. It returns false if nothing
// could be freed.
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
		_ = k.f.Close() // the content is not needed
	}
	k.f, k.size = nil, 0
}
