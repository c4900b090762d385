//go:build interop

package interop_test

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/testkit/manual"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

const (
	productionTimeout  = 4 * time.Minute // for each command or event
	productionPassword = "a-password\n"
)

// productionNetwork is a switch without an uplink, a file server and a mail server. It needs root, and
// a test that has called isolate.
type productionNetwork struct {
	t                       *testing.T
	source, program, shared string
}

func newProductionNetwork(t *testing.T) *productionNetwork {
	t.Helper()
	source, err := filepath.Abs("../..")
	if err != nil {
		t.Fatal(err)
	}
	n := &productionNetwork{t: t, source: source, program: build(t.Context(), t), shared: t.TempDir()}
	must(t, n.shared, "sh", "-ec", "ip link add switch up type bridge; mkdir backup; mkdir -m 777 mail")
	return n
}

// productionMachine has its own addresses, users and system directories, so it runs commands verbatim.
type productionMachine struct {
	*productionNetwork
	name, home string
	pid        int    // of a process in its namespaces
	dir        string // the working directory of commands
}

// boot starts a machine that is not connected to the switch. The export of the backups is "rw" or "ro".
func (n *productionNetwork) boot(name, export string) *productionMachine {
	t := n.t
	t.Helper()
	disk := t.TempDir()
	p := start(t, exec.Command("unshare", "--net", "--mount", "--uts", "--pid", "--fork", "--kill-child", "--mount-proc",
		"sh", "testdata/production/boot.sh", name, disk, n.source, n.program, n.shared, export))
	if line, err := bufio.NewReader(p.stdout).ReadString('\n'); line != "booted\n" {
		t.Fatalf("boot %s, which needs root: %v: %s", name, err, p.output())
	}
	home := filepath.Join(disk, "home")
	m := &productionMachine{productionNetwork: n, name: name, home: home, dir: home, pid: p.Pid()}
	t.Cleanup(func() {
		if log, err := os.ReadFile(m.path("/run/log")); err == nil && t.Failed() {
			t.Logf("the log of %s:\n%s", name, log[max(0, len(log)-8000):])
		}
	})
	return m
}

func (m *productionMachine) connect(ip string) *productionMachine {
	m.t.Helper()
	must(m.t, m.shared, "ip", "link", "add", "to-"+m.name, "up", "master", "switch", "type", "veth", "peer", "eth0", "netns", fmt.Sprint(m.pid))
	m.run("ip address add " + ip + "/24 dev eth0 && ip link set eth0 up")
	return m
}

// path returns the path at which the test reaches a file of the machine.
func (m *productionMachine) path(name string) string {
	if !filepath.IsAbs(name) {
		name = filepath.Join(m.dir, name)
	}
	return fmt.Sprintf("/proc/%d/root%s", m.pid, name)
}

func (m *productionMachine) write(name, text string) {
	m.t.Helper()
	if err := errors.Join(os.MkdirAll(filepath.Dir(m.path(name)), 0o755), os.WriteFile(m.path(name), []byte(text), 0o644)); err != nil {
		m.t.Fatal(err)
	}
}

// shell has no controlling terminal, so prompts read standard input.
func (m *productionMachine) shell(ctx context.Context, commands string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, "nsenter", "--target", fmt.Sprint(m.pid), "--net", "--mount", "--uts", fmt.Sprintf("--pid=/proc/%d/ns/pid_for_children", m.pid),
		"setsid", "--wait", "sh", "-c", "exec 2>&1; cd \"$0\" || exit\n"+commands, m.dir)
	cmd.Env = []string{"PATH=/usr/sbin:/usr/bin:/sbin:/bin", "TZ=UTC", "PYTHONDONTWRITEBYTECODE=1", "PYTHONPATH=" + filepath.Join(m.source, "python")}
	cmd.WaitDelay = time.Second
	return cmd
}

// try runs commands, types the answers to their prompts, and returns their output.
func (m *productionMachine) try(commands string, answers ...string) (string, error) {
	ctx, cancel := context.WithTimeout(m.t.Context(), productionTimeout)
	defer cancel()
	cmd := m.shell(ctx, commands)
	cmd.Stdin = strings.NewReader(strings.Join(answers, ""))
	out, err := cmd.Output()
	return string(out), err
}

// run is like try, for commands that must succeed.
func (m *productionMachine) run(commands string, answers ...string) string {
	m.t.Helper()
	out, err := m.try(commands, answers...)
	if err != nil {
		m.t.Fatalf("on %s: %s\n%v\n%s", m.name, commands, err, out)
	}
	return out
}

// follow runs a step, and checks its output.
func (m *productionMachine) follow(step *manual.Step, answers ...string) {
	m.t.Helper()
	step.Check(m.run(step.Text, answers...))
}

// await polls until check returns nil.
func (n *productionNetwork) await(check func() error) {
	n.t.Helper()
	ctx, cancel := context.WithTimeout(n.t.Context(), productionTimeout)
	defer cancel()
	var err error
	if !testutil.Poll(ctx, 500*time.Millisecond, func() bool { err = check(); return err == nil }) {
		n.t.Fatal(err)
	}
}

// repeat runs a step on a terminal until it has the shown output and the given exit status.
func (m *productionMachine) repeat(step *manual.Step, status int) {
	m.t.Helper()
	var out string
	m.await(func() error {
		var err error
		out, err = m.try("script --quiet --return --command '" + step.Text + "' /dev/null")
		if exit, ok := errors.AsType[*exec.ExitError](err); ok && exit.ExitCode() == status {
			err = nil
		} else if err == nil && status != 0 {
			err = errors.New("exit status 0")
		}
		if err = errors.Join(err, manual.Match(step.Output, out)); err != nil {
			return fmt.Errorf("on %s: %s%w\n%s", m.name, step.Text, err, out)
		}
		return nil
	})
	step.Check(out)
}

// serve starts a step that stays in the foreground, and waits for its output. It ends with the machine.
func (m *productionMachine) serve(step *manual.Step) {
	m.t.Helper()
	cmd, out := m.shell(m.t.Context(), step.Text), &testutil.Buffer{Limit: 1 << 20}
	p := start(m.t, cmd)
	m.t.Cleanup(func() {
		if m.t.Failed() {
			m.t.Logf("on %s: %s%s", m.name, step.Text, out.String())
		}
	})
	go io.Copy(out, p.stdout)
	m.await(func() error {
		if p.Exited() {
			m.t.Fatalf("a server on %s has ended: %v", m.name, p.Err())
		}
		return manual.Match(step.Output, out.String())
	})
	step.Check(out.String())
}

// awaitMail waits until the mailbox of the page's recipient has the given lines.
func (n *productionNetwork) awaitMail(lines string) {
	n.t.Helper()
	n.await(func() error {
		mail, err := os.ReadFile(filepath.Join(n.shared, "mail", "oncall@example.org"))
		return errors.Join(err, manual.Match(lines, string(mail)))
	})
}
