package statedir

import (
	"context"
	"io/fs"
	"os"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage/internal/disk/diskguard"
	"github.com/zeoraid/raidstorage/internal/format/statefile"
	"github.com/zeoraid/raidstorage/internal/replica/auxfile"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/state/statekinds"
)

// knownFile is a file as a Dir has last read or written it, so that a bad sector or a lost disk loses nothing.
type knownFile struct {
	info fs.FileInfo // nil if the stored file may differ
	text []byte
}

// isCurrent reports whether now describes the same, unmodified file.
func (k knownFile) isCurrent(now fs.FileInfo) bool {
	return k.info != nil && os.SameFile(k.info, now) && k.info.ModTime().Equal(now.ModTime())
}

// remember records the intact text of the named file. The caller holds that file's mutex.
func (d *Dir) remember(name string, text []byte) {
	info, _ := os.Stat(d.file(name)) // nil after an error
	d.known.Store(name, knownFile{info, text})
}

func (d *Dir) knownFile(name string) knownFile {
	stored, _ := d.known.Load(name)
	k, _ := stored.(knownFile)
	return k
}

// remembered returns that text, or nil.
func (d *Dir) remembered(name string) []byte { return d.knownFile(name).text }

// recall is like remembered, but also returns nil if something else has changed the file since.
func (d *Dir) recall(name string) []byte {
	k := d.knownFile(name)
	if now, err := os.Stat(d.file(name)); err != nil || !k.isCurrent(now) {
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
		if name != statekinds.LockFile && name != statekinds.GrowthFile && !strings.HasSuffix(name, ".json") {
			continue
		}
		f := auxfile.File{Path: d.file(name), Rewrite: func(ctx context.Context, damage auxfile.Damage) error {
			ctx, cancel := context.WithTimeout(ctx, timeout)
			defer cancel()
			return d.locked(ctx, name, func() error { return d.rewrite(ctx, name, damage) })
		}}
		if _, own := d.known.Load(name); own {
			f.Validate = statefile.Validate
		}
		files = append(files, f)
	}
	return auxfile.Checker{Disk: d.disk, Timeout: timeout, Report: report}.Check(ctx, files...)
}

// rewrite makes a damaged file again. The caller holds its mutex.
func (d *Dir) rewrite(ctx context.Context, name string, damage auxfile.Damage) error {
	path := d.file(name)
	if name == statekinds.LockFile {
		return auxfile.Overwrite(path, lockText())
	}
	if text := d.recall(name); text != nil {
		return d.replace(name, text)
	}
	return auxfile.FromCache(path)(ctx, damage)
}
