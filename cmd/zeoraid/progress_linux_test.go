package main

import (
	"bufio"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/admin"
)

// A line that wraps is not overwritten by the next one, so the terminal scrolls.
func TestProgressFitsTheTerminal(t *testing.T) {
	t.Parallel()
	screen, tty := newTerminal(t, 80)
	lines := bufio.NewScanner(screen)
	now := time.Unix(0, 0)
	e := env{stderr: tty, terminal: true, now: func() time.Time { now = now.Add(time.Second); return now }}
	for want, draw := range map[string]func(){
		"] 25% of 200.0 MiB, 2.0 MiB/s, 1m1s left": func() {
			e.progress("recover second", false).message(admin.Message{Type: admin.TypeProgress,
				Recovery: &admin.Recovery{Bytes: 50 << 20, BytesToDo: 150 << 20, Rate: 2 << 20, Left: 61 * time.Second}})
		},
		"] comparing comparing": func() {
			e.progress("pack", false).message(admin.Message{Type: admin.TypeProgress, Text: strings.Repeat("comparing ", 20), Pack: &admin.Pack{}})
		},
		"/Data.fs: 50% of 200 MiB": func() { e.progress(strings.Repeat("/directory", 10)+"/Data.fs", false).update(100<<20, 200<<20) },
	} {
		draw()
		fmt.Fprintln(tty)
		lines.Scan()
		if line := strings.TrimPrefix(lines.Text(), "\r\x1b[K"); len(line) >= 80 || !strings.Contains(line, want) {
			t.Errorf("%d columns, want fewer than 80 with %q:\n%s", len(line), want, line)
		}
	}
}

// Cron and systemd connect standard input to /dev/null, which is a character device but no terminal.
func TestOnlyTerminalsAreInteractive(t *testing.T) {
	t.Parallel()
	null, err := os.Open(os.DevNull)
	if err != nil {
		t.Fatal(err)
	}
	defer null.Close()
	if _, tty := newTerminal(t, 80); inForeground(null) || !inForeground(tty) {
		t.Errorf("%s: %v, terminal: %v", os.DevNull, inForeground(null), inForeground(tty))
	}
}
