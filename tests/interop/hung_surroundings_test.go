//go:build interop && linux

package interop_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/zeoraid/raidstorage/internal/testkit/disktest"
	"github.com/zeoraid/raidstorage/internal/testkit/hosttest"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// TestHungSurroundings hangs each thing that the databases do not need, and never resumes it. Servers must
// still start, reload, stop, fail over, rejoin and send alerts, and lose no commit.
func TestHungSurroundings(t *testing.T) {
	t.Parallel()
	rows := []struct {
		name        string
		add         func(*surroundings)
		stopsAlerts bool
	}{
		{name: "unused share", add: (*surroundings).unusedShare},
		{name: "archive directory", add: (*surroundings).archiveDirectory},
		{name: "S3 endpoint", add: (*surroundings).s3Endpoint},
		{name: "secrets of a backup", add: (*surroundings).backupSecrets},
		{name: "standard output and error", add: (*surroundings).fullPipe},
		{name: "log file", add: (*surroundings).logFile},
		{name: "syslog", add: (*surroundings).syslog},
		{name: "pid file", add: (*surroundings).pidFile},
		{name: "notify socket", add: (*surroundings).notifySocket},
		{name: "clients", add: func(s *surroundings) { s.stalledClients = true }},
		{name: "on-event program", add: (*surroundings).endlessProgram, stopsAlerts: true},
		{name: "disk of the on-event program", add: (*surroundings).programOnShare, stopsAlerts: true},
	}
	var group errgroup.Group // the rows mostly wait for timers
	group.SetLimit(3)
	run := func(name string, add func(*surroundings)) {
		group.Go(func() error {
			t.Run(name, func(t *testing.T) {
				s := newSurroundings(t)
				defer s.share.Resume() // before the cleanups that wait for processes
				add(s)
				s.checkContract()
			})
			return nil
		})
	}
	run("together", func(s *surroundings) {
		for _, row := range rows {
			if !row.stopsAlerts {
				row.add(s)
			}
		}
	})
	for _, row := range rows {
		run("only "+row.name, row.add)
	}
	group.Wait()
}

// A process cannot change its user while one of its threads waits for a disk.
func TestHungSurroundingsDoNotBlockTheChangeOfUser(t *testing.T) {
	t.Parallel()
	s := newSurroundings(t)
	defer s.share.Resume()
	s.archiveDirectory()
	s.backupSecrets()
	s.logFile()
	s.pidFile()
	s.programOnShare()
	s.stop(s.startAsAnotherUser())
}

// As root, a restore reads with the rights of the server's user, and then changes back.
func TestHungSurroundingsDoNotBlockARestore(t *testing.T) {
	t.Parallel()
	s := newSurroundings(t)
	defer s.share.Resume()
	s.archiveDirectory()
	s.logFile()
	m := s.startAsAnotherUser()
	s.stop(m)
	if out, err := s.command("restore", "-config", m.path("zeoraid.conf"), "-at", "1 second ago", "-keep-all", "-yes"); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	m.start()
	m.rig.commit(m)
}

// surroundings are the things around a cluster and a standalone server. The share hangs once the cluster
// runs, and everything else from the beginning.
type surroundings struct {
	t     *testing.T
	dir   string
	share *disktest.Disk

	zeoKeys, logs, backups string // parts of the configuration, with $HOST and $DB
	program, alerts        string // on-event, and the file that it writes, if it can
	env, wrapper           []string
	output                 *os.File
	stalledClients         bool
}

func newSurroundings(t *testing.T) *surroundings {
	s := &surroundings{t: t, dir: t.TempDir(), share: disktest.NewNetwork(t)}
	s.alerts = filepath.Join(s.dir, "alerts")
	s.writeProgram(s.dir, "")
	return s
}

func (s *surroundings) checkContract() {
	r := s.newRig("one", "two", "witness")
	r.start(r.hosts...)
	first := r.settle()
	s.share.Hang()
	r.commit(r.hosts...)

	first.crash()
	r.commit(r.others(first)...)
	if s.alerts != "" {
		r.await("an alert about the lost backend", func() error {
			text, err := os.ReadFile(s.alerts)
			return errors.Join(err, containsAll(string(text), []string{" catalog " + first.name + "\n"}))
		})
	}
	first.start()
	second := r.settle()
	s.stallClients(second)
	r.mirrorKeys = "free-space-warning off"
	r.reload()
	s.stop(second)
	r.commit(r.others(second)...)
	second.start()
	r.audit()

	alone := s.newRig("alone")
	m := alone.hosts[0]
	m.start()
	alone.commit(m)
	s.stallClients(m)
	for command, want := range map[string]string{"check": " is valid: ", "status": "catalog", "reload": "no changes"} {
		out, _ := s.command(command, "-config", m.path("zeoraid.conf")) // warnings change the exit status
		testutil.Must(s.t, containsAll(out, []string{want}))
	}
	s.stop(m)
	m.start()
	alone.commit(m)
}

// startAsAnotherUser hangs the share, and starts a server whose <runner> names a user.
func (s *surroundings) startAsAnotherUser() *machine {
	r := s.newRig("alone")
	m, amend := r.hosts[0], r.amend
	r.amend = func(m *machine, text string) string { return amend(m, text) + "<runner>\nuser nobody\n</runner>\n" }
	r.install(m)
	testutil.Must(s.t, os.MkdirAll(m.path("disk"), 0o700))
	testutil.Must(s.t, exec.Command("chown", "-R", "nobody", r.dir).Run())
	testutil.Must(s.t, os.Chmod(filepath.Dir(r.dir), 0o755))
	s.share.Hang()
	m.start()
	r.commit(m)
	return m
}

// stop stops a server, which must not wait for the stalled clients of its admin API. The warning only locates a
// failure: TestShutdownDoesNotWaitForIncompleteRequests in package admin is the proof.
func (s *surroundings) stop(m *machine) {
	p := m.process
	if m.stop(); strings.Contains(p.output(), "admin operations still running") {
		s.t.Errorf("host %s used up its grace period", m.name)
	}
}

func (s *surroundings) newRig(names ...string) *embeddedRig {
	r := newWatchedRig(s.t, names...)
	r.amend = func(m *machine, text string) string {
		for _, db := range embeddedDatabases() {
			head := "<raidstorage " + db + ">\n"
			text = strings.Replace(text, head, head+"on-event "+s.program+"\n"+strings.ReplaceAll(s.backups, "$DB", db), 1)
		}
		text = strings.Replace(text, "</zeo>", s.zeoKeys+"</zeo>", 1)
		text += "<eventlog>\n<logfile>\npath STDERR\n</logfile>\n" + s.logs + "</eventlog>\n"
		return strings.ReplaceAll(text, "$HOST", m.name)
	}
	r.launch = func(cmd *exec.Cmd) *process {
		if cmd = s.surround(r.ctx, cmd.Args[1:]); s.output != nil {
			cmd.Stdout, cmd.Stderr = s.output, s.output
		}
		return &process{Process: hosttest.Start(s.t, cmd)}
	}
	return r
}

// surround returns a command that runs zeoraid in the surroundings.
func (s *surroundings) surround(ctx context.Context, args []string) *exec.Cmd {
	args = slices.Concat(s.wrapper, []string{build(ctx, s.t)}, args)
	cmd := exec.CommandContext(ctx, args[0], args[1:]...)
	cmd.Env = append(os.Environ(), s.env...)
	return cmd
}

// command runs zeoraid, which must exit.
func (s *surroundings) command(args ...string) (output string, status error) {
	ctx, cancel := context.WithTimeout(s.t.Context(), embeddedTimeout)
	defer cancel()
	p := hosttest.Start(s.t, s.surround(s.t.Context(), args))
	testutil.Must(s.t, p.AwaitExit(ctx))
	return p.Output(), p.Err()
}

// unusedShare lists the share in /etc/fstab of a mount namespace: directly, through a link, and with a mount
// point inside it. It is also the home directory.
func (s *surroundings) unusedShare() {
	fstab, link := filepath.Join(s.dir, "fstab"), filepath.Join(s.dir, "link")
	testutil.Must(s.t, os.Symlink(s.share.Dir, link))
	var lines []byte
	for _, point := range []string{s.share.Dir, link, link + "/inner"} {
		lines = fmt.Appendf(lines, "files:/share %s nfs nofail 0 0\n", point)
	}
	testutil.Must(s.t, os.WriteFile(fstab, lines, 0o600))
	s.wrapper = []string{"unshare", "--mount", "sh", "-c", `mount --bind "$0" /etc/fstab && exec "$@"`, fstab}
	s.env = append(s.env, "HOME="+s.share.Dir)
}

func (s *surroundings) archiveDirectory() {
	for _, db := range embeddedDatabases() {
		_, err := s.command("backup", "init", s.share.Dir+"/archive-"+db)
		testutil.Must(s.t, err)
	}
	s.backups += "<backup directory>\nurl " + s.share.Dir + "/archive-$DB\ninterval 1s\n</backup>\n"
}

func (s *surroundings) s3Endpoint() {
	s.addBucket("silent", "access-key-id id\nsecret-access-key secret")
}

func (s *surroundings) backupSecrets() {
	s.addBucket("secrets", fmt.Sprintf("key-file %s/key\ncredentials-file %[1]s/credentials", s.share.Dir))
}

// addBucket adds a backup to an endpoint that accepts connections and never answers.
func (s *surroundings) addBucket(name, keys string) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	testutil.Must(s.t, err)
	s.t.Cleanup(func() { l.Close() })
	s.backups += fmt.Sprintf("<backup %s>\nurl s3://%[1]s/$DB\nendpoint http://%s\nregion local\n%s\n</backup>\n", name, l.Addr(), keys)
}

func (s *surroundings) fullPipe() {
	r, w, err := os.Pipe()
	testutil.Must(s.t, err)
	s.t.Cleanup(func() { testutil.Must(s.t, errors.Join(r.Close(), w.Close())) })
	size, err := unix.FcntlInt(w.Fd(), unix.F_GETPIPE_SZ, 0)
	testutil.Must(s.t, err)
	_, err = w.Write(make([]byte, size))
	testutil.Must(s.t, err)
	s.output, s.env = w, append(s.env, "TZ=No/Where") // it causes the earliest warning
}

func (s *surroundings) logFile() {
	s.logs += "<logfile>\npath " + s.share.Dir + "/$HOST.log\n</logfile>\n"
}

func (s *surroundings) syslog() {
	s.logs += "<syslog>\naddress " + s.fullSocket() + "\n</syslog>\n"
}

func (s *surroundings) pidFile() { s.zeoKeys += "pid-filename " + s.share.Dir + "/$HOST.pid\n" }

func (s *surroundings) notifySocket() {
	s.env = append(s.env, "NOTIFY_SOCKET="+s.fullSocket(), "WATCHDOG_USEC=3000000")
}

// fullSocket returns the path of a datagram socket whose queue is full.
func (s *surroundings) fullSocket() string {
	dir, err := os.MkdirTemp("", "socket") // the test's own directory has too long a name
	testutil.Must(s.t, err)
	path := filepath.Join(dir, "s")
	l, err := net.ListenPacket("unixgram", path)
	testutil.Must(s.t, err)
	s.t.Cleanup(func() { testutil.Must(s.t, errors.Join(l.Close(), os.RemoveAll(dir))) })
	for { // a single sender would fill its own buffer first
		fd, err := unix.Socket(unix.AF_UNIX, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
		testutil.Must(s.t, err)
		err = errors.Join(unix.Sendto(fd, []byte{0}, unix.MSG_DONTWAIT, &unix.SockaddrUnix{Name: path}), unix.Close(fd))
		if errors.Is(err, unix.EAGAIN) {
			return path
		}
		testutil.Must(s.t, err)
	}
}

// stallClients connects clients that stop at various points, and read nothing.
func (s *surroundings) stallClients(m *machine) {
	if !s.stalledClients {
		return
	}
	for _, client := range []struct{ port, sends string }{
		{embeddedZEO, ""},
		{embeddedAdmin, ""},
		{embeddedAdmin, "GET /status HTTP/1.1\r\n"},
		{embeddedAdmin, "GET /metrics HTTP/1.1\r\nHost: localhost\r\n\r\n"},
		{embeddedAdmin, "POST /reload HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\nContent-Length: 2\r\n\r\n{"},
	} {
		c, err := net.Dial("tcp", m.ip+client.port)
		testutil.Must(s.t, err)
		s.t.Cleanup(func() { c.Close() })
		_, err = io.WriteString(c, client.sends)
		testutil.Must(s.t, err)
	}
}

func (s *surroundings) writeProgram(dir, last string) {
	s.program = filepath.Join(dir, "on-event")
	testutil.Must(s.t, os.WriteFile(s.program, fmt.Appendf(nil, "#!/bin/sh\necho \"$@\" >>'%s'\n%s\n", s.alerts, last), 0o700))
}

func (s *surroundings) endlessProgram() {
	s.writeProgram(s.dir, "while kill -0 $PPID; do sleep 1; done")
}

func (s *surroundings) programOnShare() {
	s.writeProgram(s.share.Dir, "")
	s.alerts = ""
}
