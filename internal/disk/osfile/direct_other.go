//go:build !linux

package osfile

import (
	"errors"
	"os"
)

func reopenDirect(*os.File) *os.File { return nil }

func preadOnce(*os.File, []byte, int64) (int, error) { return 0, errors.ErrUnsupported }
