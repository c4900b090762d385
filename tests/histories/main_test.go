//go:build !long && !interop

package histories_test

import (
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// With the tags, kill_child_test.go has a TestMain that also runs the processes to be killed.
func TestMain(m *testing.M) { testutil.RunWithLeakCheck(m) }
