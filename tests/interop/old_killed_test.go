//go:build interop

package interop_test

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/testkit/seeded"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// mixedClients returns the interpreters for clients of all versions, which run
// testdata/old_killed.py. The recent ones write pickles that the old ones cannot read.
func mixedClients(t *testing.T) (old, recent map[string]string) {
	t.Helper()
	old, recent = make(map[string]string), make(map[string]string)
	for _, name := range oldClients() {
		old[name] = oldPython(t, name)
	}
	recent["zeo52"] = old["zeo52"]
	delete(old, "zeo52")
	recent["zeo43-python3"] = oldPython(t, "zeo43-python3")
	recent["zeo5"] = interpreter(t, "RAIDSTORAGE_PYTHON5")
	recent["zeo6"] = testutil.Python(t)
	return old, recent
}

// python2Mirror is a mirror of a Python 2 database. Two backends are separate `zeoraid` servers
// with one file each, which are killed and restarted. The third is a local file.
type python2Mirror struct {
	dir, program string
	members      []*fileServer
	raid         *raid
}

// fileServer is `zeoraid serve` with one file, always at the same address.
type fileServer struct {
	conf, address, program string
	raid                   *raid
}

func (s *fileServer) start(ctx context.Context, t *testing.T) {
	t.Helper()
	s.raid = serveProgram(ctx, t, s.program, "-config", s.conf)
}

// newPython2Mirror copies a database to all backends before their first start. Otherwise their
// files would be marked as Python 3.
func newPython2Mirror(ctx context.Context, t *testing.T, database string) *python2Mirror {
	t.Helper()
	m := &python2Mirror{dir: t.TempDir(), program: build(ctx, t)}
	data := read(t, database)
	for _, path := range m.files() {
		if err := os.WriteFile(path, data, 0o666); err != nil {
			t.Fatal(err)
		}
	}
	const server = "<zeo>\n  address %s\n  allow-python2-data on\n  invalidation-queue-size 100000\n</zeo>\n<admin>\n  address 127.0.0.1:0\n</admin>\n"
	var members strings.Builder
	for i, path := range m.files()[1:] {
		s := &fileServer{conf: path + ".conf", address: freeAddress(t), program: m.program}
		conf := fmt.Sprintf(server+"<filestorage 1>\n  path %s\n</filestorage>\n", s.address, path)
		if err := os.WriteFile(s.conf, []byte(conf), 0o666); err != nil {
			t.Fatal(err)
		}
		s.start(ctx, t)
		m.members = append(m.members, s)
		fmt.Fprintf(&members, "  <zeoclient server%d>\n    server %s\n    storage 1\n  </zeoclient>\n", i+1, s.address)
	}
	m.raid = startRaid(ctx, t, fmt.Sprintf(server+"<raidstorage 1>\n  state-dir %s\n  <filestorage file>\n    path %s\n  </filestorage>\n%s</raidstorage>\n",
		"127.0.0.1:0", filepath.Join(m.dir, "state"), m.files()[0], members.String()))
	return m
}

// files returns the backends' files. The first is the mirror's local file.
func (m *python2Mirror) files() []string {
	return []string{filepath.Join(m.dir, "file.fs"), filepath.Join(m.dir, "server1.fs"), filepath.Join(m.dir, "server2.fs")}
}

// TestBackendKillsAreInvisibleToOldClients has clients from ZODB3 3.8 to ZEO 6 commit to one database
// while the backend servers are killed in turn. The clients see each other's commits, and no errors
// other than conflicts. In the end their caches match the backends' files, even for clients that
// were stopped for a while.
func TestBackendKillsAreInvisibleToOldClients(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	old, recent := mixedClients(t)
	database := filepath.Join(t.TempDir(), "Data.fs")
	names := func(m map[string]string) string { return strings.Join(slices.Sorted(maps.Keys(m)), ",") }
	must(t, t.TempDir(), old["zodb38"], killedScript(t), "make", database, names(old), names(recent))
	m := newPython2Mirror(ctx, t, database)
	pythons := maps.Clone(old)
	maps.Copy(pythons, recent)

	f := newMixedClientGroup(t, m.raid.zeo, pythons)
	for _, c := range f.clients {
		f.start(ctx, t, c, betweenCommits)
	}
	f.allCommit(ctx, t, 3)
	for kill := range 6 {
		s := m.members[kill%2]
		if kill%3 == 1 {
			f.killBetweenVoteAndFinish(ctx, t, s.raid.process)
		} else {
			f.moment(ctx, t, 25)
			s.raid.kill(ctx, t)
		}
		f.moment(ctx, t, 50)
		s.start(ctx, t)
		f.status(ctx, t, m.raid, 0)
	}
	f.allCommit(ctx, t, 3)

	// Every other client is stopped while the rest continue. Its cache is then brought up to date.
	var away, busy []*groupClient
	for i, c := range f.clients {
		if i%2 == 0 {
			away = append(away, c)
		} else {
			busy = append(busy, c)
		}
	}
	f.stop(ctx, t, away...)
	for _, c := range away {
		f.end(ctx, t, c)
	}
	f.moreCommits(ctx, t, 40)
	f.stop(ctx, t, busy...)
	for _, c := range away {
		f.start(ctx, t, c, -1)
	}
	f.await(ctx, t, "the clients are back", func() bool {
		return !slices.ContainsFunc(away, func(c *groupClient) bool { return c.account == nil })
	})
	for _, c := range away {
		if got := c.account.Verified[0]; got != "quick verification" {
			t.Errorf("the cache of %s: %s", c.name, got)
		}
	}
	f.status(ctx, t, m.raid, 0)
	f.compare(ctx, t, m.files())
	m.end(ctx, t)
}

// end stops all servers, and checks their files.
func (m *python2Mirror) end(ctx context.Context, t *testing.T) {
	t.Helper()
	m.raid.stop(ctx, t)
	for _, s := range m.members {
		s.raid.stop(ctx, t)
	}
	for _, path := range m.files() {
		if out, err := exec.CommandContext(ctx, m.program, "fs", "check", path).CombinedOutput(); err != nil {
			t.Errorf("fs check %s: %v\n%s", path, err, out)
		}
	}
}

func killedScript(t *testing.T) string {
	t.Helper()
	script, err := filepath.Abs("testdata/old_killed.py")
	if err != nil {
		t.Fatal(err)
	}
	return script
}

// mixedClientGroup is a clientGroup whose clients use different interpreters.
type mixedClientGroup struct {
	*clientGroup
	pythons map[string]string // by client name
}

func newMixedClientGroup(t *testing.T, address string, pythons map[string]string) *mixedClientGroup {
	t.Helper()
	f := &mixedClientGroup{pythons: pythons, clientGroup: &clientGroup{
		dir: t.TempDir(), address: address, events: make(chan groupEvent, 10000),
		random: rand.New(rand.NewPCG(seeded.Seed(t), 0)),
	}}
	for i, name := range slices.Sorted(maps.Keys(pythons)) {
		f.clients = append(f.clients, &groupClient{name: name, index: i})
	}
	return f
}

// start starts a client that is not running, with a pause between its commits. With a negative
// pause, the client only connects.
func (f *mixedClientGroup) start(ctx context.Context, t *testing.T, c *groupClient, pause time.Duration) {
	t.Helper()
	c.account, c.compared = nil, -1
	p := start(t, exec.CommandContext(ctx, f.pythons[c.name], killedScript(t), "client", f.address, c.name, f.dir,
		strconv.FormatFloat(pause.Seconds(), 'f', -1, 64)))
	c.process = p
	go func() {
		// The last event reports that the process has exited.
		for lines, more := bufio.NewScanner(p.stdout), true; more; {
			more = lines.Scan()
			e := groupEvent{client: c, process: p}
			if more && json.Unmarshal(lines.Bytes(), &e) != nil {
				continue
			}
			select {
			case f.events <- e:
			case <-ctx.Done():
				return
			}
		}
	}()
}

// compare compares the backends' files with each other, with the acknowledged commits, and with the
// clients' caches. The clients must have stopped.
func (f *mixedClientGroup) compare(ctx context.Context, t *testing.T, files []string) {
	t.Helper()
	objects := filepath.Join(f.dir, "objects.json")
	// This is the only client that can read every client's records and open a Python 2 file.
	out := must(t, f.dir, f.pythons["zeo52"], append([]string{killedScript(t), "files", objects}, files...)...)
	counts := make(map[string]int)
	if err := json.Unmarshal([]byte(out), &counts); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	for _, c := range f.clients {
		if counts[c.name] != c.commits {
			t.Errorf("%d commits of %s are in the files, %d were acknowledged", counts[c.name], c.name, c.commits)
		}
		c.account = nil
		c.order(t, "compare "+objects)
	}
	f.await(ctx, t, "the clients have compared", func() bool {
		return !slices.ContainsFunc(f.clients, func(c *groupClient) bool { return c.account == nil })
	})
	for _, c := range f.clients {
		t.Logf("%s: %d commits, %d objects in its cache", c.name, c.commits, c.compared)
		if c.compared < len(f.clients) {
			t.Errorf("%s has only %d objects in its cache", c.name, c.compared)
		}
		f.end(ctx, t, c)
	}
}
