package blobstore

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"sync/atomic"
	"syscall"

	"github.com/zeoraid/raidstorage/internal/base/readers"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/storage"
)

// summedFile is an open blob with its sums.
type summedFile struct {
	*os.File
	name    Name
	info    fs.FileInfo
	want    *sums // nil if it is read unchecked
	hasSums bool  // even then
	read    sums  // see noteRead
	// preloaded holds the contents of a small blob that has passed its check. The file is then closed.
	preloaded []byte
	// standsIn means that File is a temporary file with the recorded contents, which the blob's file lacks.
	standsIn bool
	direct   bool // it is read past the page cache
	lost     bool // it has been reported to have no intact copy
	// damage follows the contents of a lost blob in the mode [heal.Copying].
	damage *heal.DamagedBlobError
}

func (s *Store) hasPeers() bool { return s.opts.Peers != nil && !s.opts.ReadOnly }

// checks reports whether the reads of ctx are checked.
func (s *Store) checks(ctx context.Context) bool {
	mode := heal.ModeOf(ctx)
	return heal.IsCopying(ctx) || !s.opts.Unchecked && mode != heal.Unchecked && mode != heal.Skipping
}

// openSummed opens a blob and looks up its sums.
func (s *Store) openSummed(ctx context.Context, name Name, preloads bool) (*summedFile, error) {
	s.noteCaller(ctx)
	paced := s.turns.Paces(ctx)
	f, err := inTurn(ctx, s, func() (_ *summedFile, err error) {
		f := &summedFile{name: name, direct: heal.IsDirect(ctx)}
		if f.File, err = s.dir.open(name); err != nil {
			return nil, err
		}
		if f.info, err = f.Stat(); err != nil {
			return nil, errors.Join(err, f.Close())
		}
		if !f.info.Mode().IsRegular() {
			_ = f.Close() // it was not used
			return nil, &storage.InvalidError{Op: "open blob", Reason: f.Name() + " is not a regular file"}
		}
		if paced {
			s.turns.Sample(f.File)
		}
		if !s.opts.ReadOnly {
			f.want = s.dir.table.get(name)
		} else if s.checks(ctx) && !s.opts.IgnoreSums {
			f.want = s.sumsBeside(name)
		}
		f.hasSums = f.want != nil
		if !s.checks(ctx) {
			f.want = nil
		} else if !f.hasSums {
			s.metUnsummed.Store(true)
		}
		if size := f.info.Size(); preloads && size <= maxPreloaded && f.hasRightSize() {
			buf := s.buffers.get(size)
			defer s.buffers.put(buf)
			if b, err := s.readExpected(f, *buf, 0, readSoFar{}); err == nil && (f.want == nil || size == 0 || f.want.matches(0, b)) {
				f.preloaded, _ = bytes.Clone(b), f.Close() // it was only read
				s.noteRead(f, b)
			}
		}
		return f, nil
	}, func(late *summedFile) { _ = late.Close() })
	if err != nil {
		return nil, s.blobError(ctx, name, err)
	}
	return f, nil
}

func (f *summedFile) hasRightSize() bool { return f.want == nil || f.want.size == f.info.Size() }

// extent returns the offset and size of chunk i, and the size of the read for it.
func (f *summedFile) extent(i int) (off int64, size, request int) {
	off = int64(i) * chunkSize
	size = int(min(chunkSize, f.info.Size()-off))
	if f.direct { // whole blocks need no copy
		return off, size, size + -size&(osfile.DirectBlock-1)
	}
	return off, size, size
}

// readExpected completes the read of chunk i of f into buf. It returns [io.EOF] if the file has shrunk since it was opened.
func (s *Store) readExpected(f *summedFile, buf []byte, i int, read readSoFar) ([]byte, error) {
	off, size, request := f.extent(i)
	n, err := s.readRest(f.File, buf[:request], off, f.direct, read)
	if n >= size {
		return buf[:size], nil
	}
	if osfile.IsBadSector(err) && f.want != nil {
		s.weak.Add(f.chunk(i))
	}
	return buf[:size], err
}

// release closes a file that was only read, without waiting for a hung disk.
func (s *Store) release(f *os.File) { _ = s.disk.Release(f.Close) }

// Open opens the blob of a revision. The result stays valid after Close.
func (s *Store) Open(ctx context.Context, oid storage.OID, serial storage.TID) (io.ReadCloser, error) {
	name := Name{oid, serial}
	isPlain := s.opts.ReadTimeout() <= 0 && heal.IsForClient(ctx) && heal.ModeOf(ctx) != heal.Skipping
	f, err := s.openSummed(ctx, name, !isPlain)
	if err == nil && (!f.hasRightSize() || s.treatsWeak(ctx) && s.hasWeakChunk(f)) {
		s.release(f.File)
		f, err = s.openIntact(ctx, name, nil)
	}
	switch {
	case err != nil:
		return nil, err
	case isPlain && f.want == nil: // there is nothing to check
		return f.File, nil
	case f.preloaded != nil:
		return readers.Preloaded{Reader: bytes.NewReader(f.preloaded)}, nil
	}
	r := s.newReader(ctx, f)
	if s.readsAhead(ctx, f) {
		if err := r.readAhead(ctx); err != nil {
			_ = r.Close() // it cannot fail
			return nil, s.failed(ctx, "read blob", name, err)
		}
	}
	return r, nil
}

// maxPreloaded is the size of the largest blob that is read and closed when it is opened, which saves three calls under the guard.
const maxPreloaded = 16 << 10

// maxReadAhead is the size up to which a blob is read ahead, and the memory in which all readers together keep such blobs.
const maxReadAhead = 64 << 20

// readsAhead reports whether all of f is read before its reader gets it. A copy omits a blob without sums that has a bad
// sector (rule V9), but a stream to another host cannot take back one that it has begun.
func (s *Store) readsAhead(ctx context.Context, f *summedFile) bool {
	if f.hasSums || !s.hasPeers() || !heal.IsCopying(ctx) {
		return false
	}
	_, hasFailed := s.failedMidway.Load(f.name)
	return hasFailed || f.info.Size() <= maxReadAhead
}

// readAhead reads the whole blob. If it cannot keep the chunks, the reader gets them from the page cache.
func (r *checkedReader) readAhead(ctx context.Context) error {
	size := r.f.info.Size()
	if r.s.heldBytes.Add(size) > maxReadAhead {
		r.s.heldBytes.Add(-size)
		found, err := r.s.scan(ctx, r.f)
		if err == nil && found.readError {
			return &fs.PathError{Op: "read", Path: r.f.Name(), Err: syscall.EIO}
		}
		return err
	}
	r.heldBytes.Store(size)
	for i := 0; int64(i)*chunkSize < size; i++ {
		c, err := r.readNow(ctx, i)
		if err == nil && c.err != io.EOF {
			err = c.err
		}
		if err != nil {
			return err
		}
		r.ahead = append(r.ahead, c)
		deadline.Report(ctx)
	}
	return nil
}

func (s *Store) newReader(ctx context.Context, f *summedFile) *checkedReader {
	r := &checkedReader{s: s, f: f}
	r.ctx, r.cancel = context.WithCancel(context.WithoutCancel(ctx)) // the reader outlives ctx
	r.open.Store(f.File)
	return r
}

// Verify checks and repairs a whole blob as a read would, for a caller that passes on the file's name.
func (s *Store) Verify(ctx context.Context, oid storage.OID, tid storage.TID) error {
	_, err := s.verify(ctx, Name{oid, tid})
	return err
}

// verify implements Verify, and also reports whether the file has passed its sums.
func (s *Store) verify(ctx context.Context, name Name) (passed bool, _ error) {
	if !s.checks(ctx) {
		return false, nil
	}
	f, err := s.openIntact(ctx, name, nil)
	if err != nil {
		return false, err
	}
	s.release(f.File)
	if f.standsIn {
		return false, s.postponed(f.name, "its file has not been repaired")
	}
	if f.damage != nil {
		return false, f.damage
	}
	return f.want != nil && !f.lost, nil
}

// checkedReader returns no byte of a chunk before all of it has passed its sum, because a ZEO client cannot
// take back a part of a download. Close may be called during a Read.
type checkedReader struct {
	s         *Store
	ctx       context.Context
	cancel    func()
	open      atomic.Pointer[os.File] // the file of f, until it is closed
	heldBytes atomic.Int64            // its share of Store.heldBytes

	f     *summedFile
	next  int // the chunk that follows rest
	buf   *[]byte
	spare *[]byte      // a buffer that has been read, for the next chunk
	rest  []byte       // the unread part of buf
	err   error        // follows rest
	ahead []*chunkRead // of the chunks from next on

	pos     int64 // of the next byte that Read returns
	moved   bool  // TrySeek has changed pos, and rest has yet to follow
	seeks   bool  // TrySeek has moved it, so the last chunk may not be the end
	reached int   // the chunk after the furthest one that was read
}

// Read implements io.Reader.
func (r *checkedReader) Read(p []byte) (int, error) {
	if r.ctx.Err() != nil {
		return 0, fs.ErrClosed
	}
	if r.moved {
		r.err = r.move()
	}
	if len(r.rest) == 0 && r.err == nil {
		r.err = r.fill()
	}
	if len(r.rest) == 0 {
		return 0, r.err
	}
	n := copy(p, r.rest)
	r.pos += int64(n)
	if r.rest = r.rest[n:]; len(r.rest) > 0 {
		return n, nil
	}
	if r.atEnd() || len(r.ahead) > 0 {
		r.s.buffers.put(r.buf)
	} else {
		r.spare = r.buf
	}
	return n, nil
}

// chunkRead is the read of one chunk. It keeps its buffer if it is abandoned.
type chunkRead struct {
	buf    *[]byte
	begun  readSoFar
	done   chan struct{} // closed once the fields below are valid
	intact []byte        // nil if the chunk has failed
	err    error
}

// newRead returns a read of chunk i, and the function that performs it.
func (r *checkedReader) newRead(i int) (*chunkRead, func()) {
	f, size, seeks := r.f, r.f.info.Size(), r.seeks
	c, off := &chunkRead{buf: r.spare, done: make(chan struct{})}, int64(i)*chunkSize
	r.spare = nil
	if c.buf == nil {
		c.buf = r.s.buffers.get(size)
	}
	return c, func() {
		defer close(c.done)
		b, err := r.s.readExpected(f, *c.buf, i, c.begun)
		if osfile.IsBadSector(err) && (f.damage != nil || heal.ModeOf(r.ctx) == heal.Skipping) {
			err = r.s.readBlocks(f.File, b, off, nil)
		}
		c.err = err
		if err != nil || f.want != nil && !f.want.matches(i, b) {
			return
		}
		c.intact = b
		if off+chunkSize >= size && !seeks && r.open.Swap(nil) != nil {
			_ = f.Close() // saves a call under the guard
		}
	}
}

// readNow reads chunk i, and waits for that. The error is that of the guard.
func (r *checkedReader) readNow(ctx context.Context, i int) (_ *chunkRead, err error) {
	c, complete := r.newRead(i)
	off, _, request := r.f.extent(i)
	if c.begun, err = r.s.readInTurns(ctx, r.f.File, (*c.buf)[:request], off, r.f.direct); err != nil {
		return nil, err
	}
	return onDisk(ctx, r.s, func() (*chunkRead, error) { complete(); return c, nil }, nil)
}

func (r *checkedReader) atEnd() bool { return int64(r.next)*chunkSize >= r.f.info.Size() }

// takeChunk makes the next chunk the rest, unless it fails. A direct read has no other read-ahead, so it then begins
// with the following one, unless it takes turns.
func (r *checkedReader) takeChunk() (intact bool, err error) {
	r.s.noteCaller(r.ctx)
	var c *chunkRead
	if len(r.ahead) > 0 {
		c, r.ahead = r.ahead[0], r.ahead[1:]
		_, err = onDisk(r.ctx, r.s, func() (any, error) { <-c.done; return nil, nil }, nil)
	} else {
		c, err = r.readNow(r.ctx, r.next)
	}
	if err != nil {
		return false, err
	}
	if c.intact == nil {
		return false, c.err
	}
	r.s.noteRead(r.f, c.intact)
	r.buf, r.rest, r.next = c.buf, c.intact, r.next+1
	r.reached = max(r.reached, r.next)
	if r.f.direct && !r.atEnd() && len(r.ahead) == 0 && !r.s.turns.Paces(r.ctx) {
		if c, read := r.newRead(r.next); r.s.disk.Try(read) {
			r.ahead = append(r.ahead, c)
		}
	}
	return true, nil
}

// fill reads the next chunk, and returns the error that follows it.
func (r *checkedReader) fill() error {
	for repaired := false; ; repaired = true {
		if r.atEnd() {
			return heal.EndOfBlob(r.ctx, r.f.damage)
		}
		f := r.f
		switch intact, err := r.takeChunk(); {
		case intact:
			return nil
		case f.lost && osfile.IsBadSector(err):
			return &heal.ConfinedError{Err: r.s.opts.IOError("read blob", err), Unreadable: true}
		case f.hasSums && !r.s.checks(r.ctx) && osfile.IsBadSector(err): // sums may still guide a repair
			return err
		case err != nil && err != io.EOF && (f.want == nil || !osfile.IsBadSector(err)):
			if f.info.Size() > maxReadAhead && osfile.IsBadSector(err) {
				r.s.failedMidway.Store(f.name, true)
			}
			return r.s.failed(r.ctx, "read blob", f.name, err)
		case repaired || f.want == nil:
			return r.s.corrupt(f.name, "the blob file changes between reads")
		}
		if err := r.reopen(); err != nil {
			return err
		}
	}
}

// reopen continues with the repaired file.
func (r *checkedReader) reopen() error {
	f, err := r.s.openIntact(r.ctx, r.f.name, r.f.want.crcs[:r.reached])
	if err != nil {
		return err
	}
	r.f, r.spare = f, nil // the size may have changed
	r.swap(f.File)
	if r.ctx.Err() != nil { // Close may have missed it
		r.swap(nil)
	}
	return nil
}

func (r *checkedReader) swap(f *os.File) {
	if old := r.open.Swap(f); old != nil {
		r.s.release(old)
	}
}

// Close implements io.Closer.
func (r *checkedReader) Close() error {
	r.cancel()
	r.s.heldBytes.Add(-r.heldBytes.Swap(0))
	r.swap(nil)
	return nil
}

// readBlocks fills b from the disk, one block at a time. For a block that it cannot read, it takes the same part of
// substitute, or zeros.
func (s *Store) readBlocks(f *os.File, b []byte, off int64, substitute []byte) error {
	for at := 0; at < len(b); at += osfile.DirectBlock {
		block := b[at:min(len(b), at+osfile.DirectBlock)]
		if _, err := s.readFile(f, block, off+int64(at), true); osfile.IsBadSector(err) {
			clear(block[copy(block, substitute[min(at, len(substitute)):]):])
		} else if err != nil {
			return err
		}
	}
	return nil
}

func (s *Store) corrupt(name Name, reason string) error {
	return &storage.CorruptError{Storage: s.opts.DataFile, Offset: -1, OID: name.OID, TID: name.TID, Reason: reason}
}

// scanned is what a file holds.
type scanned struct {
	have      sums         // meaningless after a read error
	bad       map[int]bool // the recorded chunks that it lacks
	readError bool
	wrongData bool           // a chunk that could be read is bad
	weak      map[int][]byte // the contents of the chunks that are bad only because they are weak
}

// scan reads all of f, and compares it with its sums if it has any.
func (s *Store) scan(ctx context.Context, f *summedFile) (scanned, error) {
	found, want := scanned{bad: make(map[int]bool), weak: make(map[int][]byte)}, cmp.Or(f.want, new(sums))
	size := max(want.size, f.info.Size())
	buf := s.buffers.get(size)
	for i := 0; int64(i)*chunkSize < size; i++ {
		b, err := s.readChunk(ctx, f.File, *buf, i, f.direct)
		if osfile.IsBadSector(err) {
			found.readError = true
		} else if err != nil {
			return found, err
		}
		deadline.Report(ctx)
		found.have.add(b)
		if i < len(want.crcs) && !want.matches(i, b) {
			found.bad[i], found.wrongData = true, found.wrongData || err == nil
		} else if s.treatsWeak(ctx) && f.want != nil && len(found.weak) < maxWeakHeld && s.weak.Has(f.chunk(i)) {
			found.bad[i], found.readError, found.weak[i] = true, true, bytes.Clone(b)
		}
	}
	s.buffers.put(buf)
	return found, nil
}

// readChunk returns what f has of chunk i. After an error that is not a bad sector, buf may still be in use.
func (s *Store) readChunk(ctx context.Context, f *os.File, buf []byte, i int, direct bool) ([]byte, error) {
	s.noteCaller(ctx)
	off := int64(i) * chunkSize
	begun, err := s.readInTurns(ctx, f, buf, off, direct)
	if err != nil {
		return nil, err
	}
	return onDisk(ctx, s, func() ([]byte, error) {
		n, err := s.readRest(f, buf, off, direct, begun)
		if err == io.EOF {
			err = nil
		}
		return buf[:n], err
	}, nil)
}
