//go:build !long

package monitor_test

import (
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// With the tag long, program_test.go has a TestMain that also runs the on-event program.
func TestMain(m *testing.M) { testutil.RunWithLeakCheck(m) }
