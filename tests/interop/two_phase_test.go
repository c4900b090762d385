//go:build interop

package interop_test

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"
)

// These tests hold the two-phase commit contract of docs/reference/guarantees.md: a fault that exists at the vote is
// reported by the vote, and nothing that the server does afterwards fails the finish. One Python transaction
// writes to two databases, so a late failure would commit only half of it.

// participantTime is how long the transaction's last participant takes to vote, at most. An operation that
// has to wait for the finish has started by then.
const participantTime = 2 * time.Second

// twoDatabases is the application testdata/two_databases.py.
type twoDatabases struct {
	t *testing.T
	*process
	lines *bufio.Scanner
	n     int // of the last edit that was committed
	// serial is set if the server cannot prepare transactions. Otherwise commits has two prepared
	// at once, and lets a third overtake them, which shows that they are prepared.
	serial bool
}

func startTwoDatabases(ctx context.Context, t *testing.T, addresses string) *twoDatabases {
	t.Helper()
	p := startPython(ctx, t, filepath.Join("testdata", "two_databases.py"), addresses)
	app := &twoDatabases{t: t, process: p, lines: bufio.NewScanner(p.stdout)}
	app.expect("ready")
	return app
}

func (a *twoDatabases) expect(want string) {
	a.t.Helper()
	if a.lines.Scan(); a.lines.Text() != want {
		a.t.Fatalf("the application printed %q, want %q", a.lines.Text(), want)
	}
}

// refused makes an edit of size bytes that must fail in the vote.
func (a *twoDatabases) refused(size int) {
	a.t.Helper()
	fmt.Fprintln(a.stdin, "edit", a.n+1, size)
	if a.lines.Scan(); a.lines.Text() == "voted" {
		fmt.Fprintln(a.stdin)
		a.lines.Scan()
	}
	if got := a.lines.Text(); got != "refused in the vote" {
		a.t.Fatalf("the edit was not refused in the vote: %s", got)
	}
}

// commits makes an edit that must commit although meanwhile starts between its vote and its finish.
func (a *twoDatabases) commits(meanwhile func() error) {
	a.t.Helper()
	a.n++
	if a.serial {
		fmt.Fprintln(a.stdin, "edit", a.n, 10)
	} else {
		fmt.Fprintln(a.stdin, "overlap", a.n)
	}
	a.expect("voted")
	done := make(chan error, 1)
	go func() { done <- meanwhile() }()
	select {
	case err := <-done:
		done <- err
	case <-time.After(participantTime):
	}
	fmt.Fprintln(a.stdin)
	a.expect("committed")
	if err := <-done; err != nil {
		a.t.Fatal(err)
	}
}

func nothing() error { return nil }

// reconnect waits until the application has a connection again.
func (a *twoDatabases) reconnect() {
	a.t.Helper()
	fmt.Fprintln(a.stdin, "reconnect")
	a.expect("connected")
}

// consistent checks that both databases hold the last committed edit.
func (a *twoDatabases) consistent() {
	a.t.Helper()
	fmt.Fprintln(a.stdin, "read")
	a.expect(fmt.Sprintf("catalog %d, main %d", a.n, a.n))
}

// later returns a function that runs a command of zeoraid against r.
func (r *raid) later(ctx context.Context, command string, args ...string) func() error {
	return func() error {
		args := append([]string{command, "-admin", "http://" + r.admin}, args...)
		if out, err := exec.CommandContext(ctx, r.program, args...).CombinedOutput(); err != nil {
			return fmt.Errorf("zeoraid %s: %w: %s", command, err, out)
		}
		return nil
	}
}

// terminate is like Stop, for a step without a context.
func (p *process) terminate() error {
	ctx, cancel := context.WithTimeout(context.Background(), faultTimeout)
	defer cancel()
	return p.Stop(ctx)
}

// limitFileSize makes the writes of p fail beyond a file size, as on a full disk.
func (p *process) limitFileSize(t *testing.T, bytes uint64) {
	t.Helper()
	if err := unix.Prlimit(p.Pid(), unix.RLIMIT_FSIZE, &unix.Rlimit{Cur: bytes, Max: unix.RLIM_INFINITY}, nil); err != nil {
		t.Fatal(err)
	}
}

// twoMirrors serves the mirrors catalog and main, each of three files.
type twoMirrors struct {
	*raid
	dir, conf string
}

func (s *twoMirrors) configure(t *testing.T, keys string) {
	t.Helper()
	text := fmt.Sprintf("<zeo>\n address %s\n</zeo>\n<admin>\n address %s\n</admin>\n", s.zeo, s.admin)
	for _, mirror := range []string{"catalog", "main"} {
		text += fmt.Sprintf("<raidstorage %s>\n state-dir %s/%[1]s-state\n", mirror, s.dir)
		if mirror == "main" {
			text += keys + "\n"
		}
		for _, backend := range []string{"a", "b", "c"} {
			text += fmt.Sprintf(" <filestorage %s>\n  path %s/%s-%[1]s.fs\n </filestorage>\n", backend, s.dir, mirror)
		}
		text += "</raidstorage>\n"
	}
	if err := os.WriteFile(s.conf, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

func TestVotesAreBindingOnOneServer(t *testing.T) {
	t.Parallel()
	program := build(t.Context(), t)
	for name, run := range map[string]func(context.Context, *testing.T, *twoMirrors, *twoDatabases){
		"file size limit at the vote": func(_ context.Context, t *testing.T, s *twoMirrors, app *twoDatabases) {
			app.commits(nothing)
			s.limitFileSize(t, uint64(size(t, filepath.Join(s.dir, "main-a.fs")))+10_000)
			app.refused(30_000)
			s.limitFileSize(t, unix.RLIM_INFINITY)
		},
		"quorum of files deleted before the vote": func(_ context.Context, t *testing.T, s *twoMirrors, app *twoDatabases) {
			app.commits(nothing)
			if err := errors.Join(os.Remove(filepath.Join(s.dir, "main-a.fs")), os.Remove(filepath.Join(s.dir, "main-b.fs"))); err != nil {
				t.Fatal(err)
			}
			app.refused(10)
		},
		"maintenance after the vote": func(ctx context.Context, t *testing.T, s *twoMirrors, app *twoDatabases) {
			app.commits(s.later(ctx, "pack", "-mirror", "main")) // must be first, because this edit references garbage again
			app.commits(s.later(ctx, "verify", "-mirror", "main"))
			s.configure(t, "write-quorum 1")
			app.commits(s.later(ctx, "reload"))
			app.commits(s.later(ctx, "disable", "-mirror", "main", "a"))
			app.commits(s.later(ctx, "recover", "-mirror", "main", "a"))
		},
		"file deleted after the vote": func(_ context.Context, _ *testing.T, s *twoMirrors, app *twoDatabases) {
			app.commits(func() error { return os.Remove(filepath.Join(s.dir, "main-a.fs")) })
		},
		"serial votes": func(ctx context.Context, t *testing.T, s *twoMirrors, app *twoDatabases) {
			s.configure(t, "write-quorum 3")
			if err := s.later(ctx, "reload")(); err != nil {
				t.Fatal(err)
			}
			app.serial = true
			app.commits(s.later(ctx, "pack", "-mirror", "main"))
			s.limitFileSize(t, uint64(size(t, filepath.Join(s.dir, "main-a.fs")))+10_000)
			app.refused(30_000)
			s.limitFileSize(t, unix.RLIM_INFINITY)
			app.commits(s.terminate)
			serveProgram(ctx, t, program, "-config", s.conf)
		},
		"shutdown after the vote": func(ctx context.Context, t *testing.T, s *twoMirrors, app *twoDatabases) {
			app.commits(s.terminate)
			serveProgram(ctx, t, program, "-config", s.conf)
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
			defer cancel()
			dir := t.TempDir()
			s := &twoMirrors{raid: &raid{zeo: freeAddress(t), admin: freeAddress(t)}, dir: dir, conf: filepath.Join(dir, "zeo.conf")}
			s.configure(t, "")
			s.raid = serveProgram(ctx, t, program, "-config", s.conf)
			app := startTwoDatabases(ctx, t, s.zeo)
			run(ctx, t, s, app)
			app.consistent()
		})
	}
}

// twoMirrorCluster starts three hosts that serve the mirrors catalog and main.
func twoMirrorCluster(ctx context.Context, t *testing.T) *clusterRig {
	t.Helper()
	c := newCluster(ctx, t, "one", "two", "three")
	head, mirror, _ := strings.Cut(string(read(t, c.conf)), "<raidstorage 1>")
	for _, name := range []string{"catalog", "main"} {
		own := strings.NewReplacer("$(STATE)", "$(STATE)-"+name, "/Data.fs", "/"+name+".fs", "/blobs", "/"+name+"-blobs")
		head += "<raidstorage " + name + ">" + own.Replace(mirror)
	}
	if err := os.WriteFile(c.conf, []byte(head), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, h := range c.hosts {
		h.start(ctx)
	}
	c.awaitHealthy(ctx)
	return c
}

// clusterRoles is a cluster with the roles that its hosts had at first.
type clusterRoles struct {
	*clusterRig
	leader   *clusterHost
	standbys []*clusterHost
}

func faultsAtTheVote(ctx context.Context, t *testing.T, c clusterRoles, app *twoDatabases) {
	t.Helper()
	app.commits(nothing)
	for _, h := range c.standbys {
		h.raid.limitFileSize(t, uint64(size(t, filepath.Join(h.dir(), "main.fs")))+10_000)
	}
	app.refused(30_000)
	for _, h := range c.standbys {
		h.raid.limitFileSize(t, unix.RLIM_INFINITY)
	}
	c.awaitHealthy(ctx)
	app.commits(nothing)
	for _, h := range c.standbys {
		h.kill(ctx)
	}
	app.refused(10)
	c.standbys[0].start(ctx)
	c.standbys[1].start(ctx)
	c.awaitHealthy(ctx)
}

func TestVotesAreBindingInACluster(t *testing.T) {
	t.Parallel()
	admin := func(h *clusterHost) *raid { return &raid{process: h.raid, program: h.rig.program, admin: h.admin} }
	maintenance := func(ctx context.Context, _ *testing.T, c clusterRoles, app *twoDatabases) {
		app.commits(admin(c.leader).later(ctx, "pack", "-mirror", "main"))
		app.commits(admin(c.leader).later(ctx, "switchover", c.standbys[0].name))
		c.awaitHealthy(ctx)
		app.reconnect()
		app.commits(c.clusterRig.leader(ctx).raid.terminate)
	}
	hostsStop := func(ctx context.Context, _ *testing.T, c clusterRoles, app *twoDatabases) {
		app.commits(c.standbys[0].raid.Cmd.Process.Kill)
		app.serial = true
		app.commits(c.standbys[1].raid.terminate) // the quorum needs its backend
		c.standbys[0].start(ctx)
		c.standbys[1].start(ctx)
		c.awaitHealthy(ctx)
	}
	standbysShutDown := func(ctx context.Context, _ *testing.T, c clusterRoles, app *twoDatabases) {
		app.commits(func() error {
			var all errgroup.Group
			all.Go(c.standbys[0].raid.terminate)
			all.Go(c.standbys[1].raid.terminate)
			return all.Wait()
		})
		c.standbys[0].start(ctx)
		c.standbys[1].start(ctx)
		c.awaitHealthy(ctx)
	}
	etcdFails := func(_ context.Context, _ *testing.T, c clusterRoles, app *twoDatabases) {
		app.commits(c.etcds[0].Cmd.Process.Kill)
	}
	// A client with several addresses uses whichever host answers first, and a crash of that host
	// cuts its connection. A case that kills a host must therefore keep the client away from it.
	leader := func(c clusterRoles) string { return c.leader.zeo }
	standby := func(c clusterRoles) string { return c.standbys[1].zeo }
	anyHost := func(c clusterRoles) string { return c.addresses() }
	for name, test := range map[string]struct {
		addresses func(clusterRoles) string
		run       func(context.Context, *testing.T, clusterRoles, *twoDatabases)
	}{
		"faults at the vote":                                    {leader, faultsAtTheVote},
		"maintenance after the vote":                            {anyHost, maintenance},
		"hosts stop after the vote":                             {leader, hostsStop},
		"hosts stop after a vote through a standby":             {standby, hostsStop},
		"all standbys shut down after the vote":                 {leader, standbysShutDown},
		"all standbys shut down after a vote through a standby": {standby, standbysShutDown},
		"etcd fails after the vote":                             {anyHost, etcdFails},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
			defer cancel()
			rig := twoMirrorCluster(ctx, t)
			c := clusterRoles{clusterRig: rig, leader: rig.leader(ctx)}
			c.standbys = slices.DeleteFunc(slices.Clone(c.hosts), func(h *clusterHost) bool { return h == c.leader })
			app := startTwoDatabases(ctx, t, test.addresses(c))
			test.run(ctx, t, c, app)
			app.consistent()
		})
	}
}
