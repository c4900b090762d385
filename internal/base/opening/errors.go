package opening

import "strings"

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
