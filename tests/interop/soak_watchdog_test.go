//go:build interop

package interop_test

import (
	"context"
	"fmt"
	"io"
	"os/exec"
	"strings"
	"syscall"
	"testing"
)

// watchdog is a shell that kills the servers when the test process exits for any reason. Cleanup
// functions do not run if a test is interrupted or times out.
type watchdog struct{ in io.Writer }

func startWatchdog(ctx context.Context, t *testing.T) *watchdog {
	t.Helper()
	// Each line lists the processes that are currently running.
	cmd := exec.Command("sh", "-c", `while read -r all; do now=$all; done; for p in $now; do kill -9 "-$p"; done 2>/dev/null; :`)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} // shields it from an interrupt
	in, err := cmd.StdinPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		in.Close()
		if err := cmd.Wait(); err != nil {
			t.Errorf("watchdog: %v", err)
		}
	})
	return &watchdog{in: in}
}

// list sends the watchdog the processes that are running.
func (w *watchdog) list(s *soak) {
	var pids []string
	add := func(p *process) {
		if p == nil {
			return
		}
		select {
		case <-p.Done():
		default:
			pids = append(pids, fmt.Sprint(p.Pid()))
		}
	}
	add(s.serve)
	add(s.runzeo.process)
	if s.family != nil {
		for _, c := range s.family.clients {
			add(c.process)
		}
	}
	if _, err := io.WriteString(w.in, strings.Join(pids, " ")+"\n"); err != nil {
		s.t.Fatal(err)
	}
}
