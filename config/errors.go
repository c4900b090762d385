package config

import (
	"fmt"
	"strings"
)

// Fault is a single problem in a configuration file.
type Fault struct {
	Pos
	Message string
	// Hint suggests a correction. It may be empty.
	Hint string
}

// String formats the fault as "file:line: message; hint".
func (f Fault) String() string {
	s := f.Message
	if f.Line > 0 {
		s = fmt.Sprintf("%s:%d: %s", f.File, f.Line, s)
	} else if f.File != "" {
		s = f.File + ": " + s
	}
	if f.Hint != "" {
		s += "; " + f.Hint
	}
	return s
}

// Error lists all problems of a configuration, in file order.
type Error struct {
	Faults []Fault // at least one
	// Err is the underlying error if the file could not be read.
	Err error
	// Late reports whether missing directories are the only problem. Their disks may be mounted later.
	Late bool
}

// Error returns one line for each fault.
func (e *Error) Error() string {
	lines := make([]string, len(e.Faults))
	for i, f := range e.Faults {
		lines[i] = f.String()
	}
	return strings.Join(lines, "\n")
}

func (e *Error) Unwrap() error { return e.Err }
