//go:build long && unix

package hosttest

import (
	"bufio"
	"context"
	"errors"
	"io"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

func shell(commands string) *exec.Cmd {
	return exec.Command("/bin/sh", "-c", testutil.Script(commands))
}

func TestUnexpectedExitIsReportedWithItsOutput(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	p := Start(t, shell("echo out; echo err >&2; exit 3"))
	if err := p.AwaitExit(ctx); err != nil {
		t.Fatal(err)
	}
	for name, err := range map[string]error{"Wait": p.Wait(ctx), "Stop": p.Stop(ctx), "Kill": p.Kill(ctx), "AwaitListener": p.AwaitListener(ctx, "127.0.0.1:0")} {
		if exit, ok := errors.AsType[*exec.ExitError](err); !ok || exit.ExitCode() != 3 || !strings.Contains(err.Error(), "out\nerr\n") {
			t.Errorf("%s: got %v, want the status and the output", name, err)
		}
	}
}

func TestChildOutlivesKillButNotClose(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	out, in, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer out.Close()
	cmd := shell("sleep 600 & echo started; wait")
	cmd.Stdout, cmd.Stderr = in, in
	p := Start(t, cmd)
	if err := errors.Join(in.Close(), out.SetDeadline(time.Now().Add(time.Minute))); err != nil {
		t.Fatal(err)
	}
	if _, err := bufio.NewReader(out).ReadString('\n'); err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(p.Kill(ctx), p.SignalGroup(0), p.Close()); err != nil {
		t.Fatal(err)
	}
	if _, err := io.ReadAll(out); err != nil {
		t.Errorf("the child still has the pipe: %v", err)
	}
	if err := p.SignalGroup(0); !errors.Is(err, syscall.ESRCH) {
		t.Errorf("a signal after Close: got %v, want ESRCH", err)
	}
}
