//go:build interop && linux

package recoverytests

import (
	"cmp"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

const (
	restore = "zeoraid restore -config zeoraid.conf"
	root    = 0
)

// process is a server or a command.
type process struct {
	*exec.Cmd
	host   *host
	line   string
	output testutil.Buffer
	done   chan struct{}
}

// spawn starts a command line, as an operator would paste it.
func (h *host) spawn(user uint32, line string) *process {
	for _, other := range h.hosts { // real hosts have their configuration at one path
		line = strings.ReplaceAll(line, filepath.Join(other.dir, "zeoraid.conf"), "zeoraid.conf")
	}
	h.step("%s: %s", h.name, line)
	p := &process{Cmd: exec.Command("sh", "-c", "exec "+line), host: h, line: line, done: make(chan struct{})}
	p.Dir, p.Env = h.dir, []string{"PATH=" + os.Getenv(programVariable) + ":" + testutil.Path(), "HOST=" + h.name, "TMPDIR=" + h.dir}
	p.Stdout = io.MultiWriter(&p.output, &h.log)
	p.Stderr, p.WaitDelay = p.Stdout, timeout // Wait also waits for the children that have the pipe
	p.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: user, Gid: user}, Pdeathsig: syscall.SIGKILL}
	check(h.t, p.Start())
	go func() {
		defer close(p.done)
		_ = p.Wait() // ProcessState has the result
	}()
	h.t.Cleanup(func() {
		p.signal(syscall.SIGKILL)
		h.killChildren()
		<-p.done
	})
	return p
}

func (p *process) kill() {
	p.signal(syscall.SIGKILL)
	<-p.done
}

// signal first notes the children of the process, because an etcd member outlives its server.
func (p *process) signal(with syscall.Signal) {
	if p.exited() {
		return
	}
	lists, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/children", p.Process.Pid))
	for _, list := range lists {
		text, _ := os.ReadFile(list) // the thread may have ended
		for field := range strings.FieldsSeq(string(text)) {
			pid, _ := strconv.Atoi(field)
			if child, err := os.FindProcess(pid); err == nil {
				p.host.children = append(p.host.children, child)
			}
		}
	}
	_ = p.Process.Signal(with) // it may have exited
}

func (p *process) exited() bool {
	select {
	case <-p.done:
		return true
	default:
		return false
	}
}

// wait reports whether the process has succeeded.
func (p *process) wait() bool {
	select {
	case <-p.done:
	case <-time.After(timeout):
		p.host.t.Fatalf("%s does not end:\n%s", p.line, &p.output)
	}
	return p.ProcessState.Success()
}

func (p *process) succeed() string {
	p.host.t.Helper()
	if !p.wait() {
		p.host.t.Fatalf("%s: %v:\n%s", p.line, p.ProcessState, &p.output)
	}
	return p.output.String()
}

// run runs a command as root, and returns its output.
func (h *host) run(line string) string {
	h.t.Helper()
	return h.spawn(root, line).succeed()
}

// refuse runs a command that must fail with the given reason.
func (h *host) refuse(line, reason string) {
	h.t.Helper()
	p := h.spawn(root, line)
	if p.wait() {
		h.t.Fatalf("%s was not refused:\n%s", line, &p.output)
	}
	h.find(reason, p.output.String())
}

// find returns the last group of a pattern that text must match.
func (s *site) find(pattern, text string) string {
	s.t.Helper()
	match := regexp.MustCompile(pattern).FindStringSubmatch(text)
	if match == nil {
		s.t.Fatalf("%q is missing from:\n%s", pattern, text)
	}
	return match[len(match)-1]
}

// wayBack returns the confirmed form of the command that takes a restore back.
func (s *site) wayBack(output string) string {
	s.t.Helper()
	return s.find(`to take it back, run: (.*)`, output) + " -yes"
}

// follow waits for a restore, and does what each refusal says. It returns the output of the one that succeeds.
func (p *process) follow() string {
	p.host.t.Helper()
	const maxRefusals = 4
	for i := 0; i < maxRefusals && !p.wait(); i++ {
		h, line := p.host, p.line
		lines := strings.Split(strings.TrimSpace(p.output.String()), "\n")
		hint := lines[len(lines)-1]
		h.step("refused: %s", strings.Join(lines[max(0, len(lines)-2):], "; "))
		if next := regexp.MustCompile(`(?:on host (\w+), )?run: (zeoraid restore .*)`).FindStringSubmatch(hint); next != nil {
			name := cmp.Or(next[1], h.name)
			h, line = filter(h.hosts, func(v *host) bool { return v.name == name })[0], next[2]+" -yes"
		} else if !strings.Contains(hint, "repeat the command") {
			h.t.Fatalf("%s names no next command:\n%s", line, &p.output)
		}
		p = h.spawn(root, line)
	}
	return p.succeed()
}

// files describes the files below a directory of the host, so that any change shows.
func (h *host) files(dir string) (list string) {
	check(h.t, filepath.Walk(filepath.Join(h.dir, dir), func(path string, info fs.FileInfo, err error) error {
		if err == nil {
			list += fmt.Sprintln(path, info.Size(), info.Sys().(*syscall.Stat_t).Ctim)
		}
		return err
	}))
	return list
}
