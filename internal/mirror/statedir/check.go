package statedir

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
	"github.com/zeoraid/raidstorage/internal/mirror/mirrorstate"
)

// knownFile is a file as a Dir has last read or written it, so that a bad sector loses nothing.
type knownFile struct {
	info fs.FileInfo
	text []byte
}

// remember records the intact text of the named file. The caller holds that file's mutex.
func (d *Dir) remember(name string, text []byte) {
	if info, err := os.Stat(filepath.Join(d.path, name)); err == nil {
		d.known.Store(name, knownFile{info, text})
	} else {
		d.known.Delete(name)
	}
}

// recall returns that text, or nil if something else has changed the file since.
func (d *Dir) recall(name string) []byte {
	stored, _ := d.known.Load(name)
	k, ok := stored.(knownFile)
	now, err := os.Stat(filepath.Join(d.path, name))
	if !ok || err != nil || !os.SameFile(k.info, now) || !k.info.ModTime().Equal(now.ModTime()) {
		return nil
	}
	return k.text
}

// Check verifies the files of the state directory, including those that other packages keep there. It
// selects them by name, because the directory may also hold the databases.
func (d *Dir) Check(ctx context.Context, timeout time.Duration, report func(heal.Fault)) error {
	entries, err := diskguard.Call(ctx, d.disk, timeout, func() ([]os.DirEntry, error) { return os.ReadDir(d.path) }, nil)
	if err != nil {
		return err
	}
	var files []auxfile.File
	for _, e := range entries {
		name := e.Name()
		if name != mirrorstate.LockFile && name != mirrorstate.GrowthFile && !strings.HasSuffix(name, ".json") {
			continue
		}
		f := auxfile.File{Path: filepath.Join(d.path, name), Rewrite: func(ctx context.Context, damage auxfile.Damage) error {
			ctx, cancel := context.WithTimeout(ctx, timeout)
			defer cancel()
			return d.locked(ctx, name, func() error { return d.rewrite(ctx, name, damage) })
		}}
		if _, own := d.known.Load(name); own {
			f.Validate = validateStateFile
		}
		files = append(files, f)
	}
	return auxfile.Checker{Disk: d.disk, Timeout: timeout, Report: report}.Check(ctx, files...)
}

func validateStateFile(r io.Reader, _ int64) error {
	text, err := io.ReadAll(r)
	if err != nil {
		return err
	}
	return statefile.Decode(text, new(any))
}

// rewrite makes a damaged file again. The caller holds its mutex.
func (d *Dir) rewrite(ctx context.Context, name string, damage auxfile.Damage) error {
	path := filepath.Join(d.path, name)
	if name == mirrorstate.LockFile {
		return auxfile.Overwrite(path, lockText())
	}
	if text := d.recall(name); text != nil {
		return d.replace(name, text)
	}
	return auxfile.FromCache(path)(ctx, damage)
}
