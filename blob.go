package raidstorage

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"reflect"
	"sync"
	"sync/atomic"

	"github.com/zeoraid/raidstorage/internal/base/deadline"
	"github.com/zeoraid/raidstorage/internal/base/readers"
	"github.com/zeoraid/raidstorage/internal/disk/tempdir"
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
	file   *tempdir.File // nil if the spool does not own the file
	bytes  *io.SectionReader
	copies *blobCopies // nil until the blob is staged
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
		if size += n; err != nil {
			return size, fmt.Errorf("spool blob: %w", err)
		} else if n < spoolStep {
			return size, nil
		}
	}
}

func newBlobSpool(ctx context.Context, cfg *Config, blob io.Reader) (*blobSpool, error) {
	f, err := cfg.tempFile()
	if err != nil {
		return nil, err
	}
	size, err := appendBlob(ctx, f, blob)
	if err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return &blobSpool{file: f, bytes: io.NewSectionReader(f, 0, size)}, nil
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
func (b *blobSpool) openFor(ctx context.Context, s *session) (io.ReadCloser, error) {
	if taken := b.copies.at(s); taken != nil {
		if blob, err := taken.Open(ctx); err == nil { // otherwise send the bytes again
			return blob, nil
		}
	}
	return &readers.Retained{Spooled: readers.Spooled{Bytes: s.fromSpool(b.bytes)}}, nil
}

// fromSpool returns a reader of spooled bytes for s, which may be nil. The time that s waits for them does
// not count as its silence.
func (s *session) fromSpool(bytes *io.SectionReader) *io.SectionReader {
	if s == nil {
		return bytes
	}
	return io.NewSectionReader(countedReads{bytes, &s.spoolReads}, 0, bytes.Size())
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

var _ BlobTaker = (*Mirror)(nil)

// blobCopies holds the staged copies of one blob.
type blobCopies struct {
	m  *Mirror
	of map[*session]TakenBlob // immutable after staging
}

// at returns the copy on s, or nil.
func (c *blobCopies) at(s *session) TakenBlob {
	if c == nil {
		return nil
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
		c.m.run(func() {                    // if the mirror has closed, so have its backends
			taken.Release()
			if counted {
				s.releases.Release(1)
			}
		})
	}
}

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
	var blobs []NewBlob
	var spools []*blobSpool
	for _, o := range t.log.ops {
		if o.blob != nil && o.blob.copies == nil {
			blobs, spools = append(blobs, NewBlob{OID: o.oid, Bytes: o.blob.bytes}), append(spools, o.blob)
		}
	}
	t.m.takeBlobs(ctx, blobs, spools)
}

// takeBlobs stages blobs on all in-sync backends concurrently, and records the copies in spools.
func (m *Mirror) takeBlobs(ctx context.Context, blobs []NewBlob, spools []*blobSpool) {
	if len(blobs) == 0 {
		return
	}
	var takers []*session
	for _, s := range m.view.Load().sessions {
		if Supports(s.storage, reflect.TypeFor[BlobTaker]()) {
			takers = append(takers, s)
		}
	}
	var bytes int64
	for i, b := range blobs {
		spools[i].copies = &blobCopies{m: m, of: make(map[*session]TakenBlob, len(takers))}
		bytes += b.Bytes.Size()
	}
	if len(takers) == 0 {
		return
	}
	bound := m.tunables().Timeouts.Vote
	work := deadline.Allowance(len(blobs), m.stagingBytes.Add(bytes)) // a server may stage them sequentially
	defer m.stagingBytes.Add(-bytes)
	r := newRound(ctx, takers, bound+work, func(ctx context.Context, _ int, s *session) ([]TakenBlob, error) {
		return s.takeBlobs(ctx, blobs, s == takers[0])
	}, releaseBlobs)
	r.grace, r.need, r.spoolFailed = silenceOf(bound)+work, 1, make(chan struct{}, 1)
	for i := range takers { // bypass the workers, which run other commits
		if !m.run(func() { r.execute(i) }) {
			r.answer(i, nil, ErrClosed)
		}
	}
	r.wait(ctx, m, bound+work)
	for _, answer := range r.results("take blobs") {
		for i, taken := range answer.value {
			if taken != nil {
				spools[i].copies.of[answer.session] = taken
			}
		}
	}
}

// takeBlobs stages blobs on s, each with its own reader. files allows s to link the files instead
// of copying them. Only one backend may do so, because two links to a file are not two replicas.
func (s *session) takeBlobs(ctx context.Context, blobs []NewBlob, files bool) ([]TakenBlob, error) {
	taker, err := Can[BlobTaker](s.storage)
	if err != nil {
		return nil, err
	}
	own := make([]NewBlob, len(blobs))
	for i, b := range blobs {
		own[i] = NewBlob{OID: b.OID, Bytes: io.NewSectionReader(b.Bytes, 0, b.Bytes.Size())}
		if files {
			own[i].Path = b.Path
		}
	}
	return taker.TakeBlobs(ctx, own)
}

func releaseBlobs(blobs []TakenBlob) {
	for _, taken := range blobs {
		if taken != nil {
			taken.Release()
		}
	}
}

// TakeBlobs serves package zeoserver, as a [storage.BlobTaker]. Every in-sync backend stages the
// blobs that it can.
func (m *Mirror) TakeBlobs(ctx context.Context, blobs []NewBlob) ([]TakenBlob, error) {
	if err := supports[BlobLoader](m); err != nil {
		return nil, err
	}
	spools, all := make([]*blobSpool, len(blobs)), make([]TakenBlob, len(blobs))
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

// failoverBlob reads a blob, and continues on another backend after a read error such as a bad
// sector. The reader may be halfway through, and a ZEO client cannot start over.
type failoverBlob struct {
	ctx    context.Context
	from   *session
	others []*session // not tried yet
	oid    OID
	tid    TID
	offset int64 // bytes read so far

	mu     sync.Mutex // guards the fields below, because Close may race with Read
	blob   io.ReadCloser
	closed bool
}

func (b *failoverBlob) current() (blob io.ReadCloser, closed bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.blob, b.closed
}

// Read implements io.Reader.
func (b *failoverBlob) Read(p []byte) (int, error) {
	blob, _ := b.current()
	n, err := blob.Read(p)
	b.offset += int64(n)
	if err == nil || err == io.EOF || b.ctx.Err() != nil {
		return n, err
	}
	if _, closed := b.current(); closed {
		return n, err
	}
	b.from.b.loadErrors.Add(1)
	b.from.m.cfg.Logger.Warn("blob read failed midway", "backend", b.from.b.cfg.Name, "oid", b.oid, "tid", b.tid, "err", err)
	switch {
	case !b.next():
		return n, err
	case n > 0:
		return n, nil
	}
	return b.Read(p)
}

// next reopens the blob at the current offset on another backend, and reports whether it succeeded.
func (b *failoverBlob) next() bool {
	for len(b.others) > 0 {
		s := b.others[0]
		b.others = b.others[1:]
		blob, err := openBlob(b.ctx, s, b.oid, b.tid)
		if err != nil {
			continue
		}
		if _, err := io.CopyN(io.Discard, blob, b.offset); err != nil {
			_ = blob.Close() // read-only
			continue
		}
		return b.switchTo(s, blob)
	}
	return false
}

// switchTo continues with blob, from s. It returns false if b has been closed.
func (b *failoverBlob) switchTo(s *session, blob io.ReadCloser) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.closed {
		_ = blob.Close() // read-only
		return false
	}
	_ = b.blob.Close() // read-only
	b.blob, b.from = blob, s
	return true
}

// Close implements io.Closer.
func (b *failoverBlob) Close() error {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.closed = true
	return b.blob.Close()
}

func openBlob(ctx context.Context, s *session, oid OID, tid TID) (io.ReadCloser, error) {
	blobs, err := Can[BlobLoader](s.storage)
	if err != nil {
		return nil, err
	}
	return blobs.OpenBlob(ctx, oid, tid)
}
