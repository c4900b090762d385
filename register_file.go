package raidstorage

import (
	"context"
	"encoding/json"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage/internal/mirror/heal"
	"github.com/zeoraid/raidstorage/internal/mirror/mirrorstate"
	"github.com/zeoraid/raidstorage/internal/mirror/statedir"
)

// FileRegister is a [Register] that keeps membership.json, marks.json and acknowledged.json
// in a directory. Each file is human-readable, has a checksum, and is replaced atomically,
// with an fsync of the file and the directory. A lock file excludes other processes, so a
// FileRegister serves a mirror with one server. A new directory and lock file are accessible
// only to their owner. Other new files get the mode of the lock file, and existing ones keep theirs.
type FileRegister struct {
	dir   string
	files *statedir.Dir
}

var (
	_ Register = (*FileRegister)(nil)
	_ Noter    = (*FileRegister)(nil)
	_ Notebook = (*FileRegister)(nil)
)

// OpenFileRegister opens the membership store in dir, and creates dir if it is missing. It
// returns an [*InvalidError] if another process has the store open.
func OpenFileRegister(dir string) (*FileRegister, error) {
	files, err := statedir.Open(dir)
	if err != nil {
		return nil, err
	}
	return &FileRegister{dir, files}, nil
}

// Close releases the lock on the directory. The FileRegister must not be used afterwards. If the disk
// hangs, Close returns an error after a few seconds, and the directory stays locked until the last
// write has ended.
func (r *FileRegister) Close() (err error) { return r.files.Close() }

// Load implements [Register].
func (r *FileRegister) Load(ctx context.Context) (Membership, error) {
	return statedir.Load[Membership](ctx, r.files, mirrorstate.RecordFile)
}

// CompareAndSet implements [Register].
func (r *FileRegister) CompareAndSet(ctx context.Context, next Membership) error {
	_, err := statedir.Update(ctx, r.files, mirrorstate.RecordFile, func(have Membership) (Membership, error) {
		if have.Epoch != next.Epoch-1 {
			return have, &EpochError{Want: next.Epoch - 1, Have: have.Epoch}
		}
		return next, nil
	})
	return err
}

// Reserve implements [Register].
func (r *FileRegister) Reserve(ctx context.Context, floor, step Marks) (from Marks, err error) {
	before, err := statedir.Update(ctx, r.files, mirrorstate.MarksFile, func(have Marks) (Marks, error) {
		_, raised := have.Reserve(floor, step)
		return raised, nil
	})
	if err != nil {
		return Marks{}, err
	}
	from, _ = before.Reserve(floor, step)
	return from, nil
}

// marks returns the stored marks, without writing.
func (r *FileRegister) marks(ctx context.Context) (Marks, error) {
	have, err := statedir.Load[Marks](ctx, r.files, mirrorstate.MarksFile)
	from, _ := have.Reserve(Marks{}, Marks{})
	return from, err
}

// Note implements [Noter].
func (r *FileRegister) Note(ctx context.Context, n Note) error {
	return r.files.Store(ctx, mirrorstate.CheckpointFile, n)
}

// Noted implements [Noter].
func (r *FileRegister) Noted(ctx context.Context) (Note, error) {
	return statedir.Load[Note](ctx, r.files, mirrorstate.CheckpointFile)
}

// WriteNote implements [Notebook]. Each note is stored in its own file, NAME.json.
func (r *FileRegister) WriteNote(ctx context.Context, name string, note json.RawMessage) error {
	file, err := notebookFile(name)
	if err != nil {
		return err
	}
	return r.files.Store(ctx, file, slices.Clone(note))
}

// ReadNote implements [Notebook].
func (r *FileRegister) ReadNote(ctx context.Context, name string) (note json.RawMessage, err error) {
	file, err := notebookFile(name)
	if err != nil {
		return nil, err
	}
	return statedir.Load[json.RawMessage](ctx, r.files, file)
}

// notebookFile returns the file name for a note. It must not be one of the store's own files.
func notebookFile(name string) (string, error) {
	file := mirrorstate.NoteFile(name)
	if err := CheckNoteName(name); err != nil {
		return "", err
	}
	if slices.Contains([]string{mirrorstate.RecordFile, mirrorstate.MarksFile, mirrorstate.CheckpointFile}, file) {
		return "", &InvalidError{Op: "note " + name, Reason: "name is reserved for another file in the state directory"}
	}
	return file, nil
}

// checkFiles verifies the files of the state directory.
func (r *FileRegister) checkFiles(ctx context.Context, timeout time.Duration, report func(heal.Fault)) error {
	return r.files.Check(ctx, timeout, report)
}
