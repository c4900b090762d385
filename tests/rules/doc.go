// Package rules contains only tests. They enforce the architecture: which packages may import
// which, how long files, functions and lines may be, that goroutines are checked for leaks, what
// package state exists, and which names are documented. They also check the manual against the code.
package rules
