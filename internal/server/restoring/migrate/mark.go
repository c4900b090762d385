package migrate

import (
	"errors"
	"io/fs"
	"log/slog"
	"os"

	"github.com/zeoraid/raidstorage/internal/format/statefile"
)

// MarkMirrored creates the copy beside a data file, unless that exists or the data file does not. It shows to a start
// without the state directory that the file has belonged to a mirror (rule S3). A failure is only logged, because a
// backend on a full disk must still open.
func MarkMirrored(path string, logger *slog.Logger) {
	if _, err := os.Lstat(path + copySuffix); !errors.Is(err, fs.ErrNotExist) {
		return
	}
	text, err := statefile.Encode(dataState{Standalone: true}) // without a time, it supersedes no other copy
	if err == nil {
		err = writeCopy(path, text)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		logger.Warn("cannot create the notes beside a data file; will retry when it is next opened", "path", path+copySuffix, "err", err)
	}
}
