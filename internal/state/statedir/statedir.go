// Package statedir reads and writes the files in the state directory of a mirror, which package statekinds lists.
//
// Each file has the format of package statefile, and is replaced atomically and durably. A lock file excludes other
// processes. A caller can give up on a disk that hangs, but no later write overtakes its own (rule M4).
package statedir

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage/internal/call/limits"
	"github.com/zeoraid/raidstorage/internal/disk/diskguard"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/disk/portablefs"
	"github.com/zeoraid/raidstorage/internal/format/statefile"
	"github.com/zeoraid/raidstorage/internal/state/statekinds"
	"github.com/zeoraid/raidstorage/storage"
)

// HasRecord reports whether dir has, or may have, a membership record.
func HasRecord(dir string) bool { return osfile.MayExist(filepath.Join(dir, statekinds.RecordFile)) }

// Dir is a locked state directory. It is safe for concurrent use.
type Dir struct {
	path       string
	lock       *os.File   // guarded by slot; nil while the directory is lost
	slot       *fileMutex // held during file operations
	checkpoint *fileMutex // a separate one for that file, so that it never delays a commit
	once       sync.Once
	disk       *diskguard.Guard // for Check
	known      *sync.Map        // of knownFile, by name
	memory     *memory          // nil unless the Dir is from OpenRecreating
}

// Open locks dir, and creates it if it is missing. It returns a [*storage.InvalidError] if another process has it open.
func Open(dir string) (*Dir, error) {
	if dir == "" {
		return nil, &storage.InvalidError{Op: "open state directory", Reason: "the path is empty"}
	}
	if err := MakeDir(dir, 0o700); err != nil {
		return nil, fmt.Errorf("state directory: %w", err)
	}
	lock, err := lockDir(dir, 0o600)
	if err != nil {
		return nil, err
	}
	return &Dir{
		path:       dir,
		lock:       lock,
		slot:       newFileMutex(),
		checkpoint: newFileMutex(),
		disk:       diskguard.New(dir),
		known:      new(sync.Map),
	}, nil
}

func (d *Dir) file(name string) string { return filepath.Join(d.path, name) }

// lockDir takes the lock of dir. mode is that of a new lock file.
func lockDir(dir string, mode fs.FileMode) (*os.File, error) {
	lock, err := os.OpenFile(filepath.Join(dir, statekinds.LockFile), os.O_CREATE|os.O_RDWR, mode)
	if err != nil {
		return nil, fmt.Errorf("state directory: %w", err)
	}
	if err := portablefs.TryLock(lock); err != nil {
		holder := holderOf(lock)
		lock.Close()
		if errors.Is(err, portablefs.ErrLocked) {
			return nil, &storage.InvalidError{Op: "open state directory " + dir, Reason: "already in use by another mirror" + holder}
		}
		return nil, fmt.Errorf("lock state directory %s: %w", dir, err)
	}
	// Record the pid for the error of a competing process. A full disk must not prevent a start.
	if err := lock.Truncate(0); err == nil {
		_, _ = lock.WriteAt([]byte(lockText()), 0)
	}
	return lock, nil
}

// unlock releases lock explicitly, because a child process that is just starting may still share the descriptor.
func unlock(lock *os.File) error {
	if lock == nil {
		return nil
	}
	return errors.Join(portablefs.Unlock(lock), lock.Close())
}

func lockText() string { return strconv.Itoa(os.Getpid()) + "\n" }

// holderOf describes the process that has locked a state directory. It returns "" if the lock file
// does not name one, as with early versions.
func holderOf(lock *os.File) string {
	text, _ := io.ReadAll(io.LimitReader(lock, 20))
	pid, err := strconv.Atoi(strings.TrimSpace(string(text)))
	if err != nil {
		return ""
	}
	return fmt.Sprintf(": held by process %d; stop that server or give this one its own directories; to identify the process, run: ps -fp %[1]d", pid)
}

// MakeDir durably creates dir and its missing parents. If a crash lost the state directory, the
// next start would be a first start.
func MakeDir(dir string, mode fs.FileMode) error {
	if _, err := os.Stat(dir); err == nil {
		return nil
	}
	parent := filepath.Dir(filepath.Clean(dir))
	if parent != dir {
		if err := MakeDir(parent, mode); err != nil {
			return err
		}
	}
	switch err := os.Mkdir(dir, mode); {
	case errors.Is(err, fs.ErrExist):
		return nil
	case err != nil:
		return err
	}
	if err := portablefs.SyncDir(parent); err != nil && !errors.Is(err, fs.ErrPermission) { // a directory may be writable but not readable
		return err
	}
	return nil
}

// Close releases the lock on the directory. The Dir must not be used afterwards. If the disk
// hangs, Close returns an error after a few seconds, and the directory stays locked until the last
// write has ended.
func (d *Dir) Close() (err error) {
	d.once.Do(func() {
		err = diskguard.New(d.path).Do(context.Background(), limits.Silence, func() error {
			d.slot.held <- struct{}{} // waits for a running write
			d.checkpoint.held <- struct{}{}
			return unlock(d.lock)
		})
	})
	return err
}

// Load returns the contents of the named file, or the zero value if it is missing.
func Load[T any](ctx context.Context, d *Dir, name string) (T, error) {
	return withFile(ctx, d, name, func() (value T, err error) {
		err = d.read(name, &value)
		return value, err
	})
}

// Store replaces the named file. The write may outlive the call, so the caller must not modify value afterwards.
func (d *Dir) Store(ctx context.Context, name string, value any) error {
	return d.locked(ctx, name, func() error { return d.write(name, value) })
}

// Update atomically replaces the named file with the result of next, unless that fails. It returns the previous contents.
func Update[T any](ctx context.Context, d *Dir, name string, next func(have T) (T, error)) (T, error) {
	return withFile(ctx, d, name, func() (have T, _ error) {
		if err := d.read(name, &have); err != nil {
			return have, err
		}
		value, err := next(have)
		if err != nil {
			return have, err
		}
		return have, d.write(name, value)
	})
}

// fileMutex is held during a file operation.
type fileMutex struct {
	held  chan struct{}             // capacity 1
	since atomic.Pointer[time.Time] // when the current operation began, or nil
}

func newFileMutex() *fileMutex { return &fileMutex{held: make(chan struct{}, 1)} }

// stuck reports whether the current operation has already taken longer than ctx allows. Commits would
// otherwise wait for a hung disk one after another, each for the whole timeout.
func (l *fileMutex) stuck(ctx context.Context) bool {
	since := l.since.Load()
	if since == nil {
		return false
	}
	deadline, ok := ctx.Deadline()
	return ok && time.Since(*since) > time.Until(deadline)
}

// withFile runs do with the mutex of the named file held, unless the directory is lost.
func withFile[T any](ctx context.Context, d *Dir, name string, do func() (T, error)) (T, error) {
	var none T
	if name != statekinds.CheckpointFile {
		return withLock(ctx, d, d.slot, func() (T, error) {
			if err := d.maintain(); err != nil {
				return none, err
			}
			return do()
		})
	}
	if d.memory != nil {
		if _, err := withLock(ctx, d, d.slot, func() (T, error) { return none, d.maintain() }); err != nil {
			return none, err
		}
	}
	return withLock(ctx, d, d.checkpoint, do)
}

// withLock runs do with slot held. If ctx is done first, do continues in the background
// and keeps the mutex, so that no later write can overtake it (rule M4).
func withLock[T any](ctx context.Context, d *Dir, slot *fileMutex, do func() (T, error)) (none T, _ error) {
	if err := ctx.Err(); err != nil {
		return none, err
	}
	if slot.stuck(ctx) {
		return none, d.explain(context.DeadlineExceeded)
	}
	select {
	case slot.held <- struct{}{}:
	case <-ctx.Done():
		return none, d.explain(ctx.Err())
	}
	type outcome struct {
		value T
		err   error
	}
	done := make(chan outcome, 1)
	slot.since.Store(new(time.Now()))
	go func() { // Close waits for it, through the mutex
		defer func() {
			slot.since.Store(nil)
			<-slot.held
		}()
		value, err := do()
		done <- outcome{value, err}
	}()
	select {
	case o := <-done:
		return o.value, o.err
	case <-ctx.Done():
	}
	select {
	case o := <-done:
		return o.value, o.err
	case <-time.After(cancelGrace):
		return none, d.explain(ctx.Err())
	}
}

// cancelGrace is how long a file operation is awaited after its context is done. It usually suffices,
// and an update with an unknown outcome blocks commits until the epoch has been raised.
const cancelGrace = time.Second

// explain names the directory if err, the error of a context, is a timeout.
func (d *Dir) explain(err error) error {
	if errors.Is(err, context.DeadlineExceeded) {
		return fmt.Errorf("state directory: %w", &diskguard.HungError{Path: d.path})
	}
	return err
}

func (d *Dir) locked(ctx context.Context, name string, do func() error) error {
	_, err := withFile(ctx, d, name, func() (struct{}, error) { return struct{}{}, do() })
	return err
}

// read decodes the named file into into. If the file is missing, into is unchanged.
func (d *Dir) read(name string, into any) error {
	if text := d.remembered(name); text != nil && d.memory != nil { // the disk may have been exchanged since maintain
		return statefile.DecodeFile(d.file(name), text, into)
	}
	text, err := statefile.ReadText(d.file(name), into)
	if text != nil {
		d.remember(name, text)
	} else if osfile.IsBadSector(err) { // it must not stop commits; the next write or verification ends it
		if text = d.recall(name); text != nil {
			return statefile.Decode(text, into)
		}
	}
	return err
}

// write replaces the named file atomically and durably: it fsyncs the new content before the
// rename, and the directory after it.
func (d *Dir) write(name string, value any) error {
	data, err := statefile.Encode(value)
	if err != nil {
		return fmt.Errorf("write %s: %w", name, err)
	}
	return d.replace(name, append(data, '\n'))
}

// replace is write for the encoded text.
func (d *Dir) replace(name string, text []byte) error {
	path := d.file(name)
	before, isRecord := d.remembered(name), d.memory != nil && name == statekinds.RecordFile
	if err := writeSynced(path+".new", d.modeOf(path), text); err != nil {
		if osfile.IsFull(err) {
			// A mirror may now serve loads from the stored record, which a killed predecessor may
			// have left unsynced.
			_ = portablefs.SyncDir(d.path)
		}
		return fmt.Errorf("write %s: %w", name, err)
	}
	if isRecord {
		d.memory.noteUnconfirmed(before, text)
	}
	if err := os.Rename(path+".new", path); err != nil {
		if before != nil {
			d.known.Store(name, knownFile{text: before}) // on NFS, it may have taken effect
		}
		return fmt.Errorf("write %s: %w", name, err)
	}
	d.remember(name, text)
	err := portablefs.SyncDir(d.path)
	if isRecord && err == nil {
		d.memory.unconfirmed = nil
	}
	return err
}

// modeOf returns the permissions of the file at path or, if it is new, those of the lock file.
func (d *Dir) modeOf(path string) fs.FileMode {
	info, err := os.Stat(path)
	if err != nil {
		if info, err = os.Stat(d.file(statekinds.LockFile)); err != nil {
			return 0o600
		}
	}
	return info.Mode().Perm()
}

// writeSynced writes data to a new file at path, and fsyncs it.
func writeSynced(path string, mode fs.FileMode, data []byte) error {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_TRUNC|os.O_WRONLY, mode)
	if err != nil {
		return err
	}
	if err = f.Chmod(mode); err == nil { // overrides the umask and the mode of a leftover file
		_, err = f.Write(data)
	}
	if err == nil {
		err = f.Sync()
	}
	return errors.Join(err, f.Close())
}
