// Package multi collects the errors of several backends in one error. Its text is a single line,
// which suits logs, membership records and status output.
package multi

import (
	"strings"

	"github.com/hashicorp/go-multierror"
)

// Append appends err to errs, which may be nil.
func Append(errs *multierror.Error, err error) *multierror.Error {
	if errs == nil {
		errs = &multierror.Error{ErrorFormat: oneLine}
	}
	return multierror.Append(errs, err)
}

// Values returns the errors in failed as one error, or nil if there are none.
func Values[K comparable](failed map[K]error) error {
	var errs *multierror.Error
	for _, err := range failed {
		errs = Append(errs, err)
	}
	return errs.ErrorOrNil()
}

func oneLine(all []error) string {
	lines := make([]string, len(all))
	for i, err := range all {
		lines[i] = err.Error()
	}
	return strings.Join(lines, "; ")
}
