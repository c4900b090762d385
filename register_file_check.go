package raidstorage

import (
	"context"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage/internal/disk/diskguard"
	"github.com/zeoraid/raidstorage/internal/format/statefile"
	"github.com/zeoraid/raidstorage/internal/mirror/auxfile"
	"github.com/zeoraid/raidstorage/internal/mirror/heal"
)

// growthFile is kept in the state directory by package admin.
const growthFile = "growth.log"

// knownFile is a file as a FileRegister has last read or written it, so that a bad sector loses nothing.
type knownFile struct {
	info fs.FileInfo
	text []byte
}

// remember records the intact text of the named file. The caller holds that file's mutex.
func (r *FileRegister) remember(name string, text []byte) {
	if info, err := os.Stat(filepath.Join(r.dir, name)); err == nil {
		r.known.Store(name, knownFile{info, text})
	} else {
		r.known.Delete(name)
	}
}

// recall returns that text, or nil if something else has changed the file since.
func (r *FileRegister) recall(name string) []byte {
	stored, _ := r.known.Load(name)
	k, ok := stored.(knownFile)
	now, err := os.Stat(filepath.Join(r.dir, name))
	if !ok || err != nil || !os.SameFile(k.info, now) || !k.info.ModTime().Equal(now.ModTime()) {
		return nil
	}
	return k.text
}

// checkFiles verifies the files of the state directory, including those that other packages keep there. It
// selects them by name, because the directory may also hold the databases.
func (r *FileRegister) checkFiles(ctx context.Context, timeout time.Duration, report func(heal.Fault)) error {
	entries, err := diskguard.Call(ctx, r.disk, timeout, func() ([]os.DirEntry, error) { return os.ReadDir(r.dir) }, nil)
	if err != nil {
		return err
	}
	var files []auxfile.File
	for _, e := range entries {
		name := e.Name()
		if name != lockFile && name != growthFile && !strings.HasSuffix(name, ".json") {
			continue
		}
		f := auxfile.File{Path: filepath.Join(r.dir, name), Rewrite: func(ctx context.Context, d auxfile.Damage) error {
			ctx, cancel := context.WithTimeout(ctx, timeout)
			defer cancel()
			slot := r.slot
			if name == noteFile {
				slot = r.notes
			}
			return r.locked(ctx, slot, func() error { return r.rewrite(ctx, name, d) })
		}}
		if _, own := r.known.Load(name); own {
			f.Validate = validateStateFile
		}
		files = append(files, f)
	}
	return auxfile.Checker{Disk: r.disk, Timeout: timeout, Report: report}.Check(ctx, files...)
}

func validateStateFile(r io.Reader, _ int64) error {
	text, err := io.ReadAll(r)
	if err != nil {
		return err
	}
	return statefile.Decode(text, new(any))
}

// rewrite makes a damaged file again. The caller holds its mutex.
func (r *FileRegister) rewrite(ctx context.Context, name string, d auxfile.Damage) error {
	path := filepath.Join(r.dir, name)
	if name == lockFile {
		return auxfile.Overwrite(path, lockText())
	}
	if text := r.recall(name); text != nil {
		return r.replace(name, text)
	}
	return auxfile.FromCache(path)(ctx, d)
}
