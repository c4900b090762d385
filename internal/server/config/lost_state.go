package config

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/zeoraid/raidstorage/internal/call/limits"
	"github.com/zeoraid/raidstorage/internal/state/statekinds"
	"github.com/zeoraid/raidstorage/internal/text/plaintext"
	"github.com/zeoraid/raidstorage/storage"
)

// MayBeUnmounted returns the error of an empty backend, given the data file that has belonged to a mirror.
func MayBeUnmounted(mirrored string) error {
	return fmt.Errorf("it is missing or empty, and the state directory has no membership record, but %s shows that the mirror has "+
		"run before; unless the backend is new, mount its disk, which may have later commits", plaintext.Line(mirrored+statekinds.NotesSuffix))
}

// emptyBackends announces the refusal of a first start, while an old server may still be running. It only warns,
// because the file is right for a forced start.
func (c checker) emptyBackends(name string, m *Mirror) {
	for _, v := range m.Members {
		f, isFile := v.Kind.(*FileStorage)
		if !isFile || f.Path == "" || v.Role != storage.RoleFull {
			continue
		}
		if isEmpty, _ := inspect(c, f.Path, func() (bool, error) { return OpensEmpty(f), nil }); !isEmpty { // a hang has been reported
			continue
		}
		if mirrored := Migrating(m, name).MirroredFile(); mirrored != "" {
			c.key(c.warn, v.Pos, "path", fmt.Errorf("%s: %w; otherwise the first start needs -force", plaintext.Line(f.Path), MayBeUnmounted(mirrored)))
		}
	}
}

// OpensEmpty reports whether an open would create the data file, or find no transaction in it.
func OpensEmpty(f *FileStorage) bool {
	info, err := os.Stat(f.Path)
	if errors.Is(err, fs.ErrNotExist) {
		return f.MakeDirs || mayExist(filepath.Dir(f.Path))
	}
	return err == nil && info.Size() <= limits.EmptyFileBytes
}
