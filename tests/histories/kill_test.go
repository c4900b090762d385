//go:build long || interop

package histories_test

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/internal/testkit/seeded"
	"github.com/zeoraid/raidstorage/storagetest"
)

// TestKillDuringCommitsLosesNoCommit repeatedly sends SIGKILL, at random moments, to a process that
// commits through a mirror of three files. Every acknowledged transaction must survive each
// restart, and the files must end up equal.
//
// RAIDSTORAGE_KILLS sets the number of kills (default 8). RAIDSTORAGE_SEED repeats a run, except
// for process scheduling.
func TestKillDuringCommitsLosesNoCommit(t *testing.T) {
	t.Parallel()
	killRounds(t).checkEnd()
}

// TestKillDuringFillsLosesNoCommit kills the process while it fills a new disk with each method, and again
// when it has resumed.
func TestKillDuringFillsLosesNoCommit(t *testing.T) {
	t.Parallel()
	k := newKiller(t)
	k.liveUntil(killOrder{}, "ack ", 400)
	for n := range min(seeded.Number(t, "RAIDSTORAGE_KILLS", 8)/2, 12) {
		k.loseDisk(mirrorfixture.Name(2))
		if byRecords := n%2 == 1; byRecords {
			k.liveUntil(killOrder{ByRecords: true, Late: true}, "copy: ", 1)
		} else {
			k.liveUntil(killOrder{Late: true}, "bytes remaining", 1)
		}
		k.liveUntil(killOrder{ByRecords: n%2 == 1}, "ack ", 1+k.rng.IntN(40))
		k.checkEnd()
	}
}

// TestKillDuringFirstFillsLosesNoCommit kills the process at each stage of a byte copy from files without sums. A child
// that takes another path does not reach its moment.
func TestKillDuringFirstFillsLosesNoCommit(t *testing.T) {
	t.Parallel()
	k := newKiller(t)
	k.liveUntil(killOrder{}, "ack ", 400)
	stages := []string{"bytes remaining", "copied the log as bytes", "reading the source of a copy again", "second read"}
	for n := range min(seeded.Number(t, "RAIDSTORAGE_KILLS", 8)/2, 12) {
		k.checkEnd() // saves the indexes, so that no start adopts the logs as it scans them
		if err := errors.Join(os.Remove(killFile(k.dir, 0)+".sums"), os.Remove(killFile(k.dir, 1)+".sums")); err != nil {
			t.Fatal(err)
		}
		k.loseDisk(mirrorfixture.Name(2))
		k.liveUntil(killOrder{Late: true, Logs: true}, stages[int(n)%len(stages)], 1)
		k.liveUntil(killOrder{}, "ack ", 1+k.rng.IntN(40))
	}
	k.checkEnd()
}

// liveUntil starts a child that syncs, and kills it when it has reported text goal times.
func (k *killer) liveUntil(order killOrder, text string, goal int) {
	k.t.Helper()
	k.rounds++
	order.Dir, order.Seed, order.Round, order.From, order.Sync = k.dir, k.rng.Uint64(), k.rounds, k.ledger.next, true
	k.live(order, killMoment{text, func(line string) int { return strings.Count(line, text) }, goal, time.Duration(k.rng.IntN(2000)) * time.Microsecond})
}

func makeKillDir(t *testing.T) string {
	t.Helper()
	dir := t.TempDir()
	for i := range 3 {
		if err := os.Mkdir(filepath.Join(dir, mirrorfixture.Name(i)), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	return dir
}

func newKiller(t *testing.T) *killer {
	return &killer{t: t, dir: makeKillDir(t), rng: rand.New(rand.NewPCG(seeded.Seed(t), 0)), ledger: newKillLedger(), moments: map[string]int{}, mayDiverge: map[string]bool{}}
}

// killRounds runs all rounds, and returns the killer with its ledger.
func killRounds(t *testing.T) *killer {
	t.Helper()
	rounds, k := int(seeded.Number(t, "RAIDSTORAGE_KILLS", 8)), newKiller(t)
	start := time.Now()
	for n := range rounds {
		k.round(n)
	}
	t.Logf("%d acknowledged transactions %v, %d in the log, %d disks lost, %d times a backend was away, %d joined again, killed %v, %v in all",
		len(k.ledger.acked), k.ledger.kinds, len(k.ledger.seen), k.losses, k.aways, k.ledger.joins, k.moments, time.Since(start).Round(time.Millisecond))
	return k
}

// killer is the parent of the processes that are killed.
type killer struct {
	t       *testing.T
	dir     string
	rng     *rand.Rand
	ledger  *killLedger
	moments map[string]int

	rounds, losses, aways int
	// hurt is a backend whose disk was lost and that the record may still list as in sync. No other
	// backend may be disturbed until it has left the record and rejoined. Otherwise fewer than two
	// intact backends remain, and the mirror correctly refuses to start.
	hurt     string
	hurtLeft bool
	// mayDiverge holds the backends that were in sync at a kill and unavailable at the next start.
	// They may hold an in-flight transaction that the others lack.
	mayDiverge map[string]bool
}

// round starts and kills one child.
func (k *killer) round(n int) {
	k.t.Helper()
	order := killOrder{Dir: k.dir, Seed: k.rng.Uint64(), Round: n, From: k.ledger.next, Sync: k.rng.IntN(4) == 0}
	k.disturb(&order)
	k.live(order, k.moment())
}

// disturb destroys a disk or makes a backend temporarily unavailable, provided that two intact
// backends remain.
func (k *killer) disturb(o *killOrder) {
	k.t.Helper()
	record := k.record()
	if record.Epoch == 0 {
		return // the first start needs all backends
	}
	if !slices.Contains(record.InSync, k.hurt) {
		k.hurtLeft = true
	} else if k.hurtLeft {
		k.hurt, k.hurtLeft = "", false
	}
	var victims []string
	for i := range 3 {
		if b := mirrorfixture.Name(i); b == k.hurt || k.hurt == "" && (len(record.InSync) == 3 || !slices.Contains(record.InSync, b)) {
			victims = append(victims, b)
		}
	}
	victim := victims[k.rng.IntN(len(victims))]
	switch p := k.rng.IntN(100); {
	case p < 12:
		k.loseDisk(victim)
	case p < 30:
		o.Away, o.AwayOpens = victim, 1+k.rng.Int32N(20)
		k.aways++
		if slices.Contains(record.InSync, victim) {
			k.mayDiverge[victim] = true
		}
	}
}

// record reads the membership record, as the next mirror will.
func (k *killer) record() raidstorage.Membership {
	k.t.Helper()
	register, err := raidstorage.OpenFileRegister(filepath.Join(k.dir, "state"))
	if err != nil {
		k.t.Fatal(err)
	}
	record, err := register.Load(k.t.Context())
	if err := errors.Join(err, register.Close()); err != nil {
		k.t.Fatal(err)
	}
	return record
}

// loseDisk removes a backend's files; sometimes the old index stays.
func (k *killer) loseDisk(backend string) {
	k.t.Helper()
	files, err := filepath.Glob(filepath.Join(k.dir, backend, "*"))
	if err != nil {
		k.t.Fatal(err)
	}
	keepIndex := k.rng.IntN(2) == 0
	for _, f := range files {
		if keepIndex && strings.HasSuffix(f, ".index") {
			continue
		}
		if err := os.Remove(f); err != nil {
			k.t.Fatal(err)
		}
	}
	k.hurt, k.hurtLeft = backend, false
	k.losses++
}

// killMoment specifies when a child is killed: spin after its lines have reached a count.
type killMoment struct {
	what  string
	count func(line string) int // how much a line adds to the count
	goal  int
	spin  time.Duration
}

// moment chooses when to kill. Most kills hit commits; some hit the startup, or follow an update of
// the record.
func (k *killer) moment() killMoment {
	micros := func(limit int) time.Duration { return time.Duration(k.rng.IntN(limit)) * time.Microsecond }
	begins := func(words ...string) func(string) int {
		return func(line string) int {
			word, _, _ := strings.Cut(line, " ")
			if slices.Contains(words, word) {
				return 1
			}
			return 0
		}
	}
	switch p := k.rng.IntN(100); {
	case p < 60:
		return killMoment{"after acknowledgements", begins("ack"), 1 + k.rng.IntN(80), micros(3000)}
	case p < 70:
		return killMoment{"before a finish", begins("try"), 1 + k.rng.IntN(80), micros(500)}
	case p < 80:
		return killMoment{"after some bytes", func(line string) int { return len(line) }, 1 + k.rng.IntN(20_000), micros(1000)}
	case p < 88:
		return killMoment{"at the start", begins("start"), 1, micros(15_000)}
	case p < 94:
		return killMoment{"after events", func(line string) int {
			return 10*begins("event")(line) + begins("ack")(line) // there may be no events
		}, 10 * (1 + k.rng.IntN(10)), micros(3000)}
	}
	return killMoment{"after a recovery", func(line string) int {
		if begins("event")(line) == 1 && strings.HasSuffix(line, joined) {
			return 400
		}
		return begins("ack")(line)
	}, 400, micros(1000)}
}

// killDeadline is how long a child may take to reach its moment.
const killDeadline = time.Minute

// live starts a child, kills it at the given moment, and records its reports.
func (k *killer) live(order killOrder, moment killMoment) {
	t := k.t
	t.Helper()
	text, err := json.Marshal(order)
	if err != nil {
		t.Fatal(err)
	}
	exe, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command(exe)
	cmd.Env = append(os.Environ(), killEnv+"="+string(text))
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	stdin, err := cmd.StdinPipe() // the child exits when this pipe closes
	if err != nil {
		t.Fatal(err)
	}
	defer stdin.Close()
	stdout, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	kill := func() { _ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) } // it may be dead already
	var late atomic.Bool
	watchdog := time.AfterFunc(killDeadline, func() {
		late.Store(true)
		kill()
	})
	killed, wrong := k.follow(stdout, moment, kill)
	watchdog.Stop()
	kill() // never leave a child behind
	err = cmd.Wait()
	what := fmt.Sprintf("round %d, %s, %+v", order.Round, moment.what, order)
	switch {
	case wrong != nil:
		t.Fatalf("%s: %v\n%s", what, wrong, &stderr)
	case late.Load():
		t.Fatalf("%s: not there after %v\n%s", what, killDeadline, &stderr)
	case !killed:
		t.Fatalf("%s: the child ended by itself: %v\n%s", what, err, &stderr)
	}
	k.moments[moment.what]++
}

// follow reads all of a child's output, and kills the child at the given moment.
func (k *killer) follow(stdout io.Reader, moment killMoment, kill func()) (killed bool, wrong error) {
	lines := bufio.NewReader(stdout)
	progress := 0
	for {
		line, err := lines.ReadString('\n')
		if err != nil {
			return killed, wrong
		}
		line = strings.TrimSuffix(line, "\n")
		if wrong == nil {
			if wrong = k.ledger.note(line); wrong == nil {
				wrong = k.judge(line)
			}
			if wrong != nil {
				kill()
			}
		}
		if progress += moment.count(line); progress >= moment.goal && !killed {
			killed = true
			for start := time.Now(); time.Since(start) < moment.spin; {
			}
			kill()
		}
	}
}

// judge checks a backend event. Only a backend in mayDiverge may diverge, and a recovery removes it
// from that set.
func (k *killer) judge(line string) error {
	text, ok := strings.CutPrefix(line, "event backend ")
	backend, change, _ := strings.Cut(text, ": ")
	switch {
	case !ok:
	case strings.HasSuffix(change, joined):
		delete(k.mayDiverge, backend)
	case strings.Contains(change, "has diverged") && !k.mayDiverge[backend]:
		return fmt.Errorf("%s was in sync at no kill after which it was away: %s", backend, change)
	}
	return nil
}

// rollBack recovers the diverged backends, as an operator would (rule V2). The ledger later
// verifies that no truncated transaction was acknowledged.
func (k *killer) rollBack(ctx context.Context, m *raidstorage.Mirror) {
	t := k.t
	t.Helper()
	for _, b := range m.Status().Backends {
		if b.State != raidstorage.StateFailed || !strings.Contains(b.Reason, "has diverged") {
			continue
		}
		t.Logf("%s: %s", b.Name, b.Reason)
		if !k.mayDiverge[b.Name] {
			t.Fatalf("%s was in sync at no kill after which it was away", b.Name)
		}
		if err := m.RecoverWith(ctx, b.Name, raidstorage.RecoverOptions{Rollback: true}); err != nil {
			t.Logf("roll back %s: %v", b.Name, err) // an automatic recovery may interfere; the caller retries
		}
	}
}

// checkEnd opens the mirror, waits until all backends are in sync, and compares the mirror and each
// file with the ledger.
func (k *killer) checkEnd() {
	t := k.t
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	m, err := raidstorage.Open(ctx, killConfig(killOrder{Dir: k.dir}))
	if err != nil {
		t.Fatal(err)
	}
	events := m.Watch(ctx)
	for m.Status().Condition != raidstorage.Optimal {
		k.rollBack(ctx, m)
		if _, ok := <-events; !ok {
			t.Errorf("the mirror did not become optimal: %+v", m.Status())
			break
		}
	}
	log, err := storagetest.Log(ctx, m)
	if err := errors.Join(err, m.Close()); err != nil {
		t.Fatal(err)
	}
	if err := k.ledger.judge(log); err != nil {
		t.Fatal(err)
	}
	for i := range 3 {
		s, err := filestorage.Open(ctx, killFile(k.dir, i), filestorage.Options{ReadOnly: true})
		if err != nil {
			t.Fatal(err)
		}
		got, err := storagetest.Log(ctx, s)
		if err := errors.Join(err, s.Close()); err != nil {
			t.Fatal(err)
		}
		if diff := cmp.Diff(got, log); diff != "" {
			t.Errorf("%s (-) is not what the mirror showed (+):\n%.10000s", mirrorfixture.Name(i), diff)
		}
	}
}
