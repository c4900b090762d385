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

	"github.com/zeoraid/raidstorage/internal/deadline"
	"github.com/zeoraid/raidstorage/internal/portablefs"
	"github.com/zeoraid/raidstorage/internal/spoolio"
)

// blobSpool holds a blob in a temporary file, to be read several times at once.
type blobSpool struct {
	file   *os.File // nil: it belongs to somebody else
	bytes  *io.SectionReader
	copies *blobCopies // nil: no backend has one yet
}

// spoolStep is how much of a blob is copied before its context is asked again. It is more than a
// buffer, as the system copies between files by itself.
const spoolStep = 1 << 20

func newBlobSpool(ctx context.Context, dir string, blob io.Reader) (*blobSpool, error) {
	f, err := tempFile(dir)
	if err != nil {
		return nil, err
	}
	var n int64
	for err == nil {
		if err = ctx.Err(); err == nil {
			var more int64
			more, err = io.CopyN(f, blob, spoolStep)
			n += more
		}
	}
	if err != io.EOF {
		return nil, errors.Join(fmt.Errorf("spool blob: %w", err), f.Close())
	}
	return &blobSpool{file: f, bytes: io.NewSectionReader(f, 0, n)}, nil
}

// openBlobSpool is a spool of the file at path.
func openBlobSpool(path string) (*blobSpool, error) {
	info, err := os.Lstat(path)
	if err != nil {
		return nil, err
	}
	if !info.Mode().IsRegular() { // to open another may wait
		return nil, &InvalidError{Op: "move blob", Reason: path + " is not a regular file"}
	}
	f, err := portablefs.Open(path)
	if err != nil {
		return nil, err
	}
	if info, err = f.Stat(); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return &blobSpool{file: f, bytes: io.NewSectionReader(f, 0, info.Size())}, nil
}

// close gives back what belongs to the spool.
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
		if blob, err := taken.Open(ctx); err == nil { // else it is copied once more
			return blob, nil
		}
	}
	return io.NopCloser(&spoolio.Reader{Bytes: b.bytes}), nil
}

// Blobs are on the backends before the transaction that stores them takes the commit slot:
// the copy of a large one would hold up everybody else's commits (C1). What is copied so belongs
// to no transaction yet. In the vote each backend gives it its name, which takes a file no longer for
// a large one. A server may still have to sync it then.
//
// Nothing depends on that. Who is no BlobTaker, comes into sync meanwhile, fails or is late gets
// the bytes with the vote, as all others did, and is judged by that.

var _ BlobTaker = (*Mirror)(nil)

// blobCopies are what the backends have taken of one blob.
type blobCopies struct {
	m  *Mirror
	of map[*session]TakenBlob // not changed any more
}

// at returns what s has taken, nil if that is nothing.
func (c *blobCopies) at(s *session) TakenBlob {
	if c == nil {
		return nil
	}
	return c.of[s]
}

// release does not wait for the backends.
func (c *blobCopies) release() {
	if c == nil {
		return
	}
	for s, taken := range c.of {
		counted := s.releases.TryAcquire(1) // not while somebody waits for earlier ones
		c.m.run(func() {                    // else the mirror has closed, and so have its backends
			taken.Release()
			if counted {
				s.releases.Release(1)
			}
		})
	}
}

// allReleases is the whole of session.releases.
const allReleases = math.MaxInt64

// awaitReleases waits, for as long as a read may take, until s has let go of the blobs that were
// released. Their files lose a second name by that, and so get another stamp.
func (s *session) awaitReleases(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, s.m.tunables().Timeouts.Read)
	defer cancel()
	if s.releases.Acquire(ctx, allReleases) == nil {
		s.releases.Release(allReleases)
	}
}

// takeBlobs has the backends copy the blobs of the transaction.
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

// takeBlobs has all backends in sync copy blobs, at the same time, and notes in their spools what
// they have taken.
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
	work := deadline.Allowance(len(blobs), m.stagingBytes.Add(bytes)) // a server may take one after the other
	defer m.stagingBytes.Add(-bytes)
	r := newRound(ctx, takers, bound+work, func(ctx context.Context, _ int, s *session) ([]TakenBlob, error) {
		return s.takeBlobs(ctx, blobs, s == takers[0])
	}, releaseBlobs)
	r.grace, r.need = silenceOf(bound)+work, 1
	for i := range takers { // not on their workers, which make others' commits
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

// takeBlobs has one backend copy blobs, each of which it reads by itself. Only one may take their
// files as they are: two names of one file are one copy.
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

// TakeBlobs implements [BlobTaker]. Every in-sync backend stages the blobs that it can.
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

// takenBlob is a blob that a mirror has taken.
type takenBlob struct {
	cfg   *Config // the mirror's
	spool *blobSpool
}

// Open implements TakenBlob.
func (b *takenBlob) Open(context.Context) (io.ReadCloser, error) {
	return &takenReader{spoolio.Reader{Bytes: b.spool.bytes}, b}, nil
}

// Release implements TakenBlob.
func (b *takenBlob) Release() { b.spool.copies.release() }

// takenReader reads it, unless a transaction of the mirror takes it as it is.
type takenReader struct {
	spoolio.Reader
	taken *takenBlob
}

// Close implements io.Closer.
func (r *takenReader) Close() error { return nil }

// failoverBlob is a blob as its reader has it, whichever backend it comes from. Where one cannot read on, as a
// disk has a bad spot, the next one does: who reads may be half through, and a ZEO client cannot begin again.
type failoverBlob struct {
	ctx    context.Context
	from   *session
	others []*session // not tried yet
	oid    OID
	tid    TID
	offset int64 // bytes that were read

	mu     sync.Mutex // guards the fields below: Close may come while somebody reads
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
	if err == nil || errors.Is(err, io.EOF) || b.ctx.Err() != nil {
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

// next goes on with another backend.
func (b *failoverBlob) next() bool {
	for len(b.others) > 0 {
		s := b.others[0]
		b.others = b.others[1:]
		blob, err := openBlob(b.ctx, s, b.oid, b.tid)
		if err != nil {
			continue
		}
		if _, err := io.CopyN(io.Discard, blob, b.offset); err != nil {
			_ = blob.Close() // it was read only
			continue
		}
		return b.switchTo(s, blob)
	}
	return false
}

// switchTo has blob, of s, read from now on, unless nobody wants more.
func (b *failoverBlob) switchTo(s *session, blob io.ReadCloser) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.closed {
		_ = blob.Close() // it was read only
		return false
	}
	_ = b.blob.Close() // likewise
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
