//go:build !linux

package main

import "errors"

func supervise(string, []string) (status int, err error) {
	return 0, errors.New("the container runs only on Linux")
}
