package rescue

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/zeoraid/raidstorage/internal/osfile"
	"github.com/zeoraid/raidstorage/internal/plaintext"
	"github.com/zeoraid/raidstorage/internal/savedlog"
)

const (
	chunkBytes     = 16 << 20
	maxReserve     = 1 << 30
	emptyFileBytes = 4
)

// copy saves file and returns its new name, or "" if that is unnecessary. closed means that the file has
// no other user. The caller holds f.mu.
func (f *File) copy(s *Source, file *os.File, closed bool) (string, error) {
	info, err := file.Stat()
	if err != nil || info.Size() <= emptyFileBytes {
		return "", err
	}
	if _, err := os.Stat(f.saved); err == nil && f.size >= info.Size() {
		return "", nil
	}
	base := survivingPath(s.Path)
	if dir := filepath.Dir(base); !closed && !f.fits(dir, info.Size()) {
		return "", fmt.Errorf("%s has no room for %s; the file will be moved there when it is closed", dir, plaintext.Size(info.Size()))
	}
	name := base + savedlog.NextSuffix(base)
	out, err := os.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, info.Mode().Perm())
	if err != nil {
		return "", err
	}
	f.early.Add(1)
	s.Log.Warn("saving the deleted data file, which may be the last replica", "backend", s.Path, "saved", name, "bytes", info.Size(),
		"hint", "do not kill the server until it is saved")
	// Neither is worth losing the data for.
	_, _ = osfile.ChownLike(name, info), savedlog.WriteNote(name, savedlog.Note{Unfinished: true})
	size, err := f.copyChunks(out, file, closed)
	if err = errors.Join(err, out.Close()); err == nil {
		err = savedlog.WriteNote(name, savedlog.Note{Size: size, BlobDir: s.BlobDir})
	}
	switch {
	case err == nil:
		f.saved, f.size = name, size
		return name, nil
	case closed:
		return "", fmt.Errorf("%s has %d of %d bytes: %w", name, size, info.Size(), err)
	}
	return "", errors.Join(err, os.Remove(name), os.RemoveAll(name+savedlog.NoteSuffix))
}

// copyChunks durably copies in to out. If space is short and consume is set, it frees each chunk of in once
// its copy is durable.
func (f *File) copyChunks(out, in *os.File, consume bool) (size int64, _ error) {
	buf := make([]byte, 1<<20)
	for {
		n, err := io.CopyBuffer(io.NewOffsetWriter(out, size), io.NewSectionReader(in, size, chunkBytes), buf)
		size += n
		if err = errors.Join(err, out.Sync()); err != nil || n < chunkBytes {
			return size, err
		}
		f.group.progress.Add(1)
		switch dir := filepath.Dir(out.Name()); {
		case f.fits(dir, chunkBytes):
		case consume:
			_ = osfile.FreePrefix(in, size) // the rest may fit anyway
		default:
			return size, fmt.Errorf("%s is almost full", dir)
		}
	}
}

// fits reports whether size more bytes leave a twentieth of the disk free, or maxReserve.
func (f *File) fits(dir string, size int64) bool {
	free, total, err := f.space(dir)
	return err != nil || total == 0 || free >= size+min(total/20, maxReserve)
}

// survivingPath returns path or, if its directory is gone, a name such as first-Data.fs in the nearest one
// that exists. In a recreated directory, a server without its state would create an empty database.
func survivingPath(path string) string {
	for {
		dir := filepath.Dir(path)
		if _, err := os.Stat(dir); !errors.Is(err, fs.ErrNotExist) || dir == filepath.Dir(dir) {
			return path
		}
		path = dir + "-" + filepath.Base(path)
	}
}
