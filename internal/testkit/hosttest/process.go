//go:build unix

package hosttest

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/background"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

const (
	maxOutput    = 1 << 20 // bytes that a Process keeps
	shownOutput  = 5000    // bytes that a failed test shows
	pollInterval = 20 * time.Millisecond
	closeTimeout = 3 * time.Minute // a hung disk delays even a killed process
)

// Process is a child process that leads a process group. The group of a host also has its watchdog and
// its etcd member, which can outlive the server. A Process is safe for concurrent use.
type Process struct {
	// Cmd has been started. Its ProcessState is valid once the process has exited.
	Cmd *exec.Cmd

	output    testutil.Buffer
	done      chan struct{}
	err       error       // valid once done is closed
	groupGone atomic.Bool // so its id may belong to other processes
	stopWatch func()
}

// Start is like [Launch], and closes the process at the end of the test. The test logs the end of the
// output if it has failed, and all of it if RAIDSTORAGE_LOG is set.
func Start(t testing.TB, cmd *exec.Cmd) *Process {
	t.Helper()
	p, err := Launch(cmd)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := p.Close(); err != nil {
			t.Error(err)
		}
		switch text := p.Output(); {
		case os.Getenv("RAIDSTORAGE_LOG") != "":
			t.Logf("%s: %s", p.name(), text)
		case t.Failed():
			t.Logf("%s: %s", p.name(), text[max(0, len(text)-shownOutput):])
		}
	})
	return p
}

// Launch starts cmd on the calling thread. Standard output and standard error, unless cmd redirects them,
// go to [Process.Output] and to logs. The caller must call [Process.Close].
func Launch(cmd *exec.Cmd, logs ...io.Writer) (*Process, error) {
	p := &Process{Cmd: cmd, output: testutil.Buffer{Limit: maxOutput}, done: make(chan struct{})}
	output := io.MultiWriter(append([]io.Writer{&p.output}, logs...)...)
	if cmd.Stdout == nil {
		cmd.Stdout = output
	}
	if cmd.Stderr == nil {
		cmd.Stderr = output
	}
	if cmd.SysProcAttr == nil {
		cmd.SysProcAttr = new(syscall.SysProcAttr)
	}
	cmd.SysProcAttr.Setpgid = true
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	p.stopWatch = background.Go(context.Background(), func(ctx context.Context) {
		p.err = cmd.Wait()
		close(p.done)
		testutil.Poll(ctx, pollInterval, func() bool { return errors.Is(p.SignalGroup(0), syscall.ESRCH) })
		p.groupGone.Store(true)
	})
	return p, nil
}

func (p *Process) name() string { return filepath.Base(p.Cmd.Args[0]) }

// Pid returns the id of the process, which is also that of its group.
func (p *Process) Pid() int { return p.Cmd.Process.Pid }

// Output returns the output so far, or its last half megabyte at least.
func (p *Process) Output() string { return p.output.String() }

// Done returns a channel that is closed when the process has exited, and its output is complete.
func (p *Process) Done() <-chan struct{} { return p.done }

// Exited reports whether [Process.Done] is closed.
func (p *Process) Exited() bool {
	select {
	case <-p.done:
		return true
	default:
		return false
	}
}

// Err returns the result of [exec.Cmd.Wait], or nil while the process runs.
func (p *Process) Err() error {
	if !p.Exited() {
		return nil
	}
	return p.err
}

// Signal signals only the process itself. It fails if the process has exited.
func (p *Process) Signal(s os.Signal) error { return p.Cmd.Process.Signal(s) }

// SignalGroup signals all processes of the group, as a fault of the whole machine would. It returns
// [syscall.ESRCH] if none is left.
func (p *Process) SignalGroup(s syscall.Signal) error {
	if p.groupGone.Load() {
		return syscall.ESRCH
	}
	return syscall.Kill(-p.Pid(), s)
}

// AwaitExit waits until the process has exited with any status. It fails only if ctx ends first.
func (p *Process) AwaitExit(ctx context.Context) error {
	select {
	case <-p.done:
	case <-ctx.Done():
	}
	if !p.Exited() {
		return fmt.Errorf("%s does not exit: %w: %s", p.name(), ctx.Err(), p.Output())
	}
	return nil
}

// Wait is like [Process.AwaitExit], and also fails unless the status is 0.
func (p *Process) Wait(ctx context.Context) error {
	if err := p.AwaitExit(ctx); err != nil || p.err == nil {
		return err
	}
	return fmt.Errorf("%s: %w: %s", p.name(), p.err, p.Output())
}

// Stop sends SIGTERM to the process, and waits until it has exited with status 0.
func (p *Process) Stop(ctx context.Context) error {
	if err := p.Signal(syscall.SIGTERM); err != nil {
		return p.exitedEarly(err)
	}
	return p.Wait(ctx)
}

// Kill sends SIGKILL to the process but not to its group, and waits until it has exited. It fails if the
// process had exited before.
func (p *Process) Kill(ctx context.Context) error {
	if err := p.Signal(syscall.SIGKILL); err != nil {
		return p.exitedEarly(err)
	}
	return p.AwaitExit(ctx)
}

func (p *Process) exitedEarly(cause error) error {
	return fmt.Errorf("%s has exited early: %w: %s", p.name(), errors.Join(cause, p.Err()), p.Output())
}

// AwaitListener waits until a TCP address accepts connections. It fails if the process exits first.
func (p *Process) AwaitListener(ctx context.Context, address string) (err error) {
	var conn net.Conn
	testutil.Poll(ctx, pollInterval, func() bool {
		conn, err = new(net.Dialer).DialContext(ctx, "tcp", address)
		return err == nil || p.Exited()
	})
	switch {
	case err == nil:
		return conn.Close()
	case p.Exited():
		return p.exitedEarly(err)
	}
	return fmt.Errorf("%s does not listen: %w: %s", p.name(), err, p.Output())
}

// Close kills what is left of the group, and waits until the process has exited. It may be called more
// than once.
func (p *Process) Close() error {
	_ = p.SignalGroup(syscall.SIGKILL) // none may be left
	ctx, cancel := context.WithTimeout(context.Background(), closeTimeout)
	defer cancel()
	if err := p.AwaitExit(ctx); err != nil {
		return err
	}
	p.stopWatch()
	return nil
}
