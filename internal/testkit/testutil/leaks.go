package testutil

import (
	"context"
	"fmt"
	"os"
	"testing"
	"time"

	"go.uber.org/goleak"
)

// RunWithLeakCheck runs the tests and exits. It fails them if they leave a goroutine behind. Call it from TestMain.
//
// Unlike goleak.VerifyTestMain, which waits for less than half a second, it gives a goroutine time to return on a busy machine.
func RunWithLeakCheck(m *testing.M) {
	if status := m.Run(); status != 0 {
		os.Exit(status)
	}
	find := func() error { return goleak.Find() }
	if err := Retry(context.Background(), 30*time.Second, 100*time.Millisecond, find); err != nil {
		fmt.Fprintln(os.Stderr, "the tests have passed, but goleak", err)
		os.Exit(1)
	}
	os.Exit(0)
}
