//go:build !unix

package main

import (
	"io"
	"os"
)

func terminalWidth(w io.Writer) int {
	if isTerminal(w) {
		return 80
	}
	return 0
}

func inForeground(f *os.File) bool { return isTerminal(f) }
