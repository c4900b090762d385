//go:build !long

package monitor_test

import (
	"testing"

	"go.uber.org/goleak"
)

// With the tag long, program_test.go has a TestMain that also runs the on-event program.
func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }
