//go:build interop && linux

package recoverytests

import (
	"cmp"
	"context"
	"fmt"
	"io/fs"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"

	"github.com/zeoraid/raidstorage/internal/testkit/hosttest"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

const (
	restore = "zeoraid restore -config zeoraid.conf"
	root    = 0
)

// process is a server or a command.
type process struct {
	*hosttest.Process
	host *host
	line string
}

// spawn starts a command line, as an operator would paste it.
func (h *host) spawn(user uint32, line string) *process {
	for _, other := range h.hosts { // real hosts have their configuration at one path
		line = strings.ReplaceAll(line, filepath.Join(other.dir, "zeoraid.conf"), "zeoraid.conf")
	}
	h.step("%s: %s", h.name, line)
	cmd := exec.Command("sh", "-c", "exec "+line)
	cmd.Dir, cmd.Env = h.dir, []string{"PATH=" + filepath.Dir(program) + ":" + testutil.Path(), "HOST=" + h.name, "TMPDIR=" + h.dir}
	cmd.Env = append(cmd.Env, h.bucket.env...)
	cmd.WaitDelay = timeout // Wait also waits for the children that have the pipe
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: user, Gid: user}, Pdeathsig: syscall.SIGKILL}
	p, err := hosttest.Launch(cmd, &h.log)
	testutil.Must(h.t, err)
	h.t.Cleanup(func() { testutil.Must(h.t, p.Close()) })
	return &process{p, h, line}
}

// kill ends only the process itself, unless it has exited.
func (p *process) kill() {
	_ = p.Signal(syscall.SIGKILL)
	p.wait()
}

// wait reports whether the process has succeeded.
func (p *process) wait() bool {
	ctx, cancel := context.WithTimeout(p.host.t.Context(), timeout)
	defer cancel()
	if err := p.AwaitExit(ctx); err != nil {
		p.host.t.Fatalf("%s: %v", p.line, err)
	}
	return p.Cmd.ProcessState.Success()
}

func (p *process) succeed() string {
	p.host.t.Helper()
	if !p.wait() {
		p.host.t.Fatalf("%s: %v:\n%s", p.line, p.Cmd.ProcessState, p.Output())
	}
	return p.Output()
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
		h.t.Fatalf("%s was not refused:\n%s", line, p.Output())
	}
	h.find(reason, p.Output())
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

// repairs returns the commands for the blobs that a restore has found missing in served mirrors.
func repairs(output string) (all []string) {
	for _, match := range regexp.MustCompile(`(?m)^  lacks .* run: (.*)`).FindAllStringSubmatch(output, -1) {
		all = append(all, match[1])
	}
	return all
}

// follow waits for a restore, and does what each refusal says. It returns the output of the one that succeeds, or
// that leaves only repairs.
func (p *process) follow() string {
	p.host.t.Helper()
	const maxRefusals = 4
	for i := 0; i < maxRefusals && !p.wait(); i++ {
		if p.Cmd.ProcessState.ExitCode() == 1 && repairs(p.Output()) != nil {
			return p.Output()
		}
		h, line := p.host, p.line
		lines := strings.Split(strings.TrimSpace(p.Output()), "\n")
		hint := lines[len(lines)-1]
		h.step("refused: %s", strings.Join(lines[max(0, len(lines)-2):], "; "))
		if next := regexp.MustCompile(`(?:on host (\w+), )?run: (zeoraid restore .*)`).FindStringSubmatch(hint); next != nil {
			name := cmp.Or(next[1], h.name)
			h, line = filter(h.hosts, func(v *host) bool { return v.name == name })[0], next[2]+" -yes"
		} else if !strings.Contains(hint, "repeat the command") {
			h.t.Fatalf("%s names no next command:\n%s", line, p.Output())
		}
		p = h.spawn(root, line)
	}
	return p.succeed()
}

// files describes the files below a directory of the host, so that any change shows.
func (h *host) files(dir string) (list string) {
	testutil.Must(h.t, filepath.Walk(filepath.Join(h.dir, dir), func(path string, info fs.FileInfo, err error) error {
		if err == nil {
			list += fmt.Sprintln(path, info.Size(), info.Sys().(*syscall.Stat_t).Ctim)
		}
		return err
	}))
	return list
}
