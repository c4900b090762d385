//go:build !linux

package tempdir

import "os"

func space(*os.File) (free, size uint64) { return ampleFree, ampleFree }
