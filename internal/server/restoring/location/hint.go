package location

import (
	"errors"
	"fmt"

	"github.com/zeoraid/raidstorage/archive"
)

// Refusal reports that a command cannot do what was asked with a location, so that a retry is
// pointless.
type Refusal struct {
	Err  error
	Hint string // advice for the operator; may be empty
}

// Refuse returns a [*Refusal] with a hint and a formatted error.
func Refuse(hint, format string, args ...any) error {
	return &Refusal{Err: fmt.Errorf(format, args...), Hint: hint}
}

func (r *Refusal) Error() string { return r.Err.Error() }
func (r *Refusal) Unwrap() error { return r.Err }

// Hint returns the advice of a [*Refusal] or of an archive's error, or "" if there is none.
func Hint(err error) string {
	if r, ok := errors.AsType[*Refusal](err); ok {
		return r.Hint
	}
	return archive.Hint(err)
}
