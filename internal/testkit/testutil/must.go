package testutil

import (
	"errors"
	"testing"
)

// Must ends the test unless all errors are nil.
func Must(t testing.TB, errs ...error) {
	if err := errors.Join(errs...); err != nil {
		t.Helper()
		t.Fatal(err)
	}
}
