package main

import (
	"errors"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

func must(t *testing.T, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

func awaitCondition(t *testing.T, what string, holds func() bool) {
	t.Helper()
	testutil.Eventually(t, time.Minute, 20*time.Millisecond, what, holds)
}
