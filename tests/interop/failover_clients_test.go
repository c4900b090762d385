//go:build interop

package interop_test

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"math/bits"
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

// clientGroup is a group of clients, each a process of testdata/failover.py with a persistent cache,
// that commit continuously through one server. Only the test's goroutine uses it.
type clientGroup struct {
	dir, address string
	events       chan groupEvent
	clients      []*groupClient
	commits      int           // total of all clients
	last         time.Time     // time of the last commit
	longest      time.Duration // longest gap between commits
	random       *rand.Rand
	think        time.Duration // a client's pause between transactions
}

// groupClient is one client of a clientGroup. Even-numbered clients sync with the server at the start
// of each transaction (server_sync), and odd-numbered ones use the default.
type groupClient struct {
	*process
	name       string
	index      int
	python     string // the interpreter; "" for the one with ZEO 6
	pythonPath string // where it finds zeoraid.client; "" for this tree
	address    string // "" for the group's address
	reads      bool   // a read-only client
	ahead      bool   // a zeoraid.client
	commits    int    // or reads, for a read-only client
	voted      bool   // paused after its vote
	compared   int    // objects found in its cache; -1 before the comparison
	account    *groupAccount
}

// groupEvent is a line that a client printed. An empty event means that the process has exited.
type groupEvent struct {
	client   *groupClient
	process  *process
	at       time.Time
	Commit   int
	Looked   bool
	Voted    bool
	Compared *int
	Account  *groupAccount
}

// groupAccount is a client's final report.
type groupAccount struct {
	Name       string         `json:"name"`
	Acked      int            `json:"acked"` // acknowledged commits
	Keys       []int          `json:"keys"`
	Conflicts  int            `json:"conflicts"`
	Found      int            `json:"found"`    // commits that took effect despite an error
	Failures   map[string]int `json:"failures"` // counts of other errors
	Wrong      []string       `json:"wrong"`    // incorrect reads
	Bad        []string       `json:"bad"`      // unexpected lines in its log
	Verified   []string       `json:"verified"` // how its cache was verified at startup
	Dropped    int            `json:"dropped"`  // how often it dropped its cache
	Standstill float64        `json:"standstill"`
	ReadAhead  map[string]int `json:"read_ahead"` // the counters of a zeoraid.client
}

// newClientGroup creates the clients' objects on the server, and n clients that are not running yet.
func newClientGroup(ctx context.Context, t *testing.T, address string, n int) *clientGroup {
	t.Helper()
	return newSeededClientGroup(ctx, t, address, n, seeded.Seed(t))
}

func newSeededClientGroup(ctx context.Context, t *testing.T, address string, n int, seed uint64) *clientGroup {
	t.Helper()
	f := &clientGroup{dir: t.TempDir(), address: address, events: make(chan groupEvent, 10000), random: rand.New(rand.NewPCG(seed, 0))}
	var names []string
	for i := range n {
		f.clients = append(f.clients, &groupClient{name: "client" + strconv.Itoa(i), index: i})
		names = append(names, f.clients[i].name)
	}
	if err := os.WriteFile(f.acks(), make([]byte, 8*n*(1+n)), 0o666); err != nil {
		t.Fatal(err)
	}
	pythonOutput(ctx, t, "failover.py", "setup", address, strings.Join(names, ","))
	return f
}

// mixClients makes half of the clients use zeoraid.client, independently of the settings that
// alternate by index.
func (f *clientGroup) mixClients() {
	for i, c := range f.clients {
		c.ahead = bits.OnesCount(uint(i))%2 == 1
	}
}

func (f *clientGroup) acks() string { return filepath.Join(f.dir, "acks") }

// start starts a client that is not running.
func (f *clientGroup) start(ctx context.Context, t *testing.T, c *groupClient) {
	t.Helper()
	c.compared, c.account, c.voted = -1, nil, false
	writes := "1"
	if c.reads {
		writes = "0"
	}
	cmd := exec.CommandContext(ctx, cmp.Or(c.python, testutil.Python(t)), filepath.Join("testdata", "failover.py"), "client",
		cmp.Or(c.address, f.address), c.name, f.dir, f.acks(), strconv.Itoa(f.random.IntN(1<<30)), strconv.Itoa(1-c.index%2),
		strconv.FormatFloat(f.think.Seconds(), 'f', -1, 64), writes, strconv.FormatBool(c.ahead))
	cmd.Env = append(withPythonClient(t), "ZEORAID_SERVER_TIMEOUT=4")
	if c.pythonPath != "" {
		cmd.Env = append(cmd.Env, "PYTHONPATH="+c.pythonPath)
	}
	c.process = start(t, cmd)
	go func(out *process) {
		lines := bufio.NewScanner(out.stdout)
		lines.Buffer(nil, 64<<20)
		for lines.Scan() {
			e := groupEvent{client: c, process: out, at: time.Now()}
			if json.Unmarshal(lines.Bytes(), &e) != nil {
				continue
			}
			select {
			case f.events <- e:
			case <-ctx.Done():
				return
			}
		}
		select {
		case f.events <- groupEvent{client: c, process: out}:
		case <-ctx.Done():
		}
	}(c.process)
}

func (f *clientGroup) startAll(ctx context.Context, t *testing.T) {
	t.Helper()
	for _, c := range f.clients {
		f.start(ctx, t, c)
	}
	f.allCommit(ctx, t, 3)
}

// await processes the clients' events until the condition holds.
func (f *clientGroup) await(ctx context.Context, t *testing.T, what string, condition func() bool) {
	t.Helper()
	for !condition() {
		select {
		case e := <-f.events:
			f.take(t, e)
		case <-ctx.Done():
			for _, c := range f.clients {
				t.Logf("%s: %d commits", c.name, c.commits)
			}
			t.Fatalf("waited in vain until %s", what)
		}
	}
}

func (f *clientGroup) take(t *testing.T, e groupEvent) {
	t.Helper()
	switch c := e.client; {
	case e.Commit > 0:
		c.commits++
		f.commits++
		f.longest, f.last = max(f.longest, e.at.Sub(f.last)), e.at
	case e.Looked:
		c.commits++
	case e.Voted:
		c.voted = true
	case e.Compared != nil:
		c.compared = *e.Compared
	case e.Account != nil:
		c.account = e.Account
	default:
		if c.process == e.process && c.account == nil {
			t.Fatalf("%s ended by itself: %s", c.name, c.output())
		}
	}
}

// moreCommits waits for n commits of any clients.
func (f *clientGroup) moreCommits(ctx context.Context, t *testing.T, n int) {
	t.Helper()
	goal := f.commits + n
	f.await(ctx, t, fmt.Sprintf("%d commits more are made", n), func() bool { return f.commits >= goal })
}

// allCommit waits for n commits of each client.
func (f *clientGroup) allCommit(ctx context.Context, t *testing.T, n int) {
	t.Helper()
	f.awaitCommitsOf(ctx, t, n, f.clients...)
}

// awaitCommitsOf waits for n commits of each of these clients.
func (f *clientGroup) awaitCommitsOf(ctx context.Context, t *testing.T, n int, clients ...*groupClient) {
	t.Helper()
	goals := make(map[*groupClient]int)
	for _, c := range clients {
		goals[c] = c.commits + n
	}
	f.await(ctx, t, fmt.Sprintf("each client makes %d commits more", n), func() bool {
		for _, c := range clients {
			if c.process != nil && c.commits < goals[c] {
				return false
			}
		}
		return true
	})
}

// moment waits for a random moment while the clients are committing.
func (f *clientGroup) moment(ctx context.Context, t *testing.T, commits int) {
	t.Helper()
	f.moreCommits(ctx, t, 1+f.random.IntN(commits))
	timer := time.NewTimer(time.Duration(f.random.IntN(8000)) * time.Microsecond)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-ctx.Done():
	}
}

func (c *groupClient) order(t *testing.T, text string) {
	t.Helper()
	if _, err := c.stdin.Write([]byte(text + "\n")); err != nil {
		t.Fatalf("%s: %v: %s", c.name, err, c.output())
	}
}

// stop makes clients stop committing, and waits for their reports. The processes keep running.
func (f *clientGroup) stop(ctx context.Context, t *testing.T, clients ...*groupClient) {
	t.Helper()
	for _, c := range clients {
		c.order(t, "stop")
	}
	f.await(ctx, t, "the clients stop", func() bool {
		return !slices.ContainsFunc(clients, func(c *groupClient) bool { return c.account == nil })
	})
}

// end makes a stopped client exit. Its cache remains.
func (f *clientGroup) end(ctx context.Context, t *testing.T, c *groupClient) {
	t.Helper()
	c.order(t, "end")
	c.wait(ctx, t)
	c.process = nil
}

// compare compares the clients' caches with the server's data, and checks their reports for errors.
// The clients must have stopped.
func (f *clientGroup) compare(ctx context.Context, t *testing.T, clients ...*groupClient) {
	t.Helper()
	all := filepath.Join(f.dir, "objects.json")
	pythonOutput(ctx, t, "failover.py", "dump", f.address, all)
	for _, c := range clients {
		c.compared, c.account = -1, nil
		c.order(t, "compare "+all)
	}
	f.await(ctx, t, "the clients have compared", func() bool {
		return !slices.ContainsFunc(clients, func(c *groupClient) bool { return c.account == nil })
	})
	for _, c := range clients {
		a := c.account
		t.Logf("%s: %d commits, %d of them found after a failure, %d conflicts, longest standstill %.1f s, %d objects cached, failures %v",
			a.Name, a.Acked, a.Found, a.Conflicts, a.Standstill, c.compared, a.Failures)
		if len(a.Wrong)+len(a.Bad) > 0 {
			t.Errorf("%s read wrongly: %q; log: %q", a.Name, a.Wrong, a.Bad)
		}
		if c.ahead {
			t.Logf("%s: read-ahead %v", a.Name, a.ReadAhead)
			if a.ReadAhead["used"] == 0 {
				t.Errorf("%s has not used read-ahead", a.Name)
			}
		}
		if c.compared < 5 {
			t.Errorf("%s has only %d objects cached: nothing was compared", a.Name, c.compared)
		}
	}
}

// noFailures checks that the clients saw no errors other than conflicts.
func (f *clientGroup) noFailures(t *testing.T) {
	t.Helper()
	for _, c := range f.clients {
		if len(c.account.Failures) > 0 {
			t.Errorf("%s saw failures: %v", c.name, c.account.Failures)
		}
	}
}

// files makes the clients exit, and compares the backends' files with each other and with the
// clients' reports. The files must not be open.
func (f *clientGroup) files(ctx context.Context, t *testing.T, directories ...string) {
	t.Helper()
	var accounts []*groupAccount
	for _, c := range f.clients {
		accounts = append(accounts, c.account)
		if c.process != nil {
			f.end(ctx, t, c)
		}
	}
	text, err := json.Marshal(accounts)
	path := filepath.Join(f.dir, "accounts.json")
	if err == nil {
		err = os.WriteFile(path, text, 0o666)
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Log(strings.TrimSpace(pythonOutput(ctx, t, "failover.py", append([]string{"files", path}, directories...)...)))
}

// status waits until `zeoraid status` exits with the code want: 0 for optimal, 2 for degraded. The
// clients continue in the meantime.
func (f *clientGroup) status(ctx context.Context, t *testing.T, r *raid, want int) {
	t.Helper()
	again := time.NewTicker(100 * time.Millisecond)
	defer again.Stop()
	begun, before := time.Now(), f.commits
	for {
		code, out := r.run(ctx, t, "status")
		if code == want {
			t.Logf("status is %d after %v and %d commits", want, time.Since(begun).Round(time.Millisecond), f.commits-before)
			return
		}
		select {
		case <-again.C:
		case <-ctx.Done():
			t.Fatalf("status does not become %d: %s\nserver: %s", want, out, r.output())
		}
		for len(f.events) > 0 {
			f.take(t, <-f.events)
		}
	}
}
