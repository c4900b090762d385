//go:build interop && linux

package histories_test

import (
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// foreignKinds returns the kinds for Python's ZEO servers.
func foreignKinds() []mixedKind {
	return []mixedKind{{name: "runzeo", server: func(t testing.TB, dir string) mixedServer {
		return &pythonServer{python: testutil.Python(t), dir: dir}
	}}}
}

// pythonServer is a runzeo process, over a file with blobs.
type pythonServer struct {
	python string
	dir    string
	cmd    *exec.Cmd
}

func (s *pythonServer) start() (string, error) {
	socket, conf := filepath.Join(s.dir, "zeo"), filepath.Join(s.dir, "zeo.conf")
	// There is no transaction-timeout, because Python never releases its commit lock after one.
	text := fmt.Sprintf("<zeo>\n address %s\n</zeo>\n<filestorage 1>\n path %s/Data.fs\n blob-dir %[2]s/blobs\n</filestorage>\n", socket, s.dir)
	if err := os.WriteFile(conf, []byte(text), 0o666); err != nil {
		return "", err
	}
	if err := os.Remove(socket); err != nil && !errors.Is(err, os.ErrNotExist) {
		return "", err
	}
	log, err := os.OpenFile(filepath.Join(s.dir, "zeo.log"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o666)
	if err != nil {
		return "", err
	}
	defer log.Close()
	s.cmd = exec.Command(s.python, "-m", "ZEO.runzeo", "-C", conf)
	s.cmd.Stdout, s.cmd.Stderr = log, log
	s.cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL} // leaves no process behind if the test panics
	if err := s.cmd.Start(); err != nil {
		return "", err
	}
	for deadline := time.Now().Add(time.Minute); ; {
		c, err := net.Dial("unix", socket)
		if err == nil {
			return socket, c.Close()
		}
		if time.Now().After(deadline) {
			said, _ := os.ReadFile(log.Name())
			s.kill()
			return "", fmt.Errorf("runzeo does not answer: %w: %.1000s", err, said)
		}
		<-time.After(20 * time.Millisecond)
	}
}

func (s *pythonServer) kill() {
	_ = s.cmd.Process.Kill()
	_ = s.cmd.Wait() // reports only that it was killed
}
