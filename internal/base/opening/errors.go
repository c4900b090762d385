package opening

import "strings"

// StorageError reports which storage of a configuration has failed to open.
type StorageError struct {
	Name string
	Err  error
}

func (e *StorageError) Error() string { return "storage " + e.Name + ": " + e.Err.Error() }
func (e *StorageError) Unwrap() error { return e.Err }

// RefusedError reports which mirrors of a leader have refused to start. Err is the error of the first
// mirror that has failed.
type RefusedError struct {
	Mirrors []string
	Err     error
}

func (e *RefusedError) Error() string { return e.Err.Error() }
func (e *RefusedError) Unwrap() error { return e.Err }

// LossError reports a start that was refused because it would give up more data than the operator has
// accepted. It ends a request for a forced takeover, which must not take effect later.
type LossError struct {
	Reason string
	Hints  []string // advice for the operator, one line each
}

func (e *LossError) Error() string { return strings.Join(e.Lines(), "; ") }

// Lines returns the reason and the hints.
func (e *LossError) Lines() []string { return append([]string{e.Reason}, e.Hints...) }
