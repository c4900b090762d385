// Package fileproc accesses files through a child process, the file process, so that the server can exit
// and start programs while their disk hangs.
//
// Abandoning a call, as package diskguard does, is not enough for that. The kernel flushes and closes the
// files of a process when it exits, and in each child that it starts. On a network file system, that waits
// for the file server, and no signal ends the wait. Until then the process keeps its locks and ports.
// Direct I/O would avoid only the flush: NFSv4 also waits for the close, even of a file that was only read.
//
// The file process has no lock or port, and nothing depends on its exit. It makes only the calls that the
// server requests, one step at a time, so it continues no operation of a server that has ended.
package fileproc

import (
	"io"
	"io/fs"
	"os"
	"strings"
	"time"
)

// Info describes a file.
type Info struct {
	Size     int64
	Mode     fs.FileMode
	Modified time.Time
	Owner    Owner
}

// Owner is the user and group of a file. It is zero on a platform without them.
type Owner struct{ User, Group int }

// Stat is like [os.Stat].
func (p *Process) Stat(path string) (Info, error) {
	return p.call(request{Op: opStat, Path: path}).info()
}

// StatSome saves round trips. It returns the results of [Process.Stat] for one or more leading names in dir,
// or the error for the first. It takes hardly longer than its slowest call.
func (p *Process) StatSome(dir string, names []string) ([]Info, error) {
	r := p.call(request{Op: opStatSome, Path: dir, Names: names[:min(len(names), maxStats)]})
	return r.Infos, r.err
}

// Lstat is like [os.Lstat].
func (p *Process) Lstat(path string) (Info, error) {
	return p.call(request{Op: opLstat, Path: path}).info()
}

// ReadDir returns the sorted names in a directory.
func (p *Process) ReadDir(dir string) ([]string, error) {
	r := p.call(request{Op: opReadDir, Path: dir})
	return r.Names, r.err
}

// Readlink is like [os.Readlink].
func (p *Process) Readlink(path string) (string, error) {
	r := p.call(request{Op: opReadlink, Path: path})
	return r.Path, r.err
}

// Mkdir is like [os.Mkdir].
func (p *Process) Mkdir(dir string, perm fs.FileMode) error {
	return p.call(request{Op: opMkdir, Path: dir, Perm: perm}).err
}

// MkdirAll is like [os.MkdirAll].
func (p *Process) MkdirAll(dir string, perm fs.FileMode) error {
	return p.call(request{Op: opMkdirAll, Path: dir, Perm: perm}).err
}

// SyncDir fsyncs a directory, if its file system supports that.
func (p *Process) SyncDir(dir string) error { return p.call(request{Op: opSyncDir, Path: dir}).err }

// SetAccess gives path an owner and permissions, whatever the umask is, as far as the file system permits. If the
// group cannot be set, the one that path keeps gets only the permissions of all other users.
func (p *Process) SetAccess(path string, owner Owner, perm fs.FileMode) error {
	return p.call(request{Op: opSetAccess, Path: path, Owner: owner, Perm: perm}).err
}

// Link is like [os.Link].
func (p *Process) Link(from, to string) error {
	return p.call(request{Op: opLink, Path: from, Other: to}).err
}

// Rename is like [os.Rename].
func (p *Process) Rename(from, to string) error {
	return p.call(request{Op: opRename, Path: from, Other: to}).err
}

// Remove is like [os.Remove].
func (p *Process) Remove(path string) error { return p.call(request{Op: opRemove, Path: path}).err }

// ReadFile returns the first limit bytes of a file.
func (p *Process) ReadFile(path string, limit int64) ([]byte, error) {
	if IsDescriptor(path) {
		p = nil
	}
	f, err := p.OpenFile(path, os.O_RDONLY, 0)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return io.ReadAll(io.LimitReader(f, limit))
}

// IsDescriptor reports whether path names an open file of the caller, which the file process does not share.
func IsDescriptor(path string) bool {
	return path == "/dev/stdin" || strings.HasPrefix(path, "/dev/fd/") || strings.HasPrefix(path, "/proc/self/")
}

// Task is work that reads many files, and changes none.
type Task func(input string) (output string, err error)

// Run calls the task that the file process has passed to [Serve], or else local if there is no such process.
func (p *Process) Run(input string, local Task) (string, error) {
	r := p.call(request{Op: opRun, Other: input, task: local})
	return r.Output, r.err
}

// OpenFile is like [os.OpenFile]. The file can be removed while it is open.
func (p *Process) OpenFile(path string, flag int, perm fs.FileMode) (*File, error) {
	return p.open(request{Op: opOpen, Path: path, Flag: flag, Perm: perm})
}

// CreateTemp is like [os.CreateTemp].
func (p *Process) CreateTemp(dir, pattern string) (*File, error) {
	return p.open(request{Op: opCreateTemp, Path: dir, Other: pattern})
}

func (p *Process) open(q request) (*File, error) {
	c := p.running()
	r := c.call(q)
	if r.err != nil {
		return nil, r.err
	}
	return &File{name: r.Path, child: c, handle: r.ID, local: r.file}, nil
}

// File is an open file, with the methods of [os.File]. It must be closed. Once the file process that has
// opened it has exited, all calls return [ErrExited].
type File struct {
	name   string
	child  *child
	handle uint64
	local  *os.File // if child is nil

	direct bool
	offset int64 // of the next direct read
}

func (f *File) call(op operation, data []byte) reply {
	return f.child.call(request{Op: op, Handle: f.handle, Size: len(data), data: data, file: f.local})
}

// Name returns the path of the file.
func (f *File) Name() string { return f.name }

// BypassCache makes Read continue at offset, and read the disk where the file system allows it.
func (f *File) BypassCache(offset int64) { f.direct, f.offset = true, offset }

// Read implements [io.Reader].
func (f *File) Read(p []byte) (int, error) {
	q := request{Op: opRead, Handle: f.handle, Size: min(len(p), maxRead), file: f.local}
	q.data = p[:q.Size]
	if f.direct {
		q.Op, q.Offset = opReadDirect, f.offset
	}
	r := f.child.call(q)
	f.offset += int64(r.Size)
	if r.EOF {
		return r.Size, io.EOF
	}
	return r.Size, r.err
}

// Write implements [io.Writer].
func (f *File) Write(p []byte) (int, error) {
	r := f.call(opWrite, p)
	return r.Size, r.err
}

// Stat describes the file.
func (f *File) Stat() (Info, error) { return f.call(opFstat, nil).info() }

// Sync fsyncs the file.
func (f *File) Sync() error { return f.call(opSync, nil).err }

// Close implements [io.Closer].
func (f *File) Close() error { return f.call(opClose, nil).err }

// User lets a struct that embeds it carry a [Process], without adding to the API of a public package.
type User struct{ process *Process }

func (u *User) user() *User { return u }

// Holder is a pointer to a struct that embeds [User].
type Holder interface{ user() *User }

// Attach makes h access its files through p. Call it before h is used.
func (p *Process) Attach(h Holder) { h.user().process = p }

// Of returns the process that is attached to h, or nil.
func Of(h Holder) *Process { return h.user().process }
