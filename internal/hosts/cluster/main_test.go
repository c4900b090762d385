//go:build !long

package cluster_test

import (
	"testing"

	"go.uber.org/goleak"
)

// With the tag long, watchdog_test.go has a TestMain that also runs watchdogs and their servers.
func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }
