package location

import (
	"errors"
	"io"
	"os"
	"path/filepath"

	"github.com/zeoraid/raidstorage/internal/text/cmdline"
	"github.com/zeoraid/raidstorage/storage"
)

// explainBackupFile replaces err if it calls a file damaged that is merely compressed, or an increment of repozo.
func explainBackupFile(path string, err error) error {
	if corrupt, ok := errors.AsType[*storage.CorruptError](err); !ok || corrupt.Offset != 0 {
		return err
	}
	restore := "restore the backup to a new file, and use that: " + cmdline.Other("repozo", "-R", "-r", cmdline.Path(filepath.Dir(path)), "-o", "restored.fs")
	switch extension := filepath.Ext(path); {
	case extension == ".deltafs" || extension == ".deltafsz":
		return Refuse(restore, "%s is an incremental backup of repozo, not a Data.fs", path)
	case !isGzip(path):
		return err
	case extension == ".fsz":
		return Refuse(restore, "%s is a compressed backup of repozo, not a Data.fs", path)
	}
	return Refuse("decompress it first", "%s is a gzip file, not a Data.fs", path)
}

func isGzip(path string) bool {
	f, err := os.Open(path)
	if err != nil {
		return false
	}
	defer f.Close()
	var magic [3]byte
	_, err = io.ReadFull(f, magic[:])
	return err == nil && string(magic[:]) == "\x1f\x8b\x08"
}
