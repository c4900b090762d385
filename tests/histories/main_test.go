//go:build !long && !interop

package histories_test

import (
	"testing"

	"go.uber.org/goleak"
)

// With the tags, kill_child_test.go has a TestMain that also runs the processes to be killed.
func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }
