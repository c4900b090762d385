//go:build !long

package cluster_test

import (
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// With the tag long, watchdog_test.go has a TestMain that also runs watchdogs and their servers.
func TestMain(m *testing.M) { testutil.RunWithLeakCheck(m) }
