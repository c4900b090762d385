package blobdir

import (
	"context"
	"hash"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/zeoraid/raidstorage/storage"
)

// Reusable is the blob directory of another database, which may have some of the blobs that a copy
// needs. Its files may be wrong, and a server may add and remove them at any time. It is only read.
type Reusable struct {
	Path    string             // may be empty
	Spares  []string           // further directories; see Existing.Spare
	NewHash func() hash.Hash64 // for Existing.Hash
	Own     bool               // see Existing.Own
}

type reusableKey struct{}

// WithReusable marks iterations whose blobs may be taken from dir. A source that can prove a file
// right without reading its own blob then opens that blob as an [*Existing].
func WithReusable(ctx context.Context, dir *Reusable) context.Context {
	return context.WithValue(ctx, reusableKey{}, dir)
}

// ReusableOf returns the directory that [WithReusable] has set, or nil.
func ReusableOf(ctx context.Context) *Reusable {
	dir, _ := ctx.Value(reusableKey{}).(*Reusable)
	return dir
}

// Existing is an open blob of a [Reusable] directory. A storage may share the file instead of
// copying it, so code that passes blobs on should not wrap it.
type Existing struct {
	*os.File
	Size int64
	Hash uint64 // of the contents that were checked
	// Own means that the file is from another history of the same backend, and so has a suitable owner and mode.
	Own bool
	// Spare means that the file may be another backend's. It must be copied, so that one bad sector does not damage both.
	Spare bool
}

// Find returns the first regular file of a revision in dirs, or nil. It tries both layouts, because the
// marker may be lost or wrong.
func Find(dirs []string, oid storage.OID, tid storage.TID) (path string, _ fs.FileInfo) {
	for _, dir := range dirs {
		for _, layout := range []string{Bushy, Lawn} {
			path := filepath.Join(dir, File(layout, oid, tid))
			if info, err := os.Stat(path); err == nil && info.Mode().IsRegular() {
				return path, info
			}
		}
	}
	return "", nil
}

// Name identifies a blob.
type Name struct {
	OID storage.OID
	TID storage.TID
}

// Walk calls visit for the blobs in dir, of either layout, until that returns false. It omits what it cannot
// read, and what lies behind symbolic links.
func Walk(dir string, visit func(Name) bool) { walk(dir, 0, visit) }

func walk(dir string, oid storage.OID, visit func(Name) bool) (more bool) {
	entries, _ := os.ReadDir(dir)
	for _, e := range entries {
		name, isBlob := strings.CutSuffix(e.Name(), Suffix)
		n, err := strconv.ParseUint(name, 0, 64)
		switch {
		case err != nil:
		case isBlob && !visit(Name{oid, storage.TID(n)}):
			return false
		case e.IsDir() && !walk(filepath.Join(dir, e.Name()), oid<<8|storage.OID(n), visit):
			return false
		}
	}
	return true
}

// dirs returns the directories of d, which may be nil.
func (d *Reusable) dirs() []string {
	switch {
	case d == nil:
		return nil
	case d.Path == "":
		return d.Spares
	}
	return append([]string{d.Path}, d.Spares...)
}

// Has reports whether d, which may be nil, has a file of the given size for a revision.
func (d *Reusable) Has(oid storage.OID, tid storage.TID, size int64) bool {
	return slices.ContainsFunc(d.dirs(), func(dir string) bool {
		_, info := Find([]string{dir}, oid, tid)
		return info != nil && info.Size() == size
	})
}

// Open writes the contents of a revision's file to check, and then asks isRight about it. It returns
// the file at its beginning, or nil if it is absent, unreadable or rejected by either. If check is a
// [hash.Hash], it is then reset for the next directory.
func (d *Reusable) Open(ctx context.Context, oid storage.OID, tid storage.TID, check io.Writer, isRight func(*Existing) bool) *Existing {
	for _, dir := range d.dirs() {
		sum, canRepeat := check.(hash.Hash)
		if e := d.openIn(ctx, dir, Name{oid, tid}, check, isRight); e != nil || !canRepeat {
			return e
		}
		sum.Reset()
	}
	return nil
}

func (d *Reusable) openIn(ctx context.Context, dir string, name Name, check io.Writer, isRight func(*Existing) bool) *Existing {
	path, info := Find([]string{dir}, name.OID, name.TID)
	if info == nil {
		return nil
	}
	f, err := os.Open(path)
	if err != nil {
		return nil
	}
	e, sum := &Existing{File: f, Own: d.Own, Spare: dir != d.Path}, d.NewHash()
	both, buf := io.MultiWriter(sum, check), make([]byte, min(info.Size()+1, 128<<10))
	for err == nil && ctx.Err() == nil {
		var n int
		n, err = f.ReadAt(buf, e.Size)
		if _, rejected := both.Write(buf[:n]); rejected != nil {
			err = rejected
		}
		e.Size += int64(n)
	}
	e.Hash = sum.Sum64()
	if err != io.EOF || !isRight(e) {
		_ = f.Close() // it was only read
		return nil
	}
	return e
}
