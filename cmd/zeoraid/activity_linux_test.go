package main

import (
	"bufio"
	"bytes"
	"fmt"
	"strings"
	"testing"
	"time"
)

func TestSilentCommandShowsThatItWorks(t *testing.T) {
	t.Parallel()
	const working = eraseLine + "log: working for 60 s" + eraseLine
	for _, c := range []struct {
		flags, before string
		after         time.Duration
		want          string
	}{
		{"", "", time.Minute, working},
		{"", eraseLine, time.Minute, eraseLine + working},
		{"", "", 0, ""},
		{"-quiet", "", time.Minute, ""},
		{"-follow", "", time.Minute, ""},
		{"-json", "", time.Minute, ""},
		{"", "Continue? ", time.Minute, "Continue? "},
	} {
		screen, tty := newTerminal(t, 80)
		e := newEnv(tty, tty).withActivity(tty)
		set := e.newFlagSet("zeoraid log", "", "")
		set.Bool("quiet", false, "")
		set.Bool("follow", false, "")
		set.Bool("json", false, "")
		e.parse(set, strings.Fields(c.flags), 0, 0)
		fmt.Fprint(e.stderr, c.before)
		e.activity.draw(e.activity.start.Add(c.after))
		fmt.Fprintln(e.stdout, "result")
		if got, _ := bufio.NewReader(screen).ReadString('\n'); got != c.want+"result\r\n" || terminalWidth(e.stdout) != 80 {
			t.Errorf("%+v: %q", c, got)
		}
	}
}

func TestBackupVerifyShowsProgressOnlyOnATerminal(t *testing.T) {
	t.Parallel()
	d := t.TempDir()
	siteWithDeletedFolder(t, d+"/a.fs", d+"/a")
	backup := emptyArchive(t, d+"/archive", nil)
	runExpecting(t, exitClean, "", "copy", d+"/a.fs", "-blob-dir", d+"/a", backup)
	verify := func(terminal bool, flags ...string) string {
		var out, errs bytes.Buffer
		now := time.Now()
		tick := func() time.Time {
			now = now.Add(time.Minute)
			return now
		}
		e := env{stdout: &out, stderr: &errs, terminal: terminal, now: tick}
		if status := e.backupVerify(t.Context(), append(flags, backup)); status != exitClean {
			t.Fatalf("status %d: %s", status, &errs)
		}
		return errs.String()
	}
	shown := verify(true, "-full")
	for _, step := range []string{"restoring transactions: 50%", "hashing blobs: 100%", "reading earlier transactions: 1"} {
		if !strings.Contains(shown, step) || !strings.HasSuffix(shown, eraseLine) {
			t.Errorf("without %q, or not erased: %q", step, shown)
		}
	}
	if shown := verify(false) + verify(true, "-quiet") + verify(true, "-json"); shown != "" {
		t.Errorf("cron, -quiet or -json gets %q", shown)
	}
}
