// Package advice attaches a hint for the operator to an error.
package advice

import "errors"

type hintedError struct {
	error
	hint string
}

func (e *hintedError) Unwrap() error { return e.error }
func (e *hintedError) Hint() string  { return e.hint }

// With returns an error that wraps err, has the same text, and carries a hint.
func With(err error, hint string) error { return &hintedError{err, hint} }

// Of returns the outermost hint that err carries, or "".
func Of(err error) string {
	type hinted interface {
		error
		Hint() string
	}
	if e, ok := errors.AsType[hinted](err); ok {
		return e.Hint()
	}
	return ""
}
