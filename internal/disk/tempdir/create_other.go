//go:build !linux

package tempdir

import (
	"os"

	"github.com/zeoraid/raidstorage/internal/disk/portablefs"
)

func createTemp(dir, pattern string) (*os.File, error) { return portablefs.CreateTemp(dir, pattern) }
