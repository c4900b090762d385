//go:build !unix

package netio

import "errors"

const supported = false

func write(uintptr, []byte) (int, error) { return 0, errors.ErrUnsupported }

func read(uintptr, []byte) (int, error) { return 0, errors.ErrUnsupported }

func classify(error) (none, again bool) { return false, false }
