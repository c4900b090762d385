package raidstorage

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"reflect"
	"sync/atomic"

	"github.com/zeoraid/raidstorage/internal/base/readers"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/disk/tempdir"
	"github.com/zeoraid/raidstorage/internal/mirror/guard"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/storage"
)

// This file stages blobs on the backends before their transaction acquires the commit slot, because
// copying a large blob would block all other commits (rule C1). A staged blob belongs to no
// transaction yet. During the vote, each backend only gives it its final name, which for a file
// takes constant time. A server may still have to fsync it then.
//
// Staging is only an optimization. A backend that is not a BlobTaker, joins later, fails or is slow
// receives the bytes with the vote, and is judged by that.

// blobSpool holds a blob in a temporary file, for several concurrent readers.
type blobSpool struct {
	file   io.Closer // nil if the spool does not own the file
	bytes  *io.SectionReader
	copies *blobCopies            // nil until the blob is staged
	damage *heal.DamagedBlobError // has ended the blob; usually nil
}

// spoolStep is how many bytes are written to a temporary file at a time.
const spoolStep = 256 << 10

// appendBlob appends blob to f, and returns its size.
func appendBlob(ctx context.Context, f *tempdir.File, blob io.Reader) (size int64, err error) {
	for buf := make([]byte, spoolStep); ; {
		if err := ctx.Err(); err != nil {
			return size, fmt.Errorf("spool blob: %w", err)
		}
		n, err := io.CopyBuffer(f, io.LimitReader(blob, spoolStep), buf)
		size += n
		if err != nil {
			return size, fmt.Errorf("spool blob: %w", err)
		} else if n < spoolStep {
			return size, nil
		}
	}
}

func newBlobSpool(ctx context.Context, cfg *Config, blob io.Reader) (*blobSpool, error) {
	if spool := borrowUpload(blob); spool != nil {
		return spool, nil
	}
	f, err := cfg.tempFile()
	if err != nil {
		return nil, err
	}
	sums := new(readers.Sums)
	_, err = appendBlob(ctx, f, io.TeeReader(blob, sums))
	damage := heal.DamageOf(err)
	if err != nil && damage == nil {
		return nil, errors.Join(err, f.Close())
	}
	return &blobSpool{file: f, bytes: readers.WithSums(f, sums), damage: damage}, nil
}

// openBlobSpool returns a spool that reads the file at path.
func openBlobSpool(disks *tempdir.Disks, path string) (*blobSpool, error) {
	info, err := tempdir.Call(disks, path, func() (os.FileInfo, error) { return os.Lstat(path) }, nil)
	if err != nil {
		return nil, err
	}
	if !info.Mode().IsRegular() { // opening other kinds of file may block
		return nil, &InvalidError{Op: "move blob", Reason: path + " is not a regular file"}
	}
	f, err := disks.Open(path)
	if err != nil {
		return nil, err
	}
	return &blobSpool{file: f, bytes: io.NewSectionReader(f, 0, info.Size())}, nil
}

// close releases the file and its staged copies, if the spool owns them.
func (b *blobSpool) close() error {
	if b.file == nil {
		return nil
	}
	b.copies.release()
	return b.file.Close()
}

// openFor returns the blob for a transaction of s.
func (b *blobSpool) openFor(ctx context.Context, s *session, d guard.Direct) io.ReadCloser {
	if taken := b.copies.at(s).In(d); taken != nil {
		if blob, err := taken.Open(ctx); err == nil { // otherwise send the bytes again
			return blob
		}
	}
	return b.open(ctx, s)
}

// open returns a reader of the spooled bytes for s, which may be nil.
func (b *blobSpool) open(ctx context.Context, s *session) io.ReadCloser {
	blob := &readers.Retained{Spooled: readers.Spooled{Bytes: s.fromSpool(b.bytes)}}
	if end := heal.EndOfBlob(ctx, b.damage); end != io.EOF {
		return io.NopCloser(io.MultiReader(blob, readers.Failed{Err: end}))
	}
	return blob
}

// fromSpool returns a reader of spooled bytes for s, which may be nil. The time that s waits for them does
// not count as its silence.
func (s *session) fromSpool(bytes *io.SectionReader) *io.SectionReader {
	if s == nil {
		return bytes
	}
	counted := countedReads{bytes, &s.spoolReads}
	if sums := readers.SumsOf(bytes); sums != nil {
		return readers.WithSums(counted, sums)
	}
	return io.NewSectionReader(counted, 0, bytes.Size())
}

type countedReads struct {
	r       io.ReaderAt
	running *atomic.Int32
}

// ReadAt implements io.ReaderAt.
func (c countedReads) ReadAt(p []byte, off int64) (int, error) {
	c.running.Add(1)
	defer c.running.Add(-1)
	return c.r.ReadAt(p, off)
}

var _ storage.BlobTaker = (*Mirror)(nil)

// blobCopies holds the staged copies of one blob.
type blobCopies struct {
	of map[*session]guard.Held[storage.TakenBlob] // immutable after staging
}

// at returns the copy on s, if there is one.
func (c *blobCopies) at(s *session) (none guard.Held[storage.TakenBlob]) {
	if c == nil {
		return none
	}
	return c.of[s]
}

// release discards the copies, in the background.
func (c *blobCopies) release() {
	if c == nil {
		return
	}
	for s, taken := range c.of {
		counted := s.releases.TryAcquire(1) // fails while awaitReleases is waiting
		s.replica.Background(func(d guard.Direct) {
			if counted {
				defer s.releases.Release(1)
			}
			s.releaseSlots <- struct{}{}
			defer func() { <-s.releaseSlots }()
			taken.In(d).Release()
		})
	}
}

// maxReleasing limits the copies that a session discards at a time. Each occupies a thread while it waits for the
// disk, and the runtime ends a process that has 10,000 threads.
const maxReleasing = 16

// allReleases is the capacity of session.releases.
const allReleases = math.MaxInt64

// awaitReleases waits, for at most Timeouts.Read, until s has discarded the released blobs. That
// removes a hard link to each file, which changes its stamp.
func (s *session) awaitReleases(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, s.m.tunables().Timeouts.Read)
	defer cancel()
	if s.releases.Acquire(ctx, allReleases) == nil {
		s.releases.Release(allReleases)
	}
}

// takeBlobs stages the transaction's blobs on the backends.
func (t *mirrorTxn) takeBlobs(ctx context.Context) {
	if !t.log.blobs {
		return
	}
	var blobs []storage.NewBlob
	var spools []*blobSpool
	for _, o := range t.log.ops {
		if o.blob != nil && o.blob.copies == nil && o.blob.damage == nil { // staging would give the damage new sums
			blobs, spools = append(blobs, storage.NewBlob{OID: o.oid, Bytes: o.blob.bytes}), append(spools, o.blob)
		}
	}
	t.m.takeBlobs(ctx, blobs, spools)
}

// takeBlobs stages blobs on all in-sync backends concurrently, and records the copies in spools.
func (m *Mirror) takeBlobs(ctx context.Context, blobs []storage.NewBlob, spools []*blobSpool) {
	if len(blobs) == 0 {
		return
	}
	var takers []*session
	for _, s := range m.view.Load().sessions {
		if s.replica.Supports(reflect.TypeFor[storage.BlobTaker]()) {
			takers = append(takers, s)
		}
	}
	var bytes int64
	for i, b := range blobs {
		spools[i].copies = &blobCopies{of: make(map[*session]guard.Held[storage.TakenBlob], len(takers))}
		bytes += b.Bytes.Size()
	}
	if len(takers) == 0 {
		return
	}
	bound := m.tunables().Timeouts.Vote
	work := deadline.Allowance(len(blobs), m.stagingBytes.Add(bytes)) // a server may stage them sequentially
	defer m.stagingBytes.Add(-bytes)
	r := guard.NewRound(ctx, takers, func(ctx context.Context, i int, d guard.Direct) ([]storage.TakenBlob, error) {
		return stageBlobs(ctx, d.Storage(), blobs, i == 0)
	}, func(late []storage.TakenBlob, _ guard.Direct) { releaseBlobs(late) })
	r.Grace, r.Need = silenceOf(bound)+work, 1
	r.EndIfSpoolFails()
	r.SendUnordered()
	r.Wait(ctx, bound+work)
	for _, answer := range r.Results("take blobs") {
		for i, taken := range answer.Value {
			if taken != nil {
				spools[i].copies.of[answer.Member] = guard.Hold(taken)
			}
		}
	}
}

// stageBlobs stages blobs on s, each with its own reader. files allows s to link the files instead
// of copying them. Only one backend may do so, because two links to a file are not two replicas.
func stageBlobs(ctx context.Context, s Storage, blobs []storage.NewBlob, files bool) ([]storage.TakenBlob, error) {
	taker, err := Can[storage.BlobTaker](s)
	if err != nil {
		return nil, err
	}
	own := make([]storage.NewBlob, len(blobs))
	for i, b := range blobs {
		own[i] = storage.NewBlob{OID: b.OID, Bytes: io.NewSectionReader(b.Bytes, 0, b.Bytes.Size())}
		if files {
			own[i].Path = b.Path
		}
	}
	return taker.TakeBlobs(ctx, own)
}

func releaseBlobs(blobs []storage.TakenBlob) {
	for _, taken := range blobs {
		if taken != nil {
			taken.Release()
		}
	}
}

// TakeBlobs serves package zeoserver, as a [storage.BlobTaker]. Every in-sync backend stages the
// blobs that it can.
func (m *Mirror) TakeBlobs(ctx context.Context, blobs []storage.NewBlob) ([]storage.TakenBlob, error) {
	if err := supportsWrite[BlobLoader](m); err != nil {
		return nil, err
	}
	spools, all := make([]*blobSpool, len(blobs)), make([]storage.TakenBlob, len(blobs))
	for i, b := range blobs {
		spools[i] = &blobSpool{bytes: b.Bytes}
		all[i] = &takenBlob{cfg: &m.cfg, spool: spools[i]}
	}
	m.takeBlobs(ctx, blobs, spools)
	if err := ctx.Err(); err != nil {
		releaseBlobs(all)
		return nil, err
	}
	return all, nil
}

// takenBlob is a blob that was staged by Mirror.TakeBlobs.
type takenBlob struct {
	cfg   *Config // identifies the mirror
	spool *blobSpool
}

// Open implements TakenBlob.
func (b *takenBlob) Open(context.Context) (io.ReadCloser, error) {
	return &takenReader{readers.Spooled{Bytes: b.spool.bytes}, b}, nil
}

// Release implements TakenBlob.
func (b *takenBlob) Release() { b.spool.copies.release() }

// takenReader reads a takenBlob. A transaction of the same mirror recognizes it and uses the staged
// copies instead.
type takenReader struct {
	readers.Spooled
	taken *takenBlob
}

// Close implements io.Closer.
func (r *takenReader) Close() error { return nil }
