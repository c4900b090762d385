package filestorage

import (
	"errors"
	"fmt"
	"io/fs"
	"os"

	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/storage"
)

// maxNumbered bounds the search for a free name.
const maxNumbered = 1 << 20

// createNumbered creates the first file path.suffixN that does not exist yet.
func createNumbered(path, suffix string) (*os.File, error) {
	for i := range maxNumbered {
		f, err := osfile.CreateLike(fmt.Sprintf("%s.%s%d", path, suffix, i), os.O_RDWR|os.O_EXCL, path)
		if !errors.Is(err, fs.ErrExist) {
			return f, err
		}
	}
	return nil, &storage.InvalidError{Op: "keep " + suffix, Reason: "too many files with this suffix exist"}
}

func isMissing(err error) bool { return errors.Is(err, fs.ErrNotExist) }

// Default permissions. Files next to an existing data file inherit its permissions instead.
const privateFile = 0o600
