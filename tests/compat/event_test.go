package compat

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/monitor"
)

// TestOnEvent checks the arguments and environment of the on-event program. It is not
// parallel: a script cannot be executed while a concurrent fork holds it open for writing.
func TestOnEvent(t *testing.T) { synctest.Test(t, testOnEvent) }

func testOnEvent(t *testing.T) {
	script := filepath.Join(t.TempDir(), "on-event")
	text := testutil.Script(`{ echo "arguments: $*"; env | grep '^ZEORAID_'; } >"$0.tmp" && mv "$0.tmp" "$0.$1.$3"`)
	testutil.Must(t, os.WriteFile(script, []byte(text), 0o700))
	c := newAdminFixture(t)
	testutil.Must(t, c.mirror.Disable(t.Context(), "a", "maintenance"))
	m, err := monitor.New(monitor.Config{Mirror: c.mirror, Name: "main", Program: script})
	testutil.Must(t, err)
	defer m.Close()
	call := func(event, backend string) []string {
		time.Sleep(5 * time.Minute) // simulated time, which stands still while the program runs
		lines := listing(t, script+"."+event+"."+backend)
		for i, line := range lines {
			if name, _, _ := strings.Cut(line, "="); slices.Contains([]string{"ZEORAID_REASON", "ZEORAID_TEXT", "ZEORAID_TIME"}, name) {
				lines[i] = name // the wording may change
			}
		}
		return lines
	}
	keep(t, "event", call("member-disabled", "a"))

	c.mirror.SetWarning(raidstorage.Warning{Kind: "damage-found", Backend: "b", Message: "a message"})
	lines := prefixed("raised: ", call("warning", "b"))
	c.mirror.ClearWarning("damage-found", "b")
	keep(t, "warning-events", append(lines, prefixed("cleared: ", call("warning-cleared", "b"))...))
}
