package compat

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/monitor"
)

// TestOnEvent checks the arguments and environment of the on-event program. It is not
// parallel: a script cannot be executed while a concurrent fork holds it open for writing.
func TestOnEvent(t *testing.T) {
	script := filepath.Join(t.TempDir(), "on-event")
	const text = `#!/bin/sh
{ echo "arguments: $*"; env | grep '^ZEORAID_'; } >"$0.tmp" && mv "$0.tmp" "$0.$3"
`
	if err := os.WriteFile(script, []byte(text), 0o700); err != nil {
		t.Fatal(err)
	}
	c := newControlled(t)
	if err := c.mirror.Disable(t.Context(), "a", "maintenance"); err != nil {
		t.Fatal(err)
	}
	m, err := monitor.New(monitor.Config{Mirror: c.mirror, Name: "main", Program: script, Settle: time.Millisecond})
	if err != nil {
		t.Fatal(err)
	}
	defer m.Close()
	eventually(t, "the call about backend a", func() bool {
		_, err := os.Stat(script + ".a")
		return err == nil
	})
	lines := listing(t, script+".a")
	for i, line := range lines {
		if name, _, _ := strings.Cut(line, "="); slices.Contains([]string{"ZEORAID_REASON", "ZEORAID_TEXT", "ZEORAID_TIME"}, name) {
			lines[i] = name // the wording may change
		}
	}
	keep(t, "event", lines)
}
