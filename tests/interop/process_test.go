//go:build interop

package interop_test

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/hosttest"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// process is a child process with pipes to its standard input and output.
type process struct {
	*hosttest.Process
	stdin  io.WriteCloser
	stdout io.Reader
}

// start starts a process that ends with the test. What it writes to standard output must be read from stdout.
func start(t *testing.T, cmd *exec.Cmd) *process {
	t.Helper()
	stdin, err := cmd.StdinPipe()
	testutil.Must(t, err)
	out, in := io.Pipe()
	cmd.Stdout, cmd.Stderr = in, nil
	p := &process{hosttest.Start(t, cmd), stdin, out}
	go func() {
		<-p.Done()
		in.Close()
	}()
	t.Cleanup(func() { go io.Copy(io.Discard, out) }) // the reader may have stopped
	return p
}

// output returns the standard error.
func (p *process) output() string { return p.Output() }

func (p *process) wait(ctx context.Context, t *testing.T) {
	t.Helper()
	testutil.Must(t, p.Wait(ctx))
}

func (p *process) kill(ctx context.Context, t *testing.T) {
	t.Helper()
	testutil.Must(t, p.Kill(ctx))
}

func startPython(ctx context.Context, t *testing.T, args ...string) *process {
	t.Helper()
	return start(t, exec.CommandContext(ctx, testutil.Python(t), args...))
}

// pythonOutput runs a script in testdata and returns its output.
func pythonOutput(ctx context.Context, t *testing.T, script string, args ...string) string {
	t.Helper()
	cmd := exec.CommandContext(ctx, testutil.Python(t), append([]string{filepath.Join("testdata", script)}, args...)...)
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v\n%s", script, err, out)
	}
	return string(out)
}

// runzeo is a Python ZEO server with a file storage and blobs.
type runzeo struct {
	dir     string // the database directory
	conf    string
	address string
	process *process
}

func newRunzeo(t *testing.T, dir string) *runzeo {
	t.Helper()
	s := &runzeo{dir: filepath.Join(dir, "db"), conf: filepath.Join(dir, "zeo.conf"), address: freeAddress(t)}
	if err := os.MkdirAll(dir, 0o777); err != nil {
		t.Fatal(err)
	}
	s.clear(t)
	conf := fmt.Sprintf("<zeo>\n address %s\n</zeo>\n<filestorage 1>\n path %s/Data.fs\n blob-dir %s/blobs\n</filestorage>\n", s.address, s.dir, s.dir)
	if err := os.WriteFile(s.conf, []byte(conf), 0o666); err != nil {
		t.Fatal(err)
	}
	return s
}

// Servers use ports outside the ephemeral range and the range that ZEO's tests use.
const (
	firstPort = 10000
	ports     = 10000
)

// portsGiven ensures that no two servers of this process get the same port, which stays free while
// its server is down.
var portsGiven atomic.Int64

// freeAddressOf returns an address on host that has no listener and is not assigned to another test
// server.
func freeAddressOf(host string) (string, error) {
	var failed error
	for range 100 {
		port := firstPort + (37*int64(os.Getpid())+portsGiven.Add(1))%ports
		l, err := net.Listen("tcp", fmt.Sprintf("%s:%d", host, port))
		if err == nil {
			return l.Addr().String(), l.Close()
		}
		failed = err
	}
	return "", fmt.Errorf("no free port: %w", failed)
}

func freeAddress(t *testing.T) string {
	t.Helper()
	address, err := freeAddressOf("127.0.0.1")
	if err != nil {
		t.Fatal(err)
	}
	return address
}

// clear empties the server's database.
func (s *runzeo) clear(t *testing.T) {
	t.Helper()
	if err := errors.Join(os.RemoveAll(s.dir), os.MkdirAll(s.dir, 0o777)); err != nil {
		t.Fatal(err)
	}
}

func (s *runzeo) start(ctx context.Context, t *testing.T) {
	t.Helper()
	s.process = startPython(ctx, t, "-m", "ZEO.runzeo", "-C", s.conf)
	go io.Copy(io.Discard, s.process.stdout)
	testutil.Must(t, s.process.AwaitListener(ctx, s.address))
}

// stop kills the server without warning, like a power failure.
func (s *runzeo) stop(ctx context.Context, t *testing.T) {
	t.Helper()
	s.process.kill(ctx, t)
}

// raid is a `zeoraid serve` process.
type raid struct {
	*process
	program    string
	zeo, admin string // addresses
}

// run runs a zeoraid command, and returns its exit code and output.
func (r *raid) run(ctx context.Context, t *testing.T, verb string, args ...string) (int, string) {
	t.Helper()
	cmd := exec.CommandContext(ctx, r.program, append([]string{verb, "-admin", "http://" + r.admin}, args...)...)
	out, err := cmd.CombinedOutput()
	if exit := (*exec.ExitError)(nil); errors.As(err, &exit) && exit.Exited() {
		err = nil
	}
	if err != nil {
		t.Fatalf("%s: %v\n%s", verb, err, out)
	}
	return cmd.ProcessState.ExitCode(), string(out)
}

// expect runs a zeoraid command that must exit with code and print text.
func (r *raid) expect(ctx context.Context, t *testing.T, code int, text, verb string, args ...string) string {
	t.Helper()
	got, out := r.run(ctx, t, verb, args...)
	if got != code || !strings.Contains(strings.ToLower(out), text) {
		t.Fatalf("%s %q: code %d, want %d with %q:\n%s\nserver: %s", verb, args, got, code, text, out, r.output())
	}
	return out
}

func (r *raid) stop(ctx context.Context, t *testing.T) {
	t.Helper()
	testutil.Must(t, r.Stop(ctx))
}

// startRaid serves the given configuration, and waits until the server is ready.
func startRaid(ctx context.Context, t *testing.T, conf string) *raid {
	t.Helper()
	path := filepath.Join(t.TempDir(), "zeoraid.conf")
	if err := os.WriteFile(path, []byte(conf), 0o666); err != nil {
		t.Fatal(err)
	}
	return serve(ctx, t, "-config", path)
}

// serve runs `zeoraid serve` with these flags and waits until it is ready.
func serve(ctx context.Context, t *testing.T, flags ...string) *raid {
	t.Helper()
	return serveProgram(ctx, t, build(ctx, t), flags...)
}

// serveProgram is like serve, with a program that is already built.
func serveProgram(ctx context.Context, t *testing.T, program string, flags ...string) *raid {
	t.Helper()
	r := &raid{program: program}
	r.process = start(t, exec.CommandContext(ctx, r.program, append([]string{"serve"}, flags...)...))
	ready := make(chan string, 1)
	go func() {
		lines := bufio.NewScanner(r.stdout)
		if lines.Scan() {
			ready <- lines.Text()
		}
		close(ready)
		io.Copy(io.Discard, r.stdout)
	}()
	select {
	case line := <-ready:
		if n, err := fmt.Sscanf(line, "zeoraid: ready: zeo %s control http://%s storages", &r.zeo, &r.admin); n != 2 {
			t.Fatalf("not ready: %q, %v: %s", line, err, r.output())
		}
		r.zeo, r.admin = strings.TrimSuffix(r.zeo, ","), strings.TrimSuffix(r.admin, ",")
	case <-ctx.Done():
		t.Fatalf("not ready: %s", r.output())
	}
	return r
}
