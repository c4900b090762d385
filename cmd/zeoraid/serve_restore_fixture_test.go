package main

import (
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

func awaitCondition(t *testing.T, what string, holds func() bool) {
	t.Helper()
	testutil.Eventually(t, time.Minute, 20*time.Millisecond, what, holds)
}
