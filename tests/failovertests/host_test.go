//go:build interop && linux

package failovertests

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"

	"github.com/zeoraid/raidstorage/internal/testkit/disktest"
	"github.com/zeoraid/raidstorage/internal/testkit/hosttest"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// initScript is process 1 of a host. It mounts the host's files, and supervises the server.
const initScript = `
etc=$1 disk=$2 home=$3
shift 3
mount -t proc proc /proc && mount --bind "$disk" "$home" && cd "$home" || exit
for file in hosts resolv.conf; do
	mount --bind "$etc/$file" /etc/$file || exit
done
[ ! -e "$etc/boot" ] || . "$etc/boot"
trap 'kill $server; wait $server; exit' TERM
while :; do
	echo "init: starting $*"
	"$@" &
	server=$!
	echo $server >"$etc/server"
	wait $server
	echo "init: the server exited with status $?"
	sleep 1
done`

// host is a machine that runs zeoraid serve, in network, mount and PID namespaces of its own.
type host struct {
	site    *site
	name    string
	node    node
	backend string // empty on a witness
	disk    *disktest.Disk
	dir     string // holds its files for /etc, and its snapshot

	ns       *namespace        // nil while the power is off
	init     *hosttest.Process // nil while the server is stopped
	full     bool
	reverted bool // since the site was last healthy
}

func (h *host) String() string { return h.name }

func (h *host) domainName() string { return h.name + ".site.test" }

func (h *host) logPath() string { return filepath.Join(h.site.logs, h.name+".log") }

func (h *host) running() bool { return h.init != nil }

func (h *host) peers() []*host {
	return filter(h.site.hosts, func(other *host) bool { return other != h })
}

func (h *host) writeEtc(name, text string) {
	testutil.Must(h.site.t, os.WriteFile(filepath.Join(h.dir, name), []byte(text+"\n"), 0o644))
}

// start powers the host on if necessary, and starts the server.
func (h *host) start(flags ...string) {
	s := h.site
	s.step("start %s %s", h, strings.Join(flags, " "))
	if h.ns == nil {
		h.ns = s.network.attach(h.node)
	}
	log, err := os.OpenFile(h.logPath(), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o644)
	testutil.Must(s.t, err)
	defer log.Close()
	cmd := exec.Command("sh", "-c", initScript, "init", h.dir, h.disk.Dir, s.home,
		program, "serve", "-config", "zeoraid.conf", "-host", h.name)
	cmd.Args = append(cmd.Args, flags...)
	proxy := "http://" + proxyNode.address(3128)
	cmd.Env = []string{"PATH=" + os.Getenv("PATH"), "TMPDIR=" + s.home, "HTTPS_PROXY=" + proxy, "HTTP_PROXY=" + proxy}
	cmd.Stdout, cmd.Stderr = log, log
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWPID, Unshareflags: syscall.CLONE_NEWNS, Pdeathsig: syscall.SIGKILL}
	testutil.Must(s.t, h.ns.do(func() (err error) {
		h.init, err = hosttest.Launch(cmd) // powerOff closes it
		return err
	}))
}

// stop shuts the server down gracefully.
func (h *host) stop() {
	h.site.step("stop %s", h)
	ctx, cancel := context.WithTimeout(h.site.t.Context(), recoveryTimeout)
	defer cancel()
	testutil.Must(h.site.t, h.init.Signal(syscall.SIGTERM))
	if h.init.AwaitExit(ctx) != nil {
		h.site.t.Fatalf("host %s did not stop within %v", h, recoveryTimeout)
	}
	h.terminate()
}

// powerOff removes the host from the network, and then kills its processes.
func (h *host) powerOff() {
	if h.ns != nil {
		h.site.step("power off %s", h)
		h.site.network.detach(h.node)
		h.ns = nil
	}
	if h.running() {
		h.disk.Resume()
		h.terminate()
	}
}

// terminate ends process 1, and with it every process of the host.
func (h *host) terminate() {
	testutil.Must(h.site.t, h.init.Close())
	h.init = nil
}

// processes returns the ids of the processes in the host's PID namespace.
func (h *host) processes() (pids []int) {
	own, err := os.Readlink(fmt.Sprintf("/proc/%d/ns/pid", h.init.Pid()))
	testutil.Must(h.site.t, err)
	entries, err := os.ReadDir("/proc")
	testutil.Must(h.site.t, err)
	for _, entry := range entries {
		ns, _ := os.Readlink("/proc/" + entry.Name() + "/ns/pid") // empty unless it is a live process
		if pid, err := strconv.Atoi(entry.Name()); err == nil && ns == own {
			pids = append(pids, pid)
		}
	}
	return pids
}

// snapshot pauses the running host, and copies its disk.
func (h *host) snapshot() {
	h.site.step("snapshot %s", h)
	for _, pid := range h.processes() {
		if syscall.Kill(pid, syscall.SIGSTOP) == nil {
			defer syscall.Kill(pid, syscall.SIGCONT)
		}
	}
	testutil.Must(h.site.t, run("cp", "-aT", h.disk.Dir, filepath.Join(h.dir, "snapshot")))
}

// revert powers the host off, and restores its snapshot.
func (h *host) revert() {
	h.powerOff()
	h.site.step("revert %s to its snapshot", h)
	testutil.Must(h.site.t, run("find", h.disk.Dir, "-mindepth", "1", "-delete"))
	testutil.Must(h.site.t, run("cp", "-aT", filepath.Join(h.dir, "snapshot"), h.disk.Dir))
	h.full, h.reverted = false, true
}

// stateFiles returns the files in the host's state directories that match a pattern.
func (h *host) stateFiles(pattern string) []string {
	paths, err := filepath.Glob(filepath.Join(h.disk.Dir, "*-state", pattern))
	testutil.Must(h.site.t, err)
	return paths
}

// restore runs zeoraid restore on the running host.
func (h *host) restore() {
	h.site.step("restore on %s", h)
	out, err := exec.CommandContext(h.site.t.Context(), "nsenter", "--target", fmt.Sprint(h.init.Pid()), "--mount", "--net", "--wd",
		program, "restore", "-config", "zeoraid.conf", "-host", h.name, "-yes").CombinedOutput()
	if err != nil {
		h.site.t.Fatalf("%v: %s", err, out)
	}
}
