//go:build interop

package interop_test

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

func TestShowSurvivesOversizedRecords(t *testing.T) {
	t.Parallel()
	for _, kind := range []string{"expanding", "cyclic", "long", "dense", "many"} {
		t.Run(kind, func(t *testing.T) {
			file := t.TempDir() + "/Data.fs"
			tids := strings.Fields(must(t, ".", testutil.Python(t), "-B", "testdata/oversized.py", file, kind))
			past := " -before " + tids[3]
			for args, want := range map[string]string{
				"pages/0" + past:              tids[2],
				"pages/0/value" + past:        tids[2],
				"pages/0/title -history":      `"new":"title1"`,
				"pages/0/value -history":      tids[1],
				"pages/0 -history":            `"created":true`,
				"-all" + past:                 "reached2",
				"-mentions persistent" + past: "reached2",
				"-changes " + tids[2]:         "reached2",
				"-follow -after " + tids[2]:   "reached3",
			} {
				checkShowWithinMemory(t, file, args, want)
			}
		})
	}
}

// checkShowWithinMemory checks that a line has want near its start. It kills the command at 1 GiB.
func checkShowWithinMemory(t *testing.T, file, args, want string) {
	program := build(t.Context(), t)
	ctx, kill := context.WithTimeout(t.Context(), 5*time.Minute)
	defer kill()
	cmd := command(ctx, program, append([]string{"show", file}, strings.Fields(args)...)...)
	cmd.Env = append(os.Environ(), "GOMAXPROCS=8", "GOGC=100") // the most workers
	out, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	printed := make(chan bool)
	go func() {
		found := false
		for lines, continued := bufio.NewReaderSize(out, 64<<10), false; ; {
			part, more, err := lines.ReadLine()
			if err != nil {
				printed <- found
				return
			}
			if !continued && bytes.Contains(part, []byte(want)) {
				if found = true; strings.HasPrefix(args, "-follow") {
					cmd.Process.Signal(os.Interrupt)
				}
			}
			continued = more
		}
	}()
	for peak, tick := 0, time.Tick(10*time.Millisecond); ; {
		select {
		case <-tick:
			status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", cmd.Process.Pid))
			_, kilobytes, _ := strings.Cut(string(status), "VmHWM:")
			if fmt.Sscan(kilobytes, &peak); peak > 1<<20 {
				kill()
			}
		case found := <-printed:
			cmd.Wait()
			status := cmd.ProcessState.ExitCode()
			t.Logf("show %s: %d MiB, exit status %d", args, peak>>10, status)
			if !found || peak > 1<<20 || status != 0 && status != 2 {
				t.Errorf("show %s has not printed %s and ended within 1 GiB", args, want)
			}
			return
		}
	}
}
