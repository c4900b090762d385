package blobstore

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"

	"github.com/zeoraid/raidstorage/internal/base/readers"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/storage"
)

// prestagedBlob is a durable temporary file that belongs to no transaction. The vote of a transaction that stores it
// links it to its final name, so that the file also serves a repeated vote.
type prestagedBlob struct {
	s        *Store
	path     string
	sums     *sums
	released atomic.Bool
	// users counts the caller of Take until Release, and the transactions that have yet to install the file. The last
	// one removes it.
	users atomic.Int32
}

// Take durably stages blobs that belong to no transaction yet, several at a time. Stage recognizes their readers.
func (s *Store) Take(ctx context.Context, blobs []storage.NewBlob) ([]storage.TakenBlob, error) {
	for some := range slices.Chunk(blobs, dirsPerSync) {
		if err := s.makeDirsFor(ctx, some); err != nil {
			return nil, err
		}
	}
	all := make([]storage.TakenBlob, len(blobs))
	failures := s.takers.run(ctx, len(blobs), func(i int) error {
		staged, err := s.takeOne(ctx, blobs[i])
		if err != nil {
			return err
		}
		taken := &prestagedBlob{s: s, path: staged.temp, sums: staged.sums}
		taken.users.Store(1)
		all[i] = taken
		return nil
	})
	if len(failures) == 0 {
		return all, nil
	}
	for _, taken := range all {
		if taken != nil {
			taken.Release()
		}
	}
	return nil, failures[0]
}

// dirsPerSync bounds the directories that Take creates while other uploads wait for directory.mkdirLock.
const dirsPerSync = 256

// makeDirsFor durably creates the directories of the blobs' objects.
func (s *Store) makeDirsFor(ctx context.Context, blobs []storage.NewBlob) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	if err := s.enter(); err != nil {
		return err
	}
	defer s.calls.Done()
	oids := make([]storage.OID, len(blobs))
	for i, b := range blobs {
		oids[i] = b.OID
	}
	_, err := s.dir.makeTemp() // nothing may be created beneath a mount point
	if err == nil {
		err = s.dir.makeOIDDirs(ctx, false, oids...)
	}
	if err != nil {
		return s.opts.IOError("stage blob", err)
	}
	return nil
}

// takeOne links the file of b, or else copies its contents.
func (s *Store) takeOne(ctx context.Context, b storage.NewBlob) (*Staged, error) {
	u := Upload{Op: "take blob", OID: b.OID}
	if known := readers.SumsOf(b.Bytes); known != nil {
		u.sums = &sums{size: known.Size, crcs: known.CRCs}
	}
	if staged, err := s.linkFile(ctx, u, b.Path); err == nil {
		return staged, nil
	}
	return s.copyToTemp(ctx, u, b.Reader()) // for example, on another file system
}

// linkFile hard-links the file at from into the staging directory and fsyncs it.
func (s *Store) linkFile(ctx context.Context, u Upload, from string) (*Staged, error) {
	if from == "" {
		return nil, fs.ErrNotExist
	}
	dir, err := s.dir.stagingDir(u.OID, false)
	if err != nil {
		return nil, err
	}
	path, err := s.link(from, dir)
	if err != nil {
		return nil, err
	}
	staged := &Staged{temp: path, sums: u.sums}
	if u.sums != nil {
		err = s.syncSummed(u, path)
	} else {
		staged.sums, err = s.sumAndSync(ctx, u.OID, path)
	}
	if err != nil {
		return nil, errors.Join(err, os.Remove(path))
	}
	return staged, nil
}

// syncSummed is syncBlob for the file at path, which must have the size of u.sums.
func (s *Store) syncSummed(u Upload, path string) error {
	f, err := osfile.OpenRegular(path, os.O_RDONLY, 0)
	if err != nil {
		return err
	}
	info, err := f.Stat()
	if err == nil && info.Size() != u.sums.size {
		err = fmt.Errorf("%s has %d bytes instead of %d", path, info.Size(), u.sums.size)
	}
	if err == nil {
		err = s.syncBlob(u.OID, f)
	}
	return errors.Join(err, f.Close())
}

// Open implements storage.TakenBlob. It fails if the file is gone, so that the caller can send the blob again.
func (b *prestagedBlob) Open(context.Context) (io.ReadCloser, error) {
	info, err := os.Lstat(b.path)
	if err == nil && !info.Mode().IsRegular() { // clients may share the directory
		err = fmt.Errorf("%q is not a regular file", b.path)
	}
	if err != nil {
		return nil, b.s.opts.IOError("open staged blob", err)
	}
	return &prestagedReader{blob: b}, nil
}

// Release implements storage.TakenBlob.
func (b *prestagedBlob) Release() {
	if !b.released.Swap(true) {
		b.leave()
	}
}

// join adds a user, and reports false if the file has lost its last one.
func (b *prestagedBlob) join() bool {
	for {
		users := b.users.Load()
		if users == 0 {
			return false
		}
		if b.users.CompareAndSwap(users, users+1) {
			return true
		}
	}
}

// leave removes a user.
func (b *prestagedBlob) leave() {
	if b.users.Add(-1) > 0 || b.s.enter() != nil { // Close removes the file
		return
	}
	defer b.s.calls.Done()
	b.s.removeTempBlob(b.path)
}

// linkAs gives the blob of oid the further name final, which is not durable yet.
func (b *prestagedBlob) linkAs(ctx context.Context, oid storage.OID, final string) error {
	err := os.Link(b.path, final)
	if err == nil || isMissing(err) {
		return err
	}
	// An orphan has the name, a mount boundary is in between, or the file system has no hard links.
	temp, err := b.duplicate(ctx, oid)
	if err != nil {
		return err
	}
	defer b.s.removeTempBlob(temp) // if it is still there
	return b.s.dir.move(temp, final)
}

// duplicate returns another temporary file with the durable contents of the blob.
func (b *prestagedBlob) duplicate(ctx context.Context, oid storage.OID) (path string, _ error) {
	if path, err := b.s.link(b.path, filepath.Dir(b.path)); err == nil {
		return path, nil
	}
	r := &prestagedReader{blob: b}
	defer r.Close() // only read
	staged, err := b.s.copyToTemp(ctx, Upload{Op: "vote", OID: oid, sums: b.sums}, r)
	if err != nil {
		return "", err
	}
	return staged.temp, nil
}

// prestagedReader reads a prestagedBlob, and lets a transaction recognize it. Only a read opens the file.
type prestagedReader struct {
	blob *prestagedBlob
	file *os.File
	err  error // of the open, or fs.ErrClosed
}

// Read implements io.Reader.
func (r *prestagedReader) Read(p []byte) (int, error) {
	if r.file == nil && r.err == nil {
		r.file, r.err = osfile.OpenRegular(r.blob.path, os.O_RDONLY, 0)
	}
	if r.err != nil {
		return 0, r.err
	}
	return r.file.Read(p)
}

// Close implements io.Closer.
func (r *prestagedReader) Close() error {
	r.err = fs.ErrClosed
	if r.file == nil {
		return nil
	}
	return r.file.Close()
}

// usePrestaged stages a blob that this storage has prestaged, without I/O. It returns nil for other blobs.
func (s *Store) usePrestaged(blob io.Reader) *Staged {
	r, ok := blob.(*prestagedReader)
	if !ok || r.blob.s != s || !r.blob.join() {
		return nil
	}
	return &Staged{taken: r.blob, temp: r.blob.path, sums: r.blob.sums}
}
