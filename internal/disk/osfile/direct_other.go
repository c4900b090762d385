//go:build !linux

package osfile

import (
	"errors"
	"os"
	"syscall"
)

const errUnclean = syscall.EIO

func reopen(*os.File, bool) *os.File { return nil }

func openDirect(string) *os.File { return nil }

func preadOnce(*os.File, []byte, int64) (int, error) { return 0, errors.ErrUnsupported }
