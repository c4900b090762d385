//go:build interop

package interop_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/internal/disk/fileproc"
	"github.com/zeoraid/raidstorage/internal/testkit/disktest"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
)

const (
	// hungTimeout is the configured timeout of the backends.
	hungTimeout = 3 * time.Second
	// hungBound limits every wait during a hang. It is several times hungTimeout and the 5 s after which
	// a backend is dropped by default, and well below the default timeout of 30 s.
	hungBound = 20 * time.Second
)

// diskFault is the way in which a disk stops.
type diskFault int

const (
	lostDevice  diskFault = iota // calls block unless the kernel's caches suffice
	lostNetwork                  // stat and close block too
	frozenDisk                   // only writes block
)

// hungSite is a server with a database, and with one disk that can hang. Backend "of-one" is the one
// whose disk hangs, if any.
type hungSite struct {
	t     *testing.T
	ctx   context.Context
	disk  *disktest.Disk
	fault diskFault
	dir   string // on a healthy disk

	server  *raid        // the process that uses the disk
	start   func()       // starts server
	leader  func() *raid // returns the process that accepts admin commands
	serving []string     // the ZEO addresses that must keep working

	objects, blobs []storage.OID
	packTo, filled storage.TID   // the transactions before and after objects and blobs were stored
	acknowledged   atomic.Uint64 // the tid of a recent commit
	connections    atomic.Int64  // open client connections to server
	hung           chan struct{} // closed and replaced when the disk hangs
	background     sync.WaitGroup
}

func newHungSite(t *testing.T, fault diskFault) *hungSite {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	s := &hungSite{t: t, ctx: ctx, fault: fault, dir: t.TempDir(), hung: make(chan struct{})}
	switch fault {
	case lostDevice:
		s.disk = disktest.NewBlock(t, 512<<20)
	case lostNetwork:
		s.disk = disktest.NewNetwork(t)
	case frozenDisk:
		s.disk = disktest.New(t, "ext4", 512<<20)
	}
	t.Cleanup(func() {
		cancel()
		s.background.Wait()
	})
	return s
}

// hungLayout describes a mirror. In its fields, $DISK is the disk that hangs and $DIR a healthy one.
type hungLayout struct {
	data, blobs string // the directories of backend of-one; $DIR by default
	state       string // the parent of the state directory; $DIR by default
	keys        string // more contents of <raidstorage>
	cached      bool   // keeps the record cache, with which loads may not reach the disk
}

func (s *hungSite) expand(text string) string {
	return strings.NewReplacer("$DISK", s.disk.Dir, "$DIR", s.dir).Replace(text)
}

// serveMirror starts a mirror that reads from of-one first, and fills it.
func (s *hungSite) serveMirror(l hungLayout) {
	s.t.Helper()
	for _, dir := range []*string{&l.data, &l.blobs, &l.state} {
		if *dir == "" {
			*dir = "$DIR"
		}
	}
	if !l.cached {
		l.keys += "\ncache-size off"
	}
	conf := s.expand(fmt.Sprintf(`<zeo>
  address %s
</zeo>
<admin>
  address %s
</admin>
<raidstorage 1>
  timeout %v
  open-timeout 30s
  read-policy primary-first
  state-dir %s/state
  <filestorage of-one>
    path %s/one.fs
    blob-dir %s/one-blobs
  </filestorage>
%s%s
</raidstorage>
`, freeAddress(s.t), freeAddress(s.t), hungTimeout, l.state, l.data, l.blobs, healthyBackend("two"), l.keys))
	s.check(os.WriteFile(s.expand("$DIR/zeo.conf"), []byte(conf), 0o600))
	program := build(s.ctx, s.t)
	s.start = func() {
		s.server = serveProgram(s.ctx, s.t, program, "-config", s.expand("$DIR/zeo.conf"), "-grace", "1s")
	}
	s.leader = func() *raid { return s.server }
	s.start()
	s.serving = []string{s.server.zeo}
	s.fill()
	s.restart()
}

func healthyBackend(name string) string {
	return fmt.Sprintf("<filestorage of-%s>\n path $DIR/%[1]s.fs\n blob-dir $DIR/%[1]s-blobs\n</filestorage>\n", name)
}

// restart restarts the server, so that it holds nothing of the database in its memory.
func (s *hungSite) restart() {
	s.t.Helper()
	s.server.stop(s.ctx, s.t)
	s.start()
	s.awaitOptimal()
}

// edit replaces the first occurrence of old in a configuration file.
func (s *hungSite) edit(path, old, replacement string) {
	s.t.Helper()
	text := string(read(s.t, s.expand(path)))
	if !strings.Contains(text, old) {
		s.t.Fatalf("%s lacks %q", path, old)
	}
	s.check(os.WriteFile(s.expand(path), []byte(strings.Replace(text, old, s.expand(replacement), 1)), 0o600))
}

func (s *hungSite) check(err error) {
	s.t.Helper()
	testutil.Must(s.t, err)
}

// hang empties the page cache and stops the disk. The test must not touch the disk until it resumes.
func (s *hungSite) hang() {
	s.t.Helper()
	func() {
		// A child process of a parallel test must not inherit a descriptor on the disk: its exec
		// would block in closing it.
		syscall.ForkLock.RLock()
		defer syscall.ForkLock.RUnlock()
		s.disk.Evict()
	}()
	if s.fault == frozenDisk {
		s.disk.Freeze()
	} else {
		s.disk.Hang()
	}
	close(s.hung)
	s.hung = make(chan struct{})
}

// fileProcess returns the id of the server's file process, or 0.
func (s *hungSite) fileProcess() int {
	entries, err := os.ReadDir("/proc")
	s.check(err)
	for _, e := range entries {
		pid, _ := strconv.Atoi(e.Name())
		if group, _ := syscall.Getpgid(pid); group != s.server.Pid() {
			continue
		}
		if args, _ := os.ReadFile("/proc/" + e.Name() + "/cmdline"); strings.HasSuffix(string(args), fileproc.Command+"\x00") {
			return pid
		}
	}
	return 0
}

// procEntries lists a directory in /proc, for both the server and its file process.
func (s *hungSite) procEntries(dir string) (all []string) {
	for _, pid := range []int{s.server.Pid(), s.fileProcess()} {
		paths, _ := filepath.Glob(fmt.Sprintf("/proc/%d/%s/*", pid, dir))
		all = append(all, paths...)
	}
	return all
}

// blockedThreads returns the number of the server's threads, and the ids of those that wait for a disk.
func (s *hungSite) blockedThreads() (all int, blocked map[string]bool) {
	tasks := s.procEntries("task")
	blocked = make(map[string]bool)
	for _, task := range tasks {
		stat, _ := os.ReadFile(task + "/stat") // the thread may have exited
		wchan, _ := os.ReadFile(task + "/wchan")
		if in := string(wchan); strings.Contains(string(stat), ") D ") || strings.Contains(in, "fuse") || in == "request_wait_answer" {
			blocked[task] = true
		}
	}
	return len(tasks), blocked
}

// descriptors returns the number of the server's open files whose path starts with prefix.
func (s *hungSite) descriptors(prefix string) (n int) {
	for _, link := range s.procEntries("fd") {
		if path, err := os.Readlink(link); err == nil && strings.HasPrefix(path, prefix) {
			n++
		}
	}
	return n
}

// awaitBlocked waits until a thread of the server is stuck, which shows that the test reaches the disk.
func (s *hungSite) awaitBlocked() {
	s.t.Helper()
	polls := make(map[string]int)
	within(s.t, hungBound, "a thread of the server to block on the disk", func() bool {
		_, blocked := s.blockedThreads()
		next := make(map[string]int)
		for task := range blocked {
			if next[task] = polls[task] + 1; next[task] == 20 { // longer than a call to a healthy disk
				return true
			}
		}
		polls = next
		return false
	})
}

// status returns the status of the mirror. The server must answer.
func (s *hungSite) status() admin.Mirror {
	s.t.Helper()
	status, err := admin.Client{URL: s.server.admin, Patience: hungBound}.Status(s.ctx)
	s.check(err)
	if len(status.Mirrors) == 0 { // a cluster without a leader
		return admin.Mirror{}
	}
	return status.Mirrors[0]
}

// await polls the status until it meets the condition.
func (s *hungSite) await(bound time.Duration, what string, condition func(admin.Mirror) bool) {
	s.t.Helper()
	poll := time.NewTicker(50 * time.Millisecond)
	defer poll.Stop()
	for end := time.Now().Add(bound); ; <-poll.C {
		m := s.status()
		if condition(m) {
			return
		}
		if time.Now().After(end) {
			_, details := s.server.run(s.ctx, s.t, "details")
			s.t.Fatalf("waited %v for %s:\n%s", bound, what, details)
		}
	}
}

func (s *hungSite) awaitOptimal() {
	s.t.Helper()
	s.await(time.Minute, "all backends to be in sync", func(m admin.Mirror) bool { return m.Condition == "optimal" && m.Pack == nil })
}

// awaitOutput waits until a command reports a problem that matches pattern. The server must always answer.
func (s *hungSite) awaitOutput(command, pattern string) {
	s.t.Helper()
	poll := time.NewTicker(250 * time.Millisecond) // each poll starts a process
	defer poll.Stop()
	for end := time.Now().Add(hungBound); ; <-poll.C {
		code, out := s.server.run(s.ctx, s.t, command)
		text, _, _ := strings.Cut(out, " | ") // the performance data names every backend
		if (code == 1 || code == 2) && regexp.MustCompile(pattern).MatchString(text) {
			return
		}
		if code == 3 || time.Now().After(end) {
			s.t.Fatalf("%s exits with %d, want a problem that matches %q:\n%s", command, code, pattern, out)
		}
	}
}

// expectDropped checks that status, details and the metrics report of-one as out of service.
func (s *hungSite) expectDropped() {
	s.t.Helper()
	s.awaitOutput("status", `of-one`)
	s.awaitOutput("details", `of-one\b.*\b(failed|recovering)`)
	metrics, err := s.metrics(s.ctx, s.leader().admin)
	s.check(err)
	if !regexp.MustCompile(`(?m)^zeoraid_backend_state\{.*backend="of-one".*state="in.sync".*\} 0$`).MatchString(metrics) {
		s.t.Fatalf("the metrics do not report of-one as out of sync:\n%s", metrics)
	}
}

// expectIntact waits for the resync, and checks that the backends match and have the acknowledged commits.
func (s *hungSite) expectIntact() {
	s.t.Helper()
	s.awaitOptimal()
	if last, want := storage.TID(s.status().LastTID), storage.TID(s.acknowledged.Load()); last < want {
		s.t.Fatalf("the last transaction is %v, but %v was acknowledged", last, want)
	}
	commits := s.traffic([]string{s.server.zeo}, []hungCall{commitCall()})
	commits.begin()
	commits.expectProgress()
	commits.stop()
	// A leader notices the quick restart of a standby only at its next check, and then reopens the backend.
	within(s.t, hungBound, "a verification of all backends", func() bool {
		s.awaitOptimal()
		code, text := s.leader().run(s.ctx, s.t, "verify", "-blobs")
		if code != 0 && !strings.Contains(text, "not all backends could be compared") {
			s.t.Fatalf("verify -blobs: code %d:\n%s", code, text)
		}
		return code == 0
	})
}

// expectShutdown sends SIGTERM while the disk hangs. The server must stop serving clients, and must exit
// once the disk has resumed.
func (s *hungSite) expectShutdown() {
	s.t.Helper()
	signalProcess(s.t, s.server.process, syscall.SIGTERM)
	within(s.t, hungBound, "the ZEO port to refuse connections after SIGTERM", func() bool {
		c, err := net.DialTimeout("tcp", s.server.zeo, time.Second)
		if err == nil {
			c.Close()
		}
		return errors.Is(err, syscall.ECONNREFUSED)
	})
	within(s.t, hungBound, "the server to close its client connections after SIGTERM", func() bool { return s.connections.Load() == 0 })
	s.disk.Resume()
	select {
	case <-s.server.Done():
	case <-time.After(hungBound):
		s.t.Fatalf("the server is still running %v after the disk has resumed", hungBound)
	}
	if out := s.server.output(); !s.server.Cmd.ProcessState.Exited() || strings.Contains(out, "\ngoroutine ") {
		s.t.Fatalf("the server crashed or was killed: %v", s.server.Err())
	}
}

// explain logs where the server is blocked if the test has failed. It must be deferred, because the
// server is killed before the cleanups run.
func (s *hungSite) explain() {
	if !s.t.Failed() || s.server == nil {
		return
	}
	log := s.server.output()
	s.t.Logf("the server's log ends with:\n%s", log[max(0, len(log)-3000):])
	s.server.Signal(syscall.SIGQUIT)
	select {
	case <-s.server.Done():
	case <-time.After(2 * time.Second): // a blocked thread prevents the exit
	}
	frame := regexp.MustCompile(`(?m)^github.com/zeoraid/raidstorage[/.](.*)\(.*\n\t\S*/(\S+)`)
	stacks := make(map[string]int)
	for goroutine := range strings.SplitSeq(s.server.output(), "\n\ngoroutine ") {
		header, _, _ := strings.Cut(goroutine, "\n")
		_, stack, _ := strings.Cut(header, "[")
		frames := frame.FindAllStringSubmatch(goroutine, 10)
		for _, f := range frames {
			stack += " < " + f[1] + " " + f[2]
		}
		if len(frames) > 0 && !strings.HasPrefix(stack, "IO wait") {
			stacks[stack]++
		}
	}
	for _, stack := range slices.Sorted(maps.Keys(stacks)) {
		s.t.Logf("%d goroutines [%s", stacks[stack], stack)
	}
}
