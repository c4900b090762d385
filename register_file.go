package raidstorage

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage/internal/disk/diskguard"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/disk/portablefs"
	"github.com/zeoraid/raidstorage/internal/format/statefile"
	"github.com/zeoraid/raidstorage/internal/mirror/limits"
)

// FileRegister is a [Register] that keeps membership.json, marks.json and acknowledged.json
// in a directory. Each file is human-readable, has a checksum, and is replaced atomically,
// with an fsync of the file and the directory. A lock file excludes other processes, so a
// FileRegister serves a mirror with one server. A new directory and lock file are accessible
// only to their owner. Other new files get the mode of the lock file, and existing ones keep theirs.
type FileRegister struct {
	dir   string
	lock  *os.File
	slot  *fileMutex // a mutex, held during file operations
	notes *fileMutex // a separate mutex for notes, so that they never delay a commit
	once  sync.Once
	disk  *diskguard.Guard // for checkFiles
	known *sync.Map        // of knownFile, by name
}

var (
	_ Register = (*FileRegister)(nil)
	_ Noter    = (*FileRegister)(nil)
	_ Notebook = (*FileRegister)(nil)
)

// OpenFileRegister opens the membership store in dir, and creates dir if it is missing. It
// returns an [*InvalidError] if another process has the store open.
func OpenFileRegister(dir string) (*FileRegister, error) {
	if dir == "" {
		return nil, &InvalidError{Op: "open state directory", Reason: "the path is empty"}
	}
	if err := makeDir(dir); err != nil {
		return nil, fmt.Errorf("state directory: %w", err)
	}
	lock, err := os.OpenFile(filepath.Join(dir, lockFile), os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, fmt.Errorf("state directory: %w", err)
	}
	if err := portablefs.TryLock(lock); err != nil {
		holder := holderOf(lock)
		lock.Close()
		if errors.Is(err, portablefs.ErrLocked) {
			return nil, &InvalidError{Op: "open state directory " + dir, Reason: "already in use by another mirror" + holder}
		}
		return nil, fmt.Errorf("lock state directory %s: %w", dir, err)
	}
	// Record the pid for the error of a competing process. A full disk must not prevent a start.
	if err := lock.Truncate(0); err == nil {
		_, _ = lock.WriteAt([]byte(lockText()), 0)
	}
	return &FileRegister{dir: dir, lock: lock, slot: newFileMutex(), notes: newFileMutex(), disk: diskguard.New(dir), known: new(sync.Map)}, nil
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

// makeDir durably creates dir and its missing parents. If a crash lost the state directory, the
// next start would be a first start.
func makeDir(dir string) error {
	if _, err := os.Stat(dir); err == nil {
		return nil
	}
	parent := filepath.Dir(filepath.Clean(dir))
	if parent != dir {
		if err := makeDir(parent); err != nil {
			return err
		}
	}
	switch err := os.Mkdir(dir, 0o700); {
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

// Close releases the lock on the directory. The FileRegister must not be used afterwards. If the disk
// hangs, Close returns an error after a few seconds, and the directory stays locked until the last
// write has ended.
func (r *FileRegister) Close() (err error) {
	r.once.Do(func() {
		err = diskguard.New(r.dir).Do(context.Background(), limits.Silence, func() error {
			r.slot.held <- struct{}{} // waits for a running write
			r.notes.held <- struct{}{}
			// Unlock explicitly: a child process that is just starting may still share the descriptor.
			return errors.Join(portablefs.Unlock(r.lock), r.lock.Close())
		})
	})
	return err
}

const (
	lockFile       = "lock"
	membershipFile = "membership.json"
	marksFile      = "marks.json"
	noteFile       = "acknowledged.json"
)

// Load implements [Register].
func (r *FileRegister) Load(ctx context.Context) (Membership, error) {
	return readLocked[Membership](ctx, r, r.slot, membershipFile)
}

// CompareAndSet implements [Register].
func (r *FileRegister) CompareAndSet(ctx context.Context, next Membership) error {
	return r.locked(ctx, r.slot, func() error {
		var have Membership
		if err := r.read(membershipFile, &have); err != nil {
			return err
		}
		if have.Epoch != next.Epoch-1 {
			return &EpochError{Want: next.Epoch - 1, Have: have.Epoch}
		}
		return r.write(membershipFile, next)
	})
}

// Reserve implements [Register].
func (r *FileRegister) Reserve(ctx context.Context, floor, step Marks) (from Marks, err error) {
	return withLock(ctx, r, r.slot, func() (Marks, error) {
		var have Marks
		if err := r.read(marksFile, &have); err != nil {
			return Marks{}, err
		}
		from, raised := have.Reserve(floor, step)
		return from, r.write(marksFile, raised)
	})
}

// marks returns the stored marks, without writing.
func (r *FileRegister) marks(ctx context.Context) (Marks, error) {
	have, err := readLocked[Marks](ctx, r, r.slot, marksFile)
	from, _ := have.Reserve(Marks{}, Marks{})
	return from, err
}

// Note implements [Noter].
func (r *FileRegister) Note(ctx context.Context, n Note) error {
	return r.locked(ctx, r.notes, func() error { return r.write(noteFile, n) })
}

// Noted implements [Noter].
func (r *FileRegister) Noted(ctx context.Context) (Note, error) {
	return readLocked[Note](ctx, r, r.notes, noteFile)
}

// WriteNote implements [Notebook]. Each note is stored in its own file, NAME.json.
func (r *FileRegister) WriteNote(ctx context.Context, name string, note json.RawMessage) error {
	file, err := notebookFile(name)
	if err != nil {
		return err
	}
	note = slices.Clone(note) // the write may outlive this call
	return r.locked(ctx, r.slot, func() error { return r.write(file, note) })
}

// ReadNote implements [Notebook].
func (r *FileRegister) ReadNote(ctx context.Context, name string) (note json.RawMessage, err error) {
	file, err := notebookFile(name)
	if err != nil {
		return nil, err
	}
	return readLocked[json.RawMessage](ctx, r, r.slot, file)
}

// notebookFile returns the file name for a note. It must not be one of the store's own files.
func notebookFile(name string) (string, error) {
	file := name + ".json"
	if err := CheckNoteName(name); err != nil {
		return "", err
	}
	if slices.Contains([]string{membershipFile, marksFile, noteFile}, file) {
		return "", &InvalidError{Op: "note " + name, Reason: "name is reserved for another file in the state directory"}
	}
	return file, nil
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

// withLock runs do with the mutex slot held. If ctx is done first, do continues in the background and keeps
// the mutex, so that no later write can overtake it (rule M4).
func withLock[T any](ctx context.Context, r *FileRegister, slot *fileMutex, do func() (T, error)) (none T, _ error) {
	if err := ctx.Err(); err != nil {
		return none, err
	}
	if slot.stuck(ctx) {
		return none, r.explain(context.DeadlineExceeded)
	}
	select {
	case slot.held <- struct{}{}:
	case <-ctx.Done():
		return none, r.explain(ctx.Err())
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
		return none, r.explain(ctx.Err())
	}
}

// cancelGrace is how long a file operation is awaited after its context is done. It usually suffices,
// and an update with an unknown outcome blocks commits until the epoch has been raised.
const cancelGrace = time.Second

// explain names the directory if err, the error of a context, is a timeout.
func (r *FileRegister) explain(err error) error {
	if errors.Is(err, context.DeadlineExceeded) {
		return fmt.Errorf("state directory: %w", &diskguard.HungError{Path: r.dir})
	}
	return err
}

func (r *FileRegister) locked(ctx context.Context, slot *fileMutex, do func() error) error {
	_, err := withLock(ctx, r, slot, func() (struct{}, error) { return struct{}{}, do() })
	return err
}

func readLocked[T any](ctx context.Context, r *FileRegister, slot *fileMutex, name string) (T, error) {
	return withLock(ctx, r, slot, func() (value T, err error) {
		err = r.read(name, &value)
		return value, err
	})
}

// read decodes the named file into into. If the file is missing, into is unchanged.
func (r *FileRegister) read(name string, into any) error {
	text, err := statefile.ReadText(filepath.Join(r.dir, name), into)
	if text != nil {
		r.remember(name, text)
	} else if osfile.IsBadSector(err) { // it must not stop commits; the next write or verification ends it
		if text = r.recall(name); text != nil {
			return statefile.Decode(text, into)
		}
	}
	return err
}

// write replaces the named file atomically and durably: it fsyncs the new content before the
// rename, and the directory after it.
func (r *FileRegister) write(name string, value any) error {
	data, err := statefile.Encode(value)
	if err != nil {
		return fmt.Errorf("write %s: %w", name, err)
	}
	return r.replace(name, append(data, '\n'))
}

// replace is write for the encoded text.
func (r *FileRegister) replace(name string, text []byte) error {
	path := filepath.Join(r.dir, name)
	if err := writeSynced(path+".new", r.modeOf(path), text); err != nil {
		if isDiskFull(err) {
			// A mirror may now serve loads from the stored record, which a killed predecessor may
			// have left unsynced.
			_ = portablefs.SyncDir(r.dir)
		}
		return fmt.Errorf("write %s: %w", name, err)
	}
	if err := os.Rename(path+".new", path); err != nil {
		r.known.Delete(name) // on NFS, it may have taken effect
		return fmt.Errorf("write %s: %w", name, err)
	}
	r.remember(name, text)
	return portablefs.SyncDir(r.dir)
}

// modeOf returns the permissions of the file at path or, if it is new, those of the lock file.
func (r *FileRegister) modeOf(path string) fs.FileMode {
	info, err := os.Stat(path)
	if err != nil {
		if info, err = r.lock.Stat(); err != nil {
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
