package blobstore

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

	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/storage"
)

// Staged is a temporary file that waits for the vote.
type Staged struct {
	synced    <-chan error   // the result of a background fsync, if there is one
	taken     *prestagedBlob // set if the file belongs to that, and not to the transaction
	bulk      *bulkBlob      // set if a round syncs and renames the file
	temp      string         // path of the file
	sums      *sums
	installed bool // whether the file has its final name, or a round will rename it
}

// Weight returns about the number of bytes that the disk writes for the blob.
func (b *Staged) Weight() int64 { return b.sums.size + blobOverhead }

// Upload describes a blob that is to be staged.
type Upload struct {
	Op  string // names the operation in errors
	OID storage.OID
	// Restored is the tid of a restored revision, whose file a truncation or pack may have set aside, or else 0.
	Restored storage.TID
	// Deferred means that the blob need not be durable before the SyncDeferred that follows its Finish.
	Deferred bool

	sums *sums // of the contents, if they are known already
}

// Stage streams blob to a temporary file, and passes that to accept, which adds it to a transaction. After
// an error, also of accept, nothing is staged.
func (s *Store) Stage(ctx context.Context, u Upload, blob io.Reader, accept func(*Staged) error) (err error) {
	if u.Restored != 0 {
		var release func()
		blob, release = s.preferSaved(ctx, u.OID, u.Restored, blob)
		defer release()
	}
	if !u.Deferred { // a resync is no client
		s.turns.NoteClient()
	}
	staged := s.usePrestaged(blob)
	if staged == nil {
		if staged, err = s.copyToTemp(ctx, u, blob); err != nil {
			return err
		}
	}
	deadline.Report(ctx)
	if err := accept(staged); err != nil {
		s.drop(staged)
		return err
	}
	return nil
}

// copyToTemp makes a temporary copy of a blob. It is durable on return, unless the transaction is
// deferred.
func (s *Store) copyToTemp(ctx context.Context, u Upload, blob io.Reader) (*Staged, error) {
	oid, bulkDir := u.OID, s.beginBulk(u.Deferred)
	f, err := s.createBlob(ctx, oid, u.Deferred)
	if err != nil {
		s.endBulk(bulkDir, nil)
		return nil, err
	}
	link, sum, err := s.fillBlob(ctx, u, f, blob)
	if link != nil {
		f = link
	}
	staged := &Staged{temp: f.Name(), sums: sum, bulk: s.endBulk(bulkDir, f)}
	complete := func(err error) error {
		if err == nil && link == nil {
			err = s.protectBlob(oid, f)
		}
		if err == nil && staged.bulk == nil {
			err = s.syncContents(oid, f)
		}
		if closed := f.Close(); err == nil && closed != nil {
			err = s.opts.IOError(u.Op, closed)
		}
		return err
	}
	if err == nil && u.Deferred && staged.bulk == nil && s.enter() == nil {
		defer s.calls.Done()
		synced := make(chan error, 1)
		staged.synced = synced
		s.dir.syncSlots <- struct{}{}
		s.calls.Go(func() {
			synced <- complete(nil)
			<-s.dir.syncSlots
		})
	} else if err = complete(err); err != nil {
		s.releaseBulk(staged)
		return nil, errors.Join(err, ignoreMissing(os.Remove(f.Name())))
	}
	return staged, nil
}

// createBlob creates a temporary file for a blob of oid, and the object's directory.
func (s *Store) createBlob(ctx context.Context, oid storage.OID, deferred bool) (*os.File, error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	if err := s.enter(); err != nil {
		return nil, err
	}
	defer s.calls.Done()
	f, err := s.dir.createTemp(oid, deferred)
	if err != nil {
		return nil, s.opts.IOError("stage blob", err)
	}
	return f, nil
}

// bufferSize is the unit in which small blobs are copied.
const bufferSize = 64 << 10

// maxEmptyReads bounds the consecutive reads that may return neither data nor an error.
const maxEmptyReads = 100

// copyBlob copies blob to f, and adds it to sum unless that is nil. A damaged blob keeps its original sums (rule V16).
// Wait does not wait for the reader, which belongs to the caller and may block.
func (s *Store) copyBlob(ctx context.Context, oid storage.OID, f *os.File, blob io.Reader, sum *sums) error {
	buf := s.buffers.get(bufferSize)
	defer func() { s.buffers.put(buf) }()
	var size int64
	for empty := 0; ; {
		if err := ctx.Err(); err != nil {
			return err
		}
		if size >= chunkSize && len(*buf) < chunkSize { // each read may cost a goroutine, and opening a file
			s.buffers.put(buf)
			buf = s.buffers.get(chunkSize)
		}
		n, readErr := blob.Read(*buf)
		size += int64(n)
		if sum != nil {
			sum.add((*buf)[:n])
		}
		empty++
		if n > 0 {
			if err := s.writeBlob(f, (*buf)[:n]); err != nil {
				return err
			}
			deadline.Report(ctx)
			empty = 0
		} else if empty == maxEmptyReads && readErr == nil {
			readErr = io.ErrNoProgress
		}
		switch damage := heal.DamageOf(readErr); {
		case readErr == io.EOF: // a wrapped one is a lost connection
			return nil
		case damage != nil && sum != nil && (!damage.Postponed || s.hasPeers()):
			return sum.inherit(damage)
		case readErr != nil:
			return fmt.Errorf("read the blob of object %v: %w", oid, readErr)
		}
	}
}

func (s *Store) writeBlob(f *os.File, b []byte) error {
	if err := s.enter(); err != nil {
		return err
	}
	defer s.calls.Done()
	if _, err := f.Write(b); err != nil {
		return s.opts.IOError("stage blob", err)
	}
	return nil
}

// syncBlob gives f its permissions and fsyncs it.
func (s *Store) syncBlob(oid storage.OID, f *os.File) error {
	if err := s.protectBlob(oid, f); err != nil {
		return err
	}
	return s.syncContents(oid, f)
}

// syncContents fsyncs f, and changes nothing.
func (s *Store) syncContents(oid storage.OID, f *os.File) error {
	if err := s.enter(); err != nil {
		return err
	}
	defer s.calls.Done()
	if !s.dir.sync {
		return nil
	}
	if err := s.dir.syncFile(f); err != nil {
		return s.opts.IOError(fmt.Sprintf("stage the blob of object %v", oid), err)
	}
	return nil
}

// protectBlob gives f the owner of the blob directory and the permissions that Python uses for
// blobs: the read permissions of its directory, and no write permission.
func (s *Store) protectBlob(oid storage.OID, f *os.File) error {
	if err := s.enter(); err != nil {
		return err
	}
	defer s.calls.Done()
	const write, read = 0o222, 0o444
	dir, err := os.Stat(filepath.Join(s.dir.path, s.dir.oidDir(oid)))
	if isMissing(err) { // a pack has removed the empty directory
		dir, err = os.Stat(s.dir.path)
	}
	if err == nil {
		var info fs.FileInfo
		if info, err = f.Stat(); err == nil {
			err = f.Chmod(info.Mode().Perm()&^write | dir.Mode().Perm()&read)
		}
	}
	if err == nil {
		err = s.dir.chown(f.Name())
	}
	if err != nil {
		return s.opts.IOError(fmt.Sprintf("stage the blob of object %v", oid), err)
	}
	return nil
}

// Drop removes those of a transaction's blobs that were not installed. s may be nil if there are none.
func (s *Store) Drop(ctx context.Context, blobs []*Staged) {
	for _, b := range blobs {
		if b.installed {
			continue
		}
		s.drop(b)
		deadline.Report(ctx)
	}
}

func (s *Store) drop(b *Staged) {
	if b.taken != nil {
		b.taken.leave()
		return
	}
	s.removeTempBlob(b.temp)
	s.releaseBulk(b)
}

// StageFile is like Stage, but moves the file at path. After an error, the file is still there.
func (s *Store) StageFile(ctx context.Context, u Upload, path string, accept func(*Staged) error) error {
	info, err := os.Lstat(path)
	if err != nil {
		return err
	}
	if !info.Mode().IsRegular() {
		return &storage.InvalidError{Op: "move blob", Reason: path + " is not a regular file"}
	}
	f, err := s.createBlob(ctx, u.OID, u.Deferred) // reserves a name
	if err != nil {
		return err
	}
	temp := f.Name()
	err = f.Close()
	if err == nil {
		err = os.Rename(path, temp)
	}
	if err != nil { // probably on another file system
		return errors.Join(ignoreMissing(os.Remove(temp)), s.copyAndRemove(ctx, u, path, accept))
	}
	sum, err := s.sumAndSync(ctx, u.OID, temp)
	if err == nil {
		deadline.Report(ctx)
		err = accept(&Staged{temp: temp, sums: sum})
	}
	if err != nil {
		return errors.Join(err, os.Rename(temp, path), os.Chmod(path, info.Mode().Perm()))
	}
	return nil
}

func (s *Store) copyAndRemove(ctx context.Context, u Upload, path string, accept func(*Staged) error) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	err = s.Stage(ctx, u, f, accept)
	if err = errors.Join(err, f.Close()); err != nil {
		return err
	}
	if err := os.Remove(path); err != nil {
		s.opts.Log.Warn("failed to remove the source file of a copied blob", "backend", s.opts.DataFile, "oid", u.OID, "err", err)
	}
	return nil
}

// link hard-links a file to a temporary name in dir.
func (s *Store) link(from, dir string) (string, error) {
	if err := s.enter(); err != nil {
		return "", err
	}
	defer s.calls.Done()
	path := s.dir.tempName(dir)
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

// A blob is staged in tmp and renamed into place. Where a symbolic link leads a part of the tree to
// another file system, it is staged in its object's directory instead, so that the vote still only
// renames it. The names of temporary files contain the session, which lets a pack remove those that
// a crash left there.

// tempPrefix returns the name prefix of this session's temporary files.
func (d *directory) tempPrefix() string { return blobTempPrefix + d.session }

// tempName returns a new path for a temporary file in dir.
func (d *directory) tempName(dir string) string {
	return filepath.Join(dir, d.tempPrefix()+rand.Text()+blobTempSuffix)
}

func isTemp(name string) bool {
	return strings.HasPrefix(name, blobTempPrefix) && strings.HasSuffix(name, blobTempSuffix)
}

// makeTemp returns tmp. It recreates it after a cleanup job has removed it, unless the blob directory
// itself is gone.
func (d *directory) makeTemp() (fs.FileInfo, error) {
	temp, err := os.Stat(d.temp())
	if !isMissing(err) {
		return temp, err
	}
	if !d.isPresent() {
		return nil, fmt.Errorf("the blob directory is missing or its disk is not mounted: %w", err)
	}
	if err := d.makeDir(d.temp(), 0o777); err != nil {
		return nil, err
	}
	return os.Stat(d.temp())
}

// stagingDir creates tmp and the directory of oid, and returns where the object's next blob is staged.
func (d *directory) stagingDir(oid storage.OID, deferred bool) (string, error) {
	temp, err := d.makeTemp()
	if err != nil {
		return "", err
	}
	dir := filepath.Join(d.path, d.oidDir(oid))
	var info fs.FileInfo
	if !deferred { // Take has usually created it, and another upload may hold mkdirLock during an fsync
		info, _ = os.Stat(dir)
	}
	if info == nil || !d.isDurable(oid) {
		if err := d.makeOIDDir(oid, deferred); err != nil {
			return "", err
		}
		info, _ = os.Stat(dir) // a pack may have removed it
	}
	if info != nil && !osfile.SameDevice(temp, info) {
		return dir, nil
	}
	return d.temp(), nil
}

// createTemp creates the file in which a blob of oid is staged.
func (d *directory) createTemp(oid storage.OID, deferred bool) (f *os.File, err error) {
	for range placeAttempts {
		var dir string
		if dir, err = d.stagingDir(oid, deferred); err != nil {
			return nil, err
		}
		// A pack may have removed the empty directory meanwhile.
		if f, err = osfile.OpenRegular(d.tempName(dir), os.O_RDWR|os.O_CREATE|os.O_EXCL, 0o600); !isMissing(err) {
			break
		}
	}
	return f, err
}

// move renames a staged blob, or copies it where a mount boundary prevents that. Bind mounts of one
// device are such a boundary, which stagingDir cannot see. The new name is not durable yet.
func (d *directory) move(from, to string) error {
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
func (s *Store) removeTempBlob(path string) {
	if err := ignoreMissing(os.Remove(path)); err != nil {
		s.opts.Log.Warn("failed to remove temporary blob file", "backend", s.opts.DataFile, "err", err)
	}
}

// removeTemps removes this package's files from tmp. The caller holds the lock of the data file, so
// they are not in use. Python's files stay, because a client that shares the directory may be using
// them.
func (d *directory) removeTemps() error {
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
func (d *directory) removeIfStale(dir string, e fs.DirEntry) {
	if d.session != "" && isTemp(e.Name()) && !strings.HasPrefix(e.Name(), d.tempPrefix()) {
		_ = os.Remove(filepath.Join(dir, e.Name())) // it only wastes space
	}
}
