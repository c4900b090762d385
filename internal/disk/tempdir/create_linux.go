package tempdir

import (
	"cmp"
	"errors"
	"io/fs"
	"math/rand/v2"
	"os"
	"strconv"
	"strings"

	"github.com/zeoraid/raidstorage/internal/disk/osfile"
)

// createTemp is like [os.CreateTemp], but does not try to make the file pollable. Each uploaded blob gets such a file.
func createTemp(dir, pattern string) (*os.File, error) {
	path := strings.TrimSuffix(cmp.Or(dir, os.TempDir()), "/") + "/"
	prefix, suffix, _ := strings.Cut(pattern, "*")
	number := strconv.FormatUint(uint64(rand.Uint32()), 10)
	f, err := osfile.OpenRegular(path+prefix+number+suffix, os.O_RDWR|os.O_CREATE|os.O_EXCL, 0o600)
	if errors.Is(err, fs.ErrExist) {
		return os.CreateTemp(dir, pattern)
	}
	return f, err
}
