//go:build long

package main

import (
	"strings"
	"testing"
)

// awaitStatusText waits until zeoraid status has the exit status, and prints text.
func awaitStatusText(t *testing.T, s *server, status int, text string) {
	t.Helper()
	awaitCondition(t, "a status with "+text, func() bool {
		got, out, errs := runContext(t.Context(), "status", "-admin", s.admin)
		return got == status && strings.Contains(out+errs, text)
	})
}
