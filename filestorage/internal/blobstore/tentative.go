package blobstore

import (
	"context"
	"hash/fnv"
	"io/fs"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage/internal/replica/heal"
)

// maxTentative bounds tentativeSums to about 150 MB. An adoption reads any further blobs again.
const maxTentative = 1 << 20

// tentativeLife is how long they outlast the latest read. A verification can end without notice, as when its host fails.
const tentativeLife = time.Hour

// tentativeSums holds the sums of the blobs that lack them, as a verification has last read them from the disk. They
// check nothing, but spare the adoption another read.
type tentativeSums struct {
	mu     sync.Mutex
	blobs  map[Name]tentativeBlob
	expiry *time.Timer // nil if blobs is
}

type tentativeBlob struct {
	stamp uint64
	crcs  []uint32
}

func shortStamp(info fs.FileInfo) uint64 {
	hash := fnv.New64a()
	hash.Write([]byte(stampOf(info)))
	return hash.Sum64()
}

// noteRead follows the read of the next bytes of f.
func (s *Store) noteRead(f *summedFile, b []byte) {
	if f.hasSums || !f.direct || !s.hasPeers() {
		return
	}
	f.read.add(b)
	if f.read.size != f.info.Size() {
		return
	}
	s.tentative.put(f.name, tentativeBlob{shortStamp(f.info), f.read.crcs})
}

func (t *tentativeSums) put(name Name, blob tentativeBlob) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.blobs == nil {
		t.blobs, t.expiry = make(map[Name]tentativeBlob), time.AfterFunc(tentativeLife, t.drop)
	}
	t.expiry.Reset(tentativeLife)
	delete(t.blobs, name)
	if len(t.blobs) < maxTentative {
		t.blobs[name] = blob
	}
}

func (t *tentativeSums) drop() {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.expiry != nil {
		t.expiry.Stop()
	}
	t.blobs, t.expiry = nil, nil
}

// verifiedCandidate returns a blob with the sums that the verification of ctx has read, or nil.
func (s *Store) verifiedCandidate(ctx context.Context, name Name) *candidate {
	s.tentative.mu.Lock()
	known, ok := s.tentative.blobs[name]
	s.tentative.mu.Unlock()
	if !ok || !heal.IsDirect(ctx) {
		return nil
	}
	f, err := s.openSummed(ctx, name, false)
	if err != nil {
		return nil
	}
	s.release(f.File)
	if f.hasSums || shortStamp(f.info) != known.stamp {
		return nil
	}
	return &candidate{f, sums{size: f.info.Size(), crcs: known.crcs}}
}

// DropTentative forgets what verifications have read. s may be nil.
func (s *Store) DropTentative() {
	if s != nil {
		s.tentative.drop()
	}
}
