// Package auxfile verifies the auxiliary files of a server, which are all but its logs and blobs (rule Q14). Most of
// them are read only at a start, so a bad sector would otherwise show when the copy in memory is gone.
//
// Only a bad sector or a failed checksum is a fault. A file that is missing, is not regular, belongs to another
// user or is replaced meanwhile says nothing about the disk.
package auxfile

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"time"

	"github.com/zeoraid/raidstorage/internal/disk/diskguard"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/disk/portablefs"
	"github.com/zeoraid/raidstorage/internal/disk/turns"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
)

const (
	// Block is the unit in which a file is unreadable.
	Block = osfile.DirectBlock
	// readSize is the length of one guarded read.
	readSize = turns.Piece
	// maxBadBlocks ends the reading of a file, because a disk can take seconds to fail each.
	maxBadBlocks = 64
)

// File is a file to verify.
type File struct {
	Path string
	// Validate, if not nil, returns an error if the size bytes of r are corrupt. It need not read them all.
	Validate func(r io.Reader, size int64) error
	// Rewrite, if not nil, durably makes the file again. It may wait for the disk.
	Rewrite func(ctx context.Context, d Damage) error
}

// Damage is what is wrong with a file.
type Damage struct {
	Info   fs.FileInfo
	Blocks []int64 // the offsets that cannot be read; empty if the file is corrupt
	Err    error
}

// Checker verifies the files of one disk.
type Checker struct {
	Disk    *diskguard.Guard
	Timeout time.Duration // of one read; 0 if there is none
	Turns   *turns.Disk   // may be nil
	Report  func(heal.Fault)
	// ReadAt, which only tests set, replaces the direct read.
	ReadAt func(*os.File, []byte, int64) (int, error)
}

// Check reads each file from the disk, and reports its fault, if any. Unless the mode of ctx is other than
// [heal.Repairing], it rewrites a damaged file and reads it again. It fails only if ctx is done, or the disk hangs.
func (c Checker) Check(ctx context.Context, files ...File) error {
	for _, f := range files {
		found, err := c.scan(ctx, f)
		if err != nil {
			return err
		}
		if found.Err == nil {
			continue
		}
		fault := found.Fault(f.Path, heal.Reported)
		if heal.ModeOf(ctx) == heal.Repairing {
			if fault, err = c.repair(ctx, f, found); err != nil {
				return err
			}
		}
		c.Report(fault)
	}
	return nil
}

func (c Checker) repair(ctx context.Context, f File, found Damage) (heal.Fault, error) {
	if f.Rewrite == nil {
		return found.Fault(f.Path, heal.Unreadable), nil
	}
	failure := f.Rewrite(ctx, found)
	left, err := c.scan(ctx, f)
	if left.Err = cmp.Or(failure, left.Err); left.Err == nil {
		return found.Fault(f.Path, heal.Repaired), err
	}
	found.Err = left.Err
	return found.Fault(f.Path, heal.Unreadable), err
}

// Fault describes d as a fault of the file at path.
func (d Damage) Fault(path string, outcome heal.Outcome) heal.Fault {
	f := heal.Fault{Path: path, Length: Block, Auxiliary: true, ReadError: osfile.IsBadSector(d.Err), Outcome: outcome}
	if n := len(d.Blocks); n > 0 {
		f.Offset, f.Length, f.ReadError = d.Blocks[0], d.Blocks[n-1]+Block-d.Blocks[0], true
	} else if d.Info != nil {
		f.Length = max(1, d.Info.Size())
	}
	if outcome == heal.Unreadable {
		f.Obstacle = d.Err.Error()
	}
	return f
}

// scan returns the damage of f, whose Err is nil if there is none.
func (c Checker) scan(ctx context.Context, f File) (Damage, error) {
	r, err := diskguard.Call(ctx, c.Disk, c.Timeout, func() (*reader, error) { return c.open(ctx, f.Path), nil }, (*reader).close)
	if err != nil {
		return Damage{}, err
	}
	if r.file == nil {
		return r.Damage, nil
	}
	defer c.Disk.Release(func() error { r.close(); return nil })
	var corrupt error
	if f.Validate != nil {
		corrupt = f.Validate(r, r.Info.Size())
	}
	_, _ = io.Copy(io.Discard, r) // r keeps its errors
	if r.Err == nil && r.ended == io.EOF {
		r.Err = corrupt
	}
	replaced := false
	if r.abandoned == nil && r.Err != nil {
		replaced, r.abandoned = diskguard.Call(ctx, c.Disk, c.Timeout, func() (bool, error) {
			now, err := os.Stat(f.Path)
			return errors.Is(err, fs.ErrNotExist) || err == nil && !os.SameFile(r.Info, now), nil
		}, nil)
	}
	if replaced {
		return Damage{}, nil
	}
	return r.Damage, r.abandoned
}

// reader reads a file from the disk. It records the bad blocks, and skips them.
type reader struct {
	Damage
	ctx    context.Context
	c      Checker
	file   *os.File // nil if it was not opened
	direct *osfile.Direct

	buf, unread []byte
	next        int64
	ended       error // why nothing follows unread
	abandoned   error // of the guard
}

func (c Checker) open(ctx context.Context, path string) *reader {
	r := &reader{ctx: ctx, c: c}
	info, err := os.Stat(path)
	if err == nil && info.Mode().IsRegular() { // opening a pipe would block
		r.file, err = portablefs.Open(path)
	}
	if r.file != nil {
		r.direct = osfile.NewDirect(r.file)
		if r.Info, err = r.file.Stat(); err != nil {
			r.close()
			r.file = nil
		}
	}
	if osfile.IsBadSector(err) {
		r.Err = err
	}
	return r
}

func (r *reader) close() {
	if r.file != nil {
		r.direct.Close()
		_ = r.file.Close() // it was only read
	}
}

// Read implements io.Reader.
func (r *reader) Read(p []byte) (int, error) {
	for len(r.unread) == 0 {
		if r.ended != nil {
			return 0, r.ended
		}
		r.fill()
	}
	n := copy(p, r.unread)
	r.unread = r.unread[n:]
	return n, nil
}

func (r *reader) fill() {
	at := r.next
	if at >= r.Info.Size() {
		r.ended = io.EOF
		return
	}
	if r.buf == nil {
		r.buf = make([]byte, min(readSize, r.Info.Size()))
	}
	b := r.buf[:min(readSize, r.Info.Size()-at)]
	var n int
	var err error
	read := func() error { // after an abandoned read, nothing uses its results
		if r.c.ReadAt != nil {
			n, err = r.c.ReadAt(r.file, b, at)
		} else {
			n, err = r.direct.ReadAt(b, at)
		}
		return nil
	}
	r.abandoned = r.c.Turns.Do(r.ctx, func() error { return r.c.Disk.Do(r.ctx, r.c.Timeout, read) })
	if r.ended = r.abandoned; r.ended != nil {
		return
	}
	r.unread, r.next, r.ended = b[:n], at+int64(n), err
	if osfile.IsBadSector(err) {
		bad := r.next / Block * Block
		if r.Blocks, r.Err, r.next = append(r.Blocks, bad), err, bad+Block; len(r.Blocks) < maxBadBlocks {
			r.ended = nil
		}
	}
}

// maxCached bounds the files that [FromCache] rewrites.
const maxCached = 4 << 20

// FromCache returns a [File.Rewrite] that writes the file over itself, which succeeds if the page cache still has it.
// It needs no lock, provided that the file's writers replace it and never change it.
func FromCache(path string) func(context.Context, Damage) error {
	return func(_ context.Context, d Damage) error {
		if len(d.Blocks) == 0 || d.Info.Size() > maxCached {
			return d.Err
		}
		if err := WriteBack(path); err != nil {
			return errors.Join(d.Err, err)
		}
		return nil
	}
}

// WriteBack durably writes the file at path over itself, as an ordinary read returns it.
func WriteBack(path string) error {
	f, err := portablefs.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	defer f.Close() // it is synced
	b, err := io.ReadAll(f)
	if err == nil {
		_, err = f.WriteAt(b, 0)
	}
	return cmp.Or(err, f.Sync())
}

// Overwrite durably gives text to an existing file whose readers ignore trailing white space. Unlike a replacement, it
// keeps the file's locks and owner, and needs no free space.
func Overwrite(path, text string) error {
	f, err := portablefs.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	defer f.Close() // it is synced
	// The kernel must read a block to change a part of it.
	whole := append([]byte(text), bytes.Repeat([]byte{'\n'}, Block-len(text)%Block)...)
	if _, err := f.WriteAt(whole, 0); err != nil {
		return err
	}
	return cmp.Or(f.Truncate(int64(len(text))), f.Sync())
}
