package remote

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"io"
	"io/fs"
	"os"
	"slices"

	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/internal/replica/native"
	"github.com/zeoraid/raidstorage/storage"
)

// A backend that has set its log aside still has most of the blobs that it is about to receive. If its host
// offers capSavedBlobs, a stream omits those whose SHA-256 equals that of the source's blob (rule V15):
//
//	record  ... | 'L' | 'S' oid dataTID data
//
// 'L' asks for a page of checksums that starts at the current transaction. The host sends msgSaved, with the
// page's last tid, and the oid, tid and checksum of each blob in the payload. 'S' is a record whose blob is on
// that page. Both sides keep the page with the connection.
const (
	capSavedBlobs = "saved"
	msgSaved      = "saved"

	tagListSaved = 'L'
	tagSaved     = 'S'

	savedEntrySize = 8 + 8 + sha256.Size
	// A page ends with the transaction that reaches pageBlobs or pageBytes, so that the files are still cached when
	// they are needed. It omits the blobs beyond maxPageBlobs, which are then sent.
	pageBlobs, pageBytes = 4096, 256 << 20
	maxPageBlobs         = 1 << 18
)

type blobSum [sha256.Size]byte

// savedPage is the leader's copy of a page.
type savedPage struct {
	from, through storage.TID
	sums          map[blobdir.Name]blobSum
}

// sumOf returns the checksum of blob, and calls progress after each read.
func sumOf(ctx context.Context, blob io.Reader, progress func()) (blobSum, error) {
	sum := sha256.New()
	_, err := io.Copy(sum, readerFunc(func(p []byte) (int, error) {
		if err := ctx.Err(); err != nil {
			return 0, err
		}
		defer progress()
		return blob.Read(p)
	}))
	return blobSum(sum.Sum(nil)), err
}

// hostHas reports whether the host has saved the blob of rec. It sets s.err if the stream fails.
func (s *appendStream) hostHas(ctx context.Context, rec storage.Record) bool {
	page := &s.conn.saved
	if !s.client.offer.Load().has(capSavedBlobs) {
		return false
	}
	if covered := page.from <= rec.TID && rec.TID <= page.through; !covered && s.turnPage(ctx, rec.TID) != nil {
		return false
	}
	theirs, listed := page.sums[blobdir.Name{OID: rec.OID, TID: rec.TID}]
	if !listed {
		return false
	}
	blob, err := rec.OpenBlob(ctx)
	if err != nil { // the attempt to send it reports that
		return false
	}
	defer blob.Close()
	ours, err := sumOf(ctx, blob, func() {}) // the caller meters its blobs
	return err == nil && ours == theirs
}

// turnPage fetches the page that starts at the current transaction, tid.
func (s *appendStream) turnPage(ctx context.Context, tid storage.TID) error {
	s.conn.buf = append(s.conn.buf, tagListSaved)
	if err := s.reserve(ctx, appendChunkSize); err != nil {
		return err
	}
	stop := context.AfterFunc(ctx, s.conn.abort)
	m, received := <-s.pages
	page := savedPage{from: tid, sums: make(map[blobdir.Name]blobSum)}
	if !stop() || !received || m.decode(&page.through) != nil || len(m.payload)%savedEntrySize != 0 {
		return s.fail(ctx)
	}
	for entry := range slices.Chunk(m.payload, savedEntrySize) {
		name := blobdir.Name{OID: storage.OID(binary.BigEndian.Uint64(entry)), TID: storage.TID(binary.BigEndian.Uint64(entry[8:]))}
		page.sums[name] = blobSum(entry[16:])
	}
	s.conn.saved = page
	return nil
}

// savedBlobs is the host's state of the pages of one connection.
type savedBlobs struct {
	through storage.TID // the end of the current page, or 0
	page    map[blobdir.Name]summedFile
	dirs    []string
	rest    []blobdir.Name // in dirs and after through, by tid
}

// summedFile is a file as it was before its checksum was computed.
type summedFile struct {
	path string
	info fs.FileInfo
}

// listSaved answers tagListSaved.
func (a *appendCall) listSaved(from storage.TID) error {
	s, progress := &a.saved, func() { a.progress.Report(0) }
	if s.through == 0 || from <= s.through { // the log may have been set aside again
		s.dirs, s.rest = native.Of(a.session.storage).SavedDirs(from), nil
		for _, dir := range s.dirs {
			blobdir.Walk(dir, func(name blobdir.Name) bool {
				progress()
				if name.TID >= from {
					s.rest = append(s.rest, name)
				}
				return a.ctx.Err() == nil
			})
		}
		slices.SortFunc(s.rest, func(a, b blobdir.Name) int { return cmp.Or(cmp.Compare(a.TID, b.TID), cmp.Compare(a.OID, b.OID)) })
		s.rest = slices.Compact(s.rest)
	}
	payload := s.turnPage(a.ctx, from, progress)
	m, err := newMessage(msgSaved, s.through)
	if err != nil {
		return err
	}
	m.Size, m.payload = len(payload), payload
	return a.send(m)
}

// turnPage computes the page that starts at from, and returns its payload. It omits unreadable files.
func (s *savedBlobs) turnPage(ctx context.Context, from storage.TID, progress func()) (payload []byte) {
	s.page, s.through = make(map[blobdir.Name]summedFile), from
	for bytes := int64(0); len(s.rest) > 0 && ctx.Err() == nil; s.rest = s.rest[1:] {
		name := s.rest[0]
		if full := len(s.page) >= pageBlobs || bytes >= pageBytes; full && name.TID > s.through {
			return payload
		}
		if name.TID < from || len(s.page) >= maxPageBlobs {
			continue
		}
		s.through = name.TID
		path, info := blobdir.Find(s.dirs, name.OID, name.TID)
		f, err := summedFile{path, info}.open()
		if err != nil {
			continue
		}
		sum, err := sumOf(ctx, f, progress)
		_ = f.Close()
		if err == nil {
			s.page[name], bytes = summedFile{path, info}, bytes+info.Size()
			payload = binary.BigEndian.AppendUint64(payload, uint64(name.OID))
			payload = append(binary.BigEndian.AppendUint64(payload, uint64(name.TID)), sum[:]...)
		}
	}
	s.through, s.rest = storage.MaxTID, nil
	return payload
}

// open opens the file, unless it has changed.
func (f summedFile) open() (*os.File, error) {
	file, err := os.Open(f.path)
	if err != nil {
		return nil, err
	}
	now, err := file.Stat()
	if err == nil && os.SameFile(now, f.info) && now.Size() == f.info.Size() && now.ModTime().Equal(f.info.ModTime()) {
		return file, nil
	}
	_ = file.Close() // it was not read
	return nil, cmp.Or(err, fmt.Errorf("%s has changed", f.path))
}

// opener returns the function that opens the blob of a tagSaved. If the file is gone, the stream fails, and the
// next one sends that blob.
func (s *savedBlobs) opener(oid storage.OID, tid storage.TID) func(context.Context) (io.ReadCloser, error) {
	summed := s.page[blobdir.Name{OID: oid, TID: tid}]
	return func(context.Context) (io.ReadCloser, error) {
		f, err := summed.open()
		if err != nil {
			return nil, &storage.InvalidError{Op: opAppend, Reason: "cannot reuse a saved blob: " + err.Error()}
		}
		return &blobdir.Existing{File: f, Size: summed.info.Size(), Own: true}, nil
	}
}
