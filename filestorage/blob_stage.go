package filestorage

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/storage"
)

// blobTxn is a transaction of a storage that has a blob directory. It implements storage.UndoTxn
// and storage.BlobTxn.
type blobTxn struct{ *txn }

// stagedBlob is a temporary file that waits for the vote.
type stagedBlob struct {
	synced    <-chan error // the result of a background fsync, if there is one
	bulk      *bulkBlob    // set if a round syncs and renames the file
	temp      string       // path of the file
	installed bool         // whether the file has its final name, or a round will rename it
}

// StoreBlob implements storage.BlobTxn. It streams the blob to disk. If the blob cannot be read or
// does not fit, nothing is staged.
func (t blobTxn) StoreBlob(ctx context.Context, oid storage.OID, serial storage.TID, data []byte, blob io.Reader) error {
	if len(data) == 0 {
		return &storage.InvalidError{Op: "store blob", Reason: "record data is empty"}
	}
	if err := storage.CheckStoredOID(oid, serial); err != nil {
		return err
	}
	return t.stageBlob(ctx, "store blob", change{kind: kindStore, oid: oid, tid: serial}, data, blob)
}

// restoreBlob stages a restored record with a blob.
func (t *txn) restoreBlob(ctx context.Context, c change, record *storage.Record) error {
	if record.Data == nil {
		return &storage.InvalidError{Op: "restore", Reason: "a record without data cannot have a blob"}
	}
	blob, err := record.OpenBlob(ctx)
	if err != nil {
		return fmt.Errorf("open the blob of object %v: %w", c.oid, err)
	}
	contents, release := t.preferSaved(ctx, c.oid, record.TID, blob)
	defer release()
	err = t.stageBlob(ctx, "restore", c, record.Data, contents)
	return errors.Join(err, blob.Close())
}

func (t *txn) stageBlob(ctx context.Context, op string, c change, data []byte, blob io.Reader) error {
	if t.state != stateOpen {
		return &storage.TxnStateError{Op: op, State: t.state.String()}
	}
	var err error
	if path, linked := t.linkPrestaged(blob); linked {
		c.blob = &stagedBlob{temp: path}
	} else if c.blob, err = t.copyToTemp(ctx, op, c.oid, blob); err != nil {
		return err
	}
	if err := t.stage(ctx, op, c, data); err != nil {
		t.releaseBulk(c.blob)
		return errors.Join(err, ignoreMissing(os.Remove(c.blob.temp)))
	}
	t.blobs = append(t.blobs, c.blob)
	return nil
}

// copyToTemp makes a temporary copy of a blob. It is durable on return, unless the transaction is
// deferred.
func (t *txn) copyToTemp(ctx context.Context, op string, oid storage.OID, blob io.Reader) (*stagedBlob, error) {
	bulkDir := t.beginBulk()
	f, err := t.createBlob(ctx, oid)
	if err != nil {
		t.endBulk(bulkDir, oid, nil)
		return nil, err
	}
	link, err := t.fillBlob(ctx, oid, f, blob)
	if link != nil {
		f = link
	}
	staged := &stagedBlob{temp: f.Name(), bulk: t.endBulk(bulkDir, oid, f)}
	complete := func(err error) error {
		if err == nil && link == nil {
			err = t.protectBlob(oid, f)
		}
		if err == nil && staged.bulk == nil {
			err = t.syncContents(oid, f)
		}
		if closed := f.Close(); err == nil && closed != nil {
			err = t.s.ioError(op, closed)
		}
		return err
	}
	if err == nil && t.meta.Deferred && staged.bulk == nil && t.s.enter() == nil {
		defer t.s.calls.Done()
		synced := make(chan error, 1)
		staged.synced = synced
		t.s.blobs.syncSlots <- struct{}{}
		t.s.calls.Go(func() {
			synced <- complete(nil)
			<-t.s.blobs.syncSlots
		})
	} else if err = complete(err); err != nil {
		t.releaseBulk(staged)
		return nil, errors.Join(err, ignoreMissing(os.Remove(f.Name())))
	}
	return staged, nil
}

// createBlob creates a temporary file for a blob of oid, and the object's directory.
func (t *txn) createBlob(ctx context.Context, oid storage.OID) (*os.File, error) {
	if err := t.s.enterContext(ctx); err != nil {
		return nil, err
	}
	defer t.s.calls.Done()
	f, err := t.s.blobs.createTemp(oid, t.meta.Deferred)
	if err != nil {
		return nil, t.s.ioError("stage blob", err)
	}
	return f, nil
}

// maxEmptyReads bounds the consecutive reads that may return neither data nor an error.
const maxEmptyReads = 100

// copyBlob copies blob to f. Storage.Close does not wait for the reader, which belongs to the
// caller and may block.
func (t *txn) copyBlob(ctx context.Context, oid storage.OID, f *os.File, blob io.Reader) error {
	buf, ok := t.s.blobs.buffers.Get().(*[windowSize]byte)
	if !ok {
		buf = new([windowSize]byte)
	}
	defer t.s.blobs.buffers.Put(buf)
	for empty := 0; ; {
		if err := ctx.Err(); err != nil {
			return err
		}
		n, readErr := blob.Read(buf[:])
		if err := t.writeBlob(f, buf[:n]); err != nil {
			return err
		}
		if empty++; n > 0 {
			empty = 0
		} else if empty == maxEmptyReads && readErr == nil {
			readErr = io.ErrNoProgress
		}
		switch {
		case readErr == io.EOF: // a wrapped one is a lost connection
			return nil
		case readErr != nil:
			return fmt.Errorf("read the blob of object %v: %w", oid, readErr)
		}
	}
}

func (t *txn) writeBlob(f *os.File, b []byte) error {
	if err := t.s.enter(); err != nil {
		return err
	}
	defer t.s.calls.Done()
	if _, err := f.Write(b); err != nil {
		return t.s.ioError("stage blob", err)
	}
	return nil
}

// syncBlob gives f its permissions and fsyncs it.
func (t *txn) syncBlob(oid storage.OID, f *os.File) error {
	if err := t.protectBlob(oid, f); err != nil {
		return err
	}
	return t.syncContents(oid, f)
}

// syncContents fsyncs f, and changes nothing.
func (t *txn) syncContents(oid storage.OID, f *os.File) error {
	if err := t.s.enter(); err != nil {
		return err
	}
	defer t.s.calls.Done()
	if !t.s.blobs.sync {
		return nil
	}
	if err := t.s.blobs.syncFile(f); err != nil {
		return t.s.ioError(fmt.Sprintf("stage the blob of object %v", oid), err)
	}
	return nil
}

// protectBlob gives f the owner of the blob directory and the permissions that Python uses for
// blobs: the read permissions of its directory, and no write permission.
func (t *txn) protectBlob(oid storage.OID, f *os.File) error {
	if err := t.s.enter(); err != nil {
		return err
	}
	defer t.s.calls.Done()
	const write, read = 0o222, 0o444
	dir, err := os.Stat(filepath.Join(t.s.blobs.path, t.s.blobs.oidDir(oid)))
	if isMissing(err) { // a pack has removed the empty directory
		dir, err = os.Stat(t.s.blobs.path)
	}
	if err == nil {
		var info fs.FileInfo
		if info, err = f.Stat(); err == nil {
			err = f.Chmod(info.Mode().Perm()&^write | dir.Mode().Perm()&read)
		}
	}
	if err == nil {
		err = t.s.blobs.chown(f.Name())
	}
	if err != nil {
		return t.s.ioError(fmt.Sprintf("stage the blob of object %v", oid), err)
	}
	return nil
}

// dropBlobs removes the staged blobs that were not installed.
func (t *txn) dropBlobs() {
	for _, b := range t.blobs {
		if b.installed {
			continue
		}
		t.s.removeTempBlob(b.temp)
		t.releaseBulk(b)
	}
	t.blobs = nil
}

// BlobMover stores a blob by moving an existing file. The transactions of a [Storage] that has
// a blob directory implement it.
type BlobMover interface {
	storage.BlobTxn
	// MoveBlob is like StoreBlob, but takes the blob from the file at path. The file is moved
	// instead of copied if it is on the same file system as the blob directory. It corresponds to
	// ZODB's storeBlob.
	//
	// After a successful call the transaction owns the file: the file must not be written again,
	// and it is removed if the transaction aborts. After an error the file is still at path.
	// MoveBlob returns a [*storage.InvalidError] if path is not a regular file.
	MoveBlob(ctx context.Context, oid storage.OID, serial storage.TID, data []byte, path string) error
}

var _ BlobMover = blobTxn{}

// MoveBlob implements BlobMover.
func (t blobTxn) MoveBlob(ctx context.Context, oid storage.OID, serial storage.TID, data []byte, path string) error {
	if t.state != stateOpen {
		return &storage.TxnStateError{Op: "move blob", State: t.state.String()}
	}
	if len(data) == 0 {
		return &storage.InvalidError{Op: "move blob", Reason: "record data is empty"}
	}
	if err := storage.CheckStoredOID(oid, serial); err != nil {
		return err
	}
	info, err := os.Lstat(path)
	if err != nil {
		return err
	}
	if !info.Mode().IsRegular() {
		return &storage.InvalidError{Op: "move blob", Reason: path + " is not a regular file"}
	}
	f, err := t.createBlob(ctx, oid) // reserves a name
	if err != nil {
		return err
	}
	temp := f.Name()
	err = f.Close()
	if err == nil {
		err = os.Rename(path, temp)
	}
	if err != nil { // probably on another file system
		return errors.Join(ignoreMissing(os.Remove(temp)), t.copyAndRemove(ctx, oid, serial, data, path))
	}
	c := change{kind: kindStore, oid: oid, tid: serial, blob: &stagedBlob{temp: temp}}
	if err = t.syncMoved(oid, temp); err == nil {
		err = t.stage(ctx, "move blob", c, data)
	}
	if err != nil {
		return errors.Join(err, os.Rename(temp, path), os.Chmod(path, info.Mode().Perm()))
	}
	t.blobs = append(t.blobs, c.blob)
	return nil
}

func (t blobTxn) syncMoved(oid storage.OID, temp string) error {
	f, err := os.Open(temp)
	if err != nil {
		return err
	}
	return errors.Join(t.syncBlob(oid, f), f.Close())
}

func (t blobTxn) copyAndRemove(ctx context.Context, oid storage.OID, serial storage.TID, data []byte, path string) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	err = t.StoreBlob(ctx, oid, serial, data, f)
	if err = errors.Join(err, f.Close()); err != nil {
		return err
	}
	if err := os.Remove(path); err != nil {
		t.s.log.Warn("failed to remove the source file of a copied blob", "backend", t.s.path, "oid", oid, "err", err)
	}
	return nil
}

var _ storage.BlobTaker = (*Storage)(nil)

// prestagedBlob is a durable temporary file that belongs to no transaction. A transaction that
// stores it creates its own hard link instead of a copy.
type prestagedBlob struct {
	s    *Storage
	path string
}

// TakeBlobs stages blobs ahead of the transaction that stores them. It implements
// [storage.BlobTaker].
func (s *Storage) TakeBlobs(ctx context.Context, blobs []storage.NewBlob) ([]storage.TakenBlob, error) {
	txn, err := s.Begin(ctx, storage.Meta{}) // takes no lock
	if err != nil {
		return nil, err
	}
	t, ok := txn.(blobTxn)
	if !ok {
		return nil, &storage.UnsupportedError{Storage: s.path, Capability: "BlobTaker"}
	}
	all := make([]storage.TakenBlob, len(blobs))
	for i, b := range blobs {
		path, err := t.linkFile(b)
		if err != nil { // for example, on another file system
			var staged *stagedBlob
			if staged, err = t.copyToTemp(ctx, "take blob", b.OID, b.Reader()); err == nil {
				path = staged.temp
			}
		}
		if err != nil {
			for _, taken := range all[:i] {
				taken.Release()
			}
			return nil, err
		}
		all[i] = &prestagedBlob{s, path}
	}
	return all, nil
}

// linkFile hard-links the file of b into the staging directory and fsyncs it.
func (t *txn) linkFile(b storage.NewBlob) (string, error) {
	if b.Path == "" {
		return "", fs.ErrNotExist
	}
	dir, err := t.s.blobs.stagingDir(b.OID, t.meta.Deferred)
	if err != nil {
		return "", err
	}
	path, err := t.link(b.Path, dir)
	if err != nil {
		return "", err
	}
	f, err := os.Open(path)
	if err == nil {
		err = errors.Join(t.syncBlob(b.OID, f), f.Close())
	}
	if err != nil {
		return "", errors.Join(err, os.Remove(path))
	}
	return path, nil
}

// link hard-links a file to a temporary name in dir.
func (t *txn) link(from, dir string) (string, error) {
	if err := t.s.enter(); err != nil {
		return "", err
	}
	defer t.s.calls.Done()
	path := filepath.Join(dir, t.s.blobs.tempPrefix()+rand.Text()+blobTempSuffix)
	if err := os.Link(from, path); err != nil {
		return "", err
	}
	info, err := os.Lstat(path)
	if err == nil && !info.Mode().IsRegular() { // clients may share the directory
		err = fmt.Errorf("%q is not a regular file", from)
	}
	if err != nil {
		return "", errors.Join(err, os.Remove(path))
	}
	return path, nil
}

// Open implements storage.TakenBlob.
func (b *prestagedBlob) Open(context.Context) (io.ReadCloser, error) {
	f, err := os.Open(b.path)
	if err != nil {
		return nil, b.s.ioError("open staged blob", err)
	}
	return &prestagedReader{f, b}, nil
}

// Release implements storage.TakenBlob.
func (b *prestagedBlob) Release() {
	if b.s.enter() != nil {
		return // Close has removed it
	}
	defer b.s.calls.Done()
	b.s.removeTempBlob(b.path)
}

// prestagedReader reads a prestagedBlob, and lets a transaction recognize it.
type prestagedReader struct {
	*os.File
	blob *prestagedBlob
}

// linkPrestaged hard-links a blob that this storage has prestaged to a temporary name for the
// transaction. It returns false for other blobs and if linking fails; the caller then copies the
// blob.
func (t *txn) linkPrestaged(blob io.Reader) (path string, linked bool) {
	r, ok := blob.(*prestagedReader)
	if !ok || r.blob.s != t.s {
		return "", false
	}
	path, err := t.link(r.blob.path, filepath.Dir(r.blob.path))
	return path, err == nil
}

// A blob is staged in tmp and renamed into place. Where a symbolic link leads a part of the tree to
// another file system, it is staged in its object's directory instead, so that the vote still only
// renames it. The names of temporary files contain the session, which lets a pack remove those that
// a crash left there.

// tempPrefix returns the name prefix of this session's temporary files.
func (d *blobDir) tempPrefix() string { return blobTempPrefix + d.session }

func isTemp(name string) bool {
	return strings.HasPrefix(name, blobTempPrefix) && strings.HasSuffix(name, blobTempSuffix)
}

// stagingDir creates the directory of oid and returns where its next blob is staged. It recreates
// tmp, which cleanup jobs remove, unless the blob directory itself is gone.
func (d *blobDir) stagingDir(oid storage.OID, deferred bool) (string, error) {
	temp, err := os.Stat(d.temp())
	if isMissing(err) {
		if !d.isPresent() {
			return "", fmt.Errorf("the blob directory is missing or its disk is not mounted: %w", err)
		}
		if err = d.makeDir(d.temp(), 0o777); err == nil {
			temp, err = os.Stat(d.temp())
		}
	}
	if err != nil {
		return "", err
	}
	dir, err := d.makeOIDDir(oid, deferred)
	if err != nil {
		return "", err
	}
	if info, err := os.Stat(dir); err == nil && !osfile.SameDevice(temp, info) {
		return dir, nil
	}
	return d.temp(), nil
}

// createTemp creates the file in which a blob of oid is staged.
func (d *blobDir) createTemp(oid storage.OID, deferred bool) (f *os.File, err error) {
	for range placeAttempts {
		var dir string
		if dir, err = d.stagingDir(oid, deferred); err != nil {
			return nil, err
		}
		// A pack may have removed the empty directory meanwhile.
		if f, err = os.CreateTemp(dir, d.tempPrefix()+"*"+blobTempSuffix); !isMissing(err) {
			break
		}
	}
	return f, err
}

// move renames a staged blob, or copies it where a mount boundary prevents that. Bind mounts of one
// device are such a boundary, which stagingDir cannot see. The new name is not durable yet.
func (d *blobDir) move(from, to string) error {
	err := os.Rename(from, to)
	if !errors.Is(err, syscall.EXDEV) {
		return err
	}
	if err := d.copyFile(from, to); err != nil {
		return err
	}
	_ = os.Remove(from) // the next open or pack removes it otherwise
	return nil
}

// removeTempBlob removes a staged blob. A failure is only logged, because the next open retries.
func (s *Storage) removeTempBlob(path string) {
	if err := ignoreMissing(os.Remove(path)); err != nil {
		s.log.Warn("failed to remove temporary blob file", "backend", s.path, "err", err)
	}
}

// removeTemps removes this package's files from tmp. The caller holds the lock of the data file, so
// they are not in use. Python's files stay, because a client that shares the directory may be using
// them.
func (d *blobDir) removeTemps() error {
	entries, err := os.ReadDir(d.temp())
	errs := []error{ignoreMissing(err)}
	for _, e := range entries {
		if isTemp(e.Name()) {
			errs = append(errs, ignoreMissing(os.Remove(filepath.Join(d.temp(), e.Name()))))
		}
	}
	return errors.Join(errs...)
}

// removeIfStale removes the entry of an object's directory if it is a temporary file of an earlier
// session.
func (d *blobDir) removeIfStale(dir string, e fs.DirEntry) {
	if d.session != "" && isTemp(e.Name()) && !strings.HasPrefix(e.Name(), d.tempPrefix()) {
		_ = os.Remove(filepath.Join(dir, e.Name())) // it only wastes space
	}
}
