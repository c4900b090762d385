package archived

import (
	"context"
	"crypto/sha256"
	"io"
	"iter"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage/internal/mirror/verify"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/storage"
)

const (
	// blobListLifetime is how long reads share the list of an archive's blobs, which is slow to get and large. It lasts at
	// least blobListUse times as long as the listing took.
	blobListLifetime = time.Minute
	blobListUse      = 20
	// blobListRest is the pause after a listing, as a multiple of its duration, before a newer blob causes the next.
	blobListRest = 4
	// clientListRest is the least such pause for clients, which may keep asking for a blob that is lost for good.
	clientListRest = 15 * time.Second
)

// archiveSource implements heal.Source, without timeouts.
type archiveSource struct {
	all     func() []verify.Archive
	name    string
	blobs   atomic.Pointer[blobList]
	listing chan struct{} // a mutex, held during a listing
}

type blobList struct {
	verify.ArchivedBlobs
	err   error // of the listing
	ended time.Time
	took  time.Duration
}

func (s *archiveSource) Name() string { return heal.BackupPrefix + s.name }

// current returns the archive, which a reload may have replaced, or the zero value.
func (s *archiveSource) current() verify.Archive {
	for _, a := range s.all() {
		if a.Name == s.name {
			return a
		}
	}
	return verify.Archive{}
}

func (s *archiveSource) Iterate(ctx context.Context, from, through storage.TID) iter.Seq2[*storage.Transaction, error] {
	if a := s.current(); a.Iterate != nil {
		return a.Iterate(ctx, from, through)
	}
	return func(func(*storage.Transaction, error) bool) {}
}

func (s *archiveSource) LoadBefore(context.Context, storage.OID, storage.TID) (storage.Revision, error) {
	return storage.Revision{}, &storage.UnsupportedError{Storage: s.Name(), Capability: "loads"}
}

func (s *archiveSource) OpenBlob(ctx context.Context, oid storage.OID, serial storage.TID) (io.ReadCloser, error) {
	list, err := s.listWith(ctx, oid, serial, 0)
	if err != nil {
		return nil, err
	}
	return list.OpenBlob(ctx, oid, serial)
}

// listWith returns a list that has the given blob, or is recent enough to show that the archive lacks it. A listing
// or its failure counts as recent for at least rest. Concurrent callers share one listing.
func (s *archiveSource) listWith(
	ctx context.Context, oid storage.OID, serial storage.TID, rest time.Duration,
) (verify.ArchivedBlobs, error) {
	arrived := time.Now()
	answers := func(l *blobList) bool {
		if l == nil || l.err != nil {
			return l != nil && arrived.Before(l.ended.Add(rest))
		}
		archived, _ := l.Compare(oid, serial, [sha256.Size]byte{})
		return archived || arrived.Before(l.ended.Add(max(rest, blobListRest*l.took)))
	}
	if known := s.blobs.Load(); answers(known) {
		return known.ArchivedBlobs, known.err
	}
	select {
	case s.listing <- struct{}{}:
		defer func() { <-s.listing }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	known := s.blobs.Load()
	if answers(known) {
		return known.ArchivedBlobs, known.err
	}
	a := s.current()
	if a.Blobs == nil {
		return nil, &storage.NotFoundError{OID: oid, Serial: serial}
	}
	began := time.Now()
	blobs, err := a.Blobs(ctx)
	list := &blobList{blobs, err, time.Now(), time.Since(began)}
	if err == nil || ctx.Err() == nil && (known == nil || known.err != nil) { // an older list still has its blobs
		s.blobs.Store(list)
		time.AfterFunc(max(blobListLifetime, blobListUse*list.took), func() { s.blobs.CompareAndSwap(list, nil) })
	}
	return blobs, err
}
