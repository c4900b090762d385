package monitor

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage/internal/plaintext"
)

// maxText bounds what the program is given of texts that others wrote, and what is logged of
// what it says, in bytes.
const maxText = 2000

// killWait is how long a program that is killed may take to end. One that waits for a disk that hangs
// may not end at all.
const killWait = 2 * time.Second

// run calls the program and waits for it, at most for the time that it may take; then it is
// killed, with the processes that it has started.
func (m *Monitor) run(ctx context.Context, program string, n News) error {
	ctx, cancel := context.WithTimeout(ctx, m.cfg.ProgramTimeout)
	defer cancel()
	args := []string{n.Event, word(m.cfg.Name)}
	if n.Member != "" {
		args = append(args, word(n.Member))
	}
	cmd := command(ctx, program, args)
	cmd.Env = append(environment(),
		"ZEORAID_EVENT="+n.Event,
		"ZEORAID_MIRROR="+text(m.cfg.Name),
		"ZEORAID_MEMBER="+text(n.Member),
		"ZEORAID_CONDITION="+n.Condition,
		"ZEORAID_REASON="+text(n.Reason),
		"ZEORAID_TEXT="+text(fmt.Sprintf("mirror %s is %s: %v", m.cfg.Name, n.Condition, n)),
		"ZEORAID_TIME="+time.Now().Format(time.RFC3339),
	)
	if n.Warning != "" {
		cmd.Env = append(cmd.Env, "ZEORAID_WARNING="+text(n.Warning))
	}
	return m.await(ctx, func() error { return finish(ctx, cmd, program) })
}

// errHangs says that the program was not called.
var errHangs = errors.New("the previous run of the program is blocked on disk I/O and cannot be killed")

// await returns what call returns, or gives up killWait after the end of ctx. As long as a call goes
// on that was given up there is no other one.
func (m *Monitor) await(ctx context.Context, call func() error) error {
	select {
	case m.calling <- struct{}{}:
	default:
		return errHangs
	}
	ended := make(chan error, 1)
	go func() {
		err := call()
		<-m.calling
		ended <- err
	}()
	select {
	case err := <-ended:
		return err
	case <-ctx.Done():
	}
	late := time.NewTimer(killWait)
	defer late.Stop()
	select {
	case err := <-ended:
		return err
	case <-late.C:
		return errors.New("the program timed out and cannot be killed: it is blocked on disk I/O")
	}
}

// finish runs cmd, which becomes the program.
func finish(ctx context.Context, cmd *exec.Cmd, program string) error {
	var said beginning
	cmd.Stdout, cmd.Stderr = &said, &said
	cmd.WaitDelay = time.Second // what it has left running may go on, and is not heard any more
	together(cmd)
	err := cmd.Run()
	switch {
	case err == nil, errors.Is(err, exec.ErrWaitDelay) && ctx.Err() == nil:
		return nil
	case ctx.Err() != nil:
		err = fmt.Errorf("the program timed out and was killed: %w", err)
	default:
		if missing := missing(err, program); missing != nil {
			return missing
		}
	}
	if len(said) > 0 {
		err = fmt.Errorf("%w: %s", err, text(string(said)))
	}
	return err
}

// environment is the server's, without what the service manager gave it alone.
func environment() []string {
	var env []string
	for _, v := range os.Environ() {
		name, _, _ := strings.Cut(v, "=")
		switch name {
		case "NOTIFY_SOCKET", "WATCHDOG_PID", "WATCHDOG_USEC", "LISTEN_FDS", "LISTEN_PID", "LISTEN_FDNAMES":
		default:
			env = append(env, v)
		}
	}
	return env
}

// word is a name as an argument: no program takes it for an option, or for more than text.
func word(name string) string {
	if strings.HasPrefix(name, "-") {
		return strconv.Quote(name)
	}
	return text(name)
}

// text is one line of text: it can be a header of a mail.
func text(s string) string {
	s = plaintext.Line(s)
	if len(s) > maxText {
		s = strings.ToValidUTF8(s[:maxText], "") + "..."
	}
	return s
}

// beginning keeps the first bytes of what is written to it.
type beginning []byte

func (b *beginning) Write(p []byte) (int, error) {
	*b = append(*b, p[:min(len(p), maxText-len(*b))]...)
	return len(p), nil
}
