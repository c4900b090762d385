package throttle

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"
)

// Each line of a script has an event and the commits that it admits.
func TestControllerAdmitsTheExpectedCommits(t *testing.T) {
	t.Parallel()
	for name, script := range map[string]string{
		"without a recovery nothing waits": `
			asks 1 1000000 -> 1
			asks 2 1 -> 2`,
		"each byte committed is paid for by two recovered": `
			copies b 100
			asks 1 10
			copied b 19
			copied b 1 -> 1
			asks 2 10
			asks 3 10
			copied b 20 -> 2
			copied b 20 -> 3`,
		"credit does not lapse": `
			copies b 100
			copied b 100
			asks 1 25 -> 1
			asks 2 25 -> 2
			asks 3 1`,
		"a small commit does not overtake a large one": `
			copies b 100
			asks 1 100
			asks 2 1
			copied b 199
			copied b 1 -> 1
			copied b 2 -> 2`,
		"the end of the recovery admits all waiting commits": `
			copies b 100
			asks 1 100
			asks 2 1
			stops b -> 1 2
			asks 3 1 -> 3`,
		"no commit waits near the end of a recovery": `
			copies b 6
			asks 1 10
			copied b 1
			copied b 1
			copied b 1 -> 1
			asks 2 10
			copied b 1 -> 2
			commits 1
			commits 2`,
		"the remaining size may be unknown": `
			copies b -1
			asks 1 10
			copied b 1
			copied b 1
			copied b 17
			copied b 1 -> 1`,
		"commits in progress count as still to be copied": `
			copies b 100
			copied b 100
			asks 1 10 -> 1
			asks 2 10 -> 2
			copies b 2
			asks 3 50
			commits 1
			copies b 2 -> 3`,
		"the slowest of several recoveries counts": `
			copies b 100
			copies c 100
			asks 1 10
			copied b 1000
			slowest c
			copied c 20 -> 1
			slowest c
			asks 2 10
			stops c -> 2
			slowest b`,
		"a commit whose wait expires adds debt": `
			copies b 100
			asks 1 10
			asks 2 10
			expires 1
			copied b 39
			copied b 1 -> 2`,
		"an expiry out of order leaves the other commits queued": `
			copies b 100
			asks 1 10
			asks 2 10
			asks 3 1
			expires 2
			copied b 40 -> 1
			copied b 2 -> 3`,
		"a commit that is canceled while it waits adds no debt": `
			copies b 100
			asks 1 100
			asks 2 10
			copied b 20
			withdraws 1 -> 2`,
		"an aborted commit is refunded": `
			copies b 100
			copied b 20
			asks 1 10 -> 1
			asks 2 10
			withdraws 1 -> 2`,
		"an aborted commit is not refunded to a recovery that began later": `
			copies b 100
			copied b 20
			asks 1 10 -> 1
			stops b
			copies b 100
			asks 2 10
			withdraws 1
			copied b 19
			copied b 1 -> 2`,
		"a restarted recovery has no credit and no debt": `
			copies b 100
			copied b 20
			asks 1 100
			expires 1
			stops b
			copies b 100
			asks 2 10
			copied b 19
			copied b 1 -> 2`,
		"a continued recovery keeps its credit and debt": `
			copies b 100
			copied b 20
			copies b 50
			asks 1 10 -> 1
			asks 2 10
			copies b 50
			copied b 20 -> 2`,
		"a commit that is larger than estimated adds debt": `
			copies b 100
			copied b 20
			asks 1 10 -> 1
			grows 1 5
			asks 2 10
			copied b 29
			copied b 1 -> 2`,
		"an event of an unknown recovery is ignored": `
			copied x 100
			stops x
			asks 1 10 -> 1`,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := newNumbered(2)
			for line := range strings.Lines(strings.TrimSpace(script)) {
				line = strings.TrimSpace(line)
				event, want, _ := strings.Cut(line, " -> ")
				if got := playCreditEvent(t, c, event); got != want {
					t.Fatalf("%q: got %q", line, got)
				}
			}
		})
	}
}

// playCreditEvent gives the controller the event of one line.
func playCreditEvent(t *testing.T, c *numbered, event string) string {
	what, rest, _ := strings.Cut(event, " ")
	var name string
	var n int
	var bytes int64
	switch what {
	case "copies", "copied":
		fmt.Sscan(rest, &name, &bytes)
	case "stops", "slowest":
		name = rest
	default:
		fmt.Sscan(rest, &n, &bytes)
	}
	var open []int
	switch what {
	case "copies":
		open = c.copies(name, bytes)
	case "copied":
		open = c.copied(name, bytes)
	case "stops":
		open = c.stops(name)
	case "slowest":
		if got := c.slowest(); got != name {
			t.Fatalf("the slowest is %q, want %q", got, name)
		}
	case "asks":
		open = c.asks(n, bytes)
	case "withdraws":
		open = c.withdraws(n)
	case "grows":
		c.grows(n, bytes)
	case "commits":
		c.commits(n)
	case "expires":
		if !c.expires(n) {
			t.Fatalf("%d does not wait", n)
		}
	default:
		t.Fatalf("unknown event %q", event)
	}
	return strings.Trim(fmt.Sprint(open), "[]")
}

// For any sequence of events, each admitted commit has expired or has credit from every recovery,
// no commit with credit waits, the order is preserved, and no commit is lost.
func TestControllerAdmitsOnlyCommitsWithCreditOrExpiredWaits(t *testing.T) {
	t.Parallel()
	rapid.Check(t, func(t *rapid.T) {
		ratio := rapid.Float64Range(1.01, 10).Draw(t, "ratio")
		m := &controllerModel{t: t, c: newNumbered(ratio), ratio: ratio, copied: map[string]float64{}, committed: map[string]float64{}, size: map[int]int64{}, through: map[int][]string{}}
		for range rapid.IntRange(1, 200).Draw(t, "events") {
			m.event(rapid.SampledFrom([]string{"a", "b", "c"}).Draw(t, "name"), rapid.Int64Range(1, 1000).Draw(t, "bytes"))
		}
		for name := range m.copied {
			delete(m.copied, name)
			m.check(m.c.stops(name))
		}
		if len(m.waiting) > 0 {
			t.Fatalf("%v wait without a recovery", m.waiting)
		}
	})
}

// controllerModel is a naive second implementation. Its recoveries have an unknown backlog, and it
// recomputes everything at each step.
type controllerModel struct {
	t                 *rapid.T
	c                 *numbered
	ratio             float64
	copied, committed map[string]float64
	size              map[int]int64
	through           map[int][]string // the recoveries that each running commit was charged to
	waiting           []int
	next              int
}

func (m *controllerModel) event(name string, bytes int64) {
	_, copies := m.copied[name]
	pick := func(from []int) int { return rapid.SampledFrom(from).Draw(m.t, "commit") }
	var inFlight []int
	for n := range m.through {
		inFlight = append(inFlight, n)
	}
	slices.Sort(inFlight)
	switch what := rapid.SampledFrom([]string{"copies", "copied", "copied", "copied", "stops", "asks", "asks", "expires", "withdraws", "aborts", "commits"}).Draw(m.t, "event"); {
	case what == "copies":
		if !copies {
			m.copied[name], m.committed[name] = 0, 0
			for n := range m.through {
				m.through[n] = slices.DeleteFunc(m.through[n], func(other string) bool { return other == name })
			}
		}
		m.check(m.c.copies(name, -1))
	case what == "copied" && copies:
		m.copied[name] += float64(bytes)
		m.check(m.c.copied(name, bytes))
	case what == "stops":
		delete(m.copied, name)
		m.check(m.c.stops(name))
	case what == "asks":
		m.next++
		m.size[m.next] = bytes
		m.waiting = append(m.waiting, m.next)
		m.check(m.c.asks(m.next, bytes))
	case what == "expires" && len(m.waiting) > 0:
		n := pick(m.waiting)
		if !m.c.expires(n) {
			m.t.Fatalf("%d has been let through", n)
		}
		m.charge(n)
		m.check(m.c.copied("none", 0))
	case what == "withdraws" && len(m.waiting) > 0:
		n := pick(m.waiting)
		m.waiting = slices.DeleteFunc(m.waiting, func(other int) bool { return other == n })
		m.check(m.c.withdraws(n))
	case what == "aborts" && len(inFlight) > 0:
		n := pick(inFlight)
		for _, name := range m.through[n] {
			m.committed[name] -= float64(m.size[n])
		}
		delete(m.through, n)
		m.check(m.c.withdraws(n))
	case what == "commits" && len(inFlight) > 0:
		n := pick(inFlight)
		delete(m.through, n)
		m.c.commits(n)
	}
}

func (m *controllerModel) hasCredit(n int) bool {
	for name := range m.copied {
		if m.copied[name] < m.ratio*(m.committed[name]+float64(m.size[n])) {
			return false
		}
	}
	return true
}

func (m *controllerModel) charge(n int) {
	m.through[n] = []string{}
	for name := range m.copied {
		m.committed[name] += float64(m.size[n])
		m.through[n] = append(m.through[n], name)
	}
	m.waiting = slices.DeleteFunc(m.waiting, func(other int) bool { return other == n })
}

// check compares the admitted commits with the model's.
func (m *controllerModel) check(open []int) {
	for _, n := range open {
		if len(m.waiting) == 0 || m.waiting[0] != n || !m.hasCredit(n) {
			m.t.Fatalf("commit %d was admitted too early; waiting %v, copied %v, committed %v, ratio %v", n, m.waiting, m.copied, m.committed, m.ratio)
		}
		m.charge(n)
	}
	if len(m.waiting) > 0 && m.hasCredit(m.waiting[0]) {
		m.t.Fatalf("%v wait, though it is paid for: copied %v, committed %v, ratio %v", m.waiting, m.copied, m.committed, m.ratio)
	}
}

// numbered is a controller whose commits are identified by numbers.
type numbered struct {
	c   creditController
	all map[int]*admission
}

func newNumbered(ratio float64) *numbered {
	return &numbered{c: creditController{Ratio: ratio, Near: 4}, all: map[int]*admission{}}
}

func (c *numbered) numbers(open []*admission) (numbers []int) {
	for _, a := range open {
		for n, b := range c.all {
			if a == b {
				numbers = append(numbers, n)
			}
		}
	}
	return numbers
}

func (c *numbered) copies(name string, left int64) []int { return c.numbers(c.c.Copies(name, left)) }

func (c *numbered) copied(name string, bytes int64) []int {
	return c.numbers(c.c.Copied(name, bytes))
}

func (c *numbered) stops(name string) []int { return c.numbers(c.c.Stops(name)) }

func (c *numbered) asks(n int, bytes int64) []int {
	c.all[n] = &admission{Bytes: bytes}
	return c.numbers(c.c.Enqueue(c.all[n]))
}

func (c *numbered) expires(n int) bool { return c.c.Expires(c.all[n]) }

func (c *numbered) withdraws(n int) []int { return c.numbers(c.c.Withdraws(c.all[n])) }

func (c *numbered) grows(n int, bytes int64) { c.c.Grows(c.all[n], bytes) }

func (c *numbered) commits(n int) { c.c.Commits(c.all[n]) }

func (c *numbered) slowest() string { return c.c.Slowest() }
