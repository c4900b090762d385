package main

import (
	"bufio"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/storage"
)

// newTerminal returns both ends of a pseudo-terminal with the given width.
func newTerminal(t *testing.T, columns uint16) (screen, tty *os.File) {
	t.Helper()
	screen, err := os.OpenFile("/dev/ptmx", os.O_RDWR, 0)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { screen.Close() })
	n, err := unix.IoctlGetInt(int(screen.Fd()), unix.TIOCGPTN)
	if err != nil {
		t.Fatal(err)
	}
	if err := unix.IoctlSetPointerInt(int(screen.Fd()), unix.TIOCSPTLCK, 0); err != nil {
		t.Fatal(err)
	}
	if tty, err = os.OpenFile(fmt.Sprintf("/dev/pts/%d", n), os.O_RDWR|unix.O_NOCTTY, 0); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { tty.Close() })
	if err := unix.IoctlSetWinsize(int(tty.Fd()), unix.TIOCSWINSZ, &unix.Winsize{Row: 24, Col: columns}); err != nil {
		t.Fatal(err)
	}
	return screen, tty
}

// A terminal gets a table, and all other outputs get the unchanged one-line status.
func TestStatusOnATerminal(t *testing.T) {
	t.Parallel()
	c := newMirror(t, 1)
	if err := c.mirror.Disable(t.Context(), "b", "a new disk"); err != nil {
		t.Fatal(err)
	}
	url := serveAdmin(t, map[string]*raidstorage.Mirror{"main": c.mirror})
	screen, tty := newTerminal(t, 100)
	shown := make(chan string)
	go func() {
		var text string
		for lines := bufio.NewScanner(screen); lines.Scan() && lines.Text() != "end"; {
			text += lines.Text() + "\n"
		}
		shown <- text
	}()
	status := run(t.Context(), []string{"status", "-admin", url}, tty, tty)
	fmt.Fprintln(tty, "end")
	text := <-shown
	for _, want := range []string{
		"mirror main is degraded: 1 of 2 backends in sync\n",
		"\nBACKEND  LOCATION  ROLE  STATE     LAG ",
		"\na                  full  in sync   none",
		"\nb                  full  disabled  none",
		"b: disabled for 0 s: a new disk\nto return it to service, run:\n  zeoraid recover b -wait -admin " + url + "\n",
	} {
		if !strings.Contains(text, want) {
			t.Errorf("status %d, without %q:\n%s", status, want, text)
		}
	}
	if status != exitFindings {
		t.Errorf("exit status %d", status)
	}
	if _, line, _ := runCommand(t, "status", "-admin", url); line != "degraded: mirror main: 1 of 2 backends in sync, b disabled (b: a new disk) | 'main_in_sync'=1;;;0;2\n" {
		t.Errorf("elsewhere: %q", line)
	}
}

// A line that wraps is not overwritten by the next one, so the terminal scrolls.
func TestProgressFitsTheTerminal(t *testing.T) {
	t.Parallel()
	screen, tty := newTerminal(t, 80)
	lines := bufio.NewScanner(screen)
	now := time.Unix(0, 0)
	e := env{stderr: tty, terminal: true, now: func() time.Time { now = now.Add(time.Second); return now }}
	for want, draw := range map[string]func(){
		"] 25% of 210 MB copied, 2.1 MB/s, about 61 s left": func() {
			e.newProgress("recover second", false).message(admin.Message{Type: admin.TypeProgress,
				Recovery: &admin.Recovery{Bytes: 50 << 20, BytesToDo: 150 << 20, Rate: 2 << 20, Left: storage.Duration(61 * time.Second)}})
		},
		"] comparing comparing": func() {
			e.newProgress("pack", false).message(admin.Message{Type: admin.TypeProgress, Text: strings.Repeat("comparing ", 20), Pack: &admin.Pack{}})
		},
		"/Data.fs: 50% of 210 MB": func() { e.newProgress(strings.Repeat("/directory", 10)+"/Data.fs", false).update(100<<20, 200<<20) },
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
