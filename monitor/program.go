package monitor

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage/internal/text/plaintext"
)

// maxText bounds, in bytes, each text that is passed to the program, and the output that is logged.
const maxText = 2000

// killTimeout is how long a killed program may take to exit. It may never exit if it is blocked on
// a hung disk.
const killTimeout = 2 * time.Second

// runProgram runs the program for an alert. After ProgramTimeout, it kills the program and its
// child processes.
func (m *Monitor) runProgram(ctx context.Context, program string, n News) error {
	ctx, cancel := context.WithTimeout(ctx, m.cfg.ProgramTimeout)
	defer cancel()
	args := []string{n.Event, safeArg(m.cfg.Name)}
	if n.Member != "" {
		args = append(args, safeArg(n.Member))
	}
	cmd := command(ctx, program, args)
	cmd.Env = append(environment(),
		"ZEORAID_EVENT="+n.Event,
		"ZEORAID_MIRROR="+safeText(m.cfg.Name),
		"ZEORAID_MEMBER="+safeText(n.Member),
		"ZEORAID_CONDITION="+n.Condition,
		"ZEORAID_REASON="+safeText(n.Reason),
		"ZEORAID_TEXT="+safeText(fmt.Sprintf("mirror %s is %s: %v", m.cfg.Name, n.Condition, n)),
		"ZEORAID_TIME="+time.Now().Format(time.RFC3339),
	)
	if n.Warning != "" {
		cmd.Env = append(cmd.Env, "ZEORAID_WARNING="+safeText(n.Warning))
	}
	return m.await(ctx, func() error { return runCommand(ctx, cmd, program) })
}

// errProgramBlocked reports that the program was not started.
var errProgramBlocked = errors.New("the previous run of the program is blocked on disk I/O and cannot be killed")

// await returns the result of call, or abandons it killTimeout after ctx is done. No other call
// starts until an abandoned one has returned.
func (m *Monitor) await(ctx context.Context, call func() error) error {
	select {
	case m.programSlot <- struct{}{}:
	default:
		return errProgramBlocked
	}
	ended := make(chan error, 1)
	go func() {
		err := call()
		<-m.programSlot
		ended <- err
	}()
	select {
	case err := <-ended:
		return err
	case <-ctx.Done():
	}
	select {
	case err := <-ended:
		return err
	case <-time.After(killTimeout):
		return errors.New("the program timed out and cannot be killed: it is blocked on disk I/O")
	}
}

// runCommand runs cmd, which executes program, and describes its failure.
func runCommand(ctx context.Context, cmd *exec.Cmd, program string) error {
	var output prefixWriter
	cmd.Stdout, cmd.Stderr = &output, &output
	cmd.WaitDelay = time.Second // do not wait for output from processes that it leaves running
	killProcessGroup(cmd)
	err := cmd.Run()
	switch {
	case err == nil, errors.Is(err, exec.ErrWaitDelay) && ctx.Err() == nil:
		return nil
	case ctx.Err() != nil:
		err = fmt.Errorf("the program timed out and was killed: %w", err)
	default:
		if missing := execError(err, program); missing != nil {
			return missing
		}
	}
	if len(output) > 0 {
		err = fmt.Errorf("%w: %s", err, safeText(string(output)))
	}
	return err
}

// environment returns the server's environment without the variables that systemd addresses to this
// process.
func environment() []string {
	systemd := []string{"NOTIFY_SOCKET", "WATCHDOG_PID", "WATCHDOG_USEC", "LISTEN_FDS", "LISTEN_PID", "LISTEN_FDNAMES"}
	return slices.DeleteFunc(os.Environ(), func(v string) bool {
		name, _, _ := strings.Cut(v, "=")
		return slices.Contains(systemd, name)
	})
}

// safeArg formats a name as an argument that cannot be mistaken for an option.
func safeArg(name string) string {
	if strings.HasPrefix(name, "-") {
		return strconv.Quote(name)
	}
	return safeText(name)
}

// safeText returns s as one bounded, printable line that is safe in a mail header.
func safeText(s string) string {
	s = plaintext.Line(s)
	if len(s) > maxText {
		s = strings.ToValidUTF8(s[:maxText], "") + "..."
	}
	return s
}

// prefixWriter keeps the first maxText bytes that are written to it.
type prefixWriter []byte

func (b *prefixWriter) Write(p []byte) (int, error) {
	*b = append(*b, p[:min(len(p), maxText-len(*b))]...)
	return len(p), nil
}
