package main

import (
	"context"
	"os"
	"strings"
	"testing"
	"time"
)

// awaitStatusAt waits until the status at an admin address contains text, and returns the exit status.
func awaitStatusAt(t *testing.T, admin, text string) int {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	again := time.NewTicker(50 * time.Millisecond)
	defer again.Stop()
	var last string
	for {
		status, out, errors := runContext(ctx, "status", "-admin", admin)
		if strings.Contains(out, text) {
			return status
		}
		if ctx.Err() == nil || last == "" { // an interrupted command reports only the deadline
			last = out + errors
		}
		select {
		case <-again.C:
		case <-ctx.Done():
			t.Fatalf("the status at %s lacks %q: %s", admin, text, last)
		}
	}
}

// addKey adds a line to the section that begins with header in a configuration file.
func addKey(t *testing.T, path, header, line string) {
	t.Helper()
	text, err := os.ReadFile(path)
	if err == nil {
		err = os.WriteFile(path, []byte(strings.Replace(string(text), header, header+"\n"+line, 1)), 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}
}
