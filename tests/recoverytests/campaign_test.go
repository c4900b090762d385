//go:build interop && linux

package recoverytests

import (
	"fmt"
	"math/rand/v2"
	"regexp"
	"slices"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/testkit/seeded"
)

const maxSteps = 16

// steps lists the steps of a restore that cuts a backend, or that installs staged data. There are at most maxSteps.
func steps(cluster, staged bool) []step {
	const decision, barrier = "state/main/decision.json", "state/main/barrier.json"
	var all []step
	add := func(file string, times ...int) {
		for _, nth := range times {
			all = append(all, step{file: file, nth: nth})
		}
	}
	if staged {
		for _, db := range databases() {
			all = append(all, step{command: true, file: "BACKEND/" + db + "/Data.fs.staged", nth: 1})
			add("BACKEND/"+db+"/Data.fs.installing", 1, 2, 3, 4, 5, 6) // its phases
		}
		add(decision, 1, 3)
		return all
	}
	all = append(all, step{command: true, file: decision + "*", nth: 1}, step{command: true, file: decision, nth: 1})
	add(decision, 1, 2, 3) // pending, begun and applied
	for _, db := range databases() {
		add("BACKEND/"+db+"/Data.fs.tr*", 1, 3)
		if !cluster {
			add("spare/"+db+"/Data.fs.tr*", 1)
		}
	}
	if !cluster {
		add(barrier, 1, 2)
	}
	return all
}

// Any eight consecutive seeds have every step.
func TestKilledRestoresOfAServerLoseNothing(t *testing.T) {
	campaign(t, 8, 2, func(uint64) layout { return standalone })
}

// Any 16 consecutive seeds have every step.
func TestKilledRestoresOfAClusterLoseNothing(t *testing.T) {
	campaign(t, 2, 1, func(seed uint64) layout { return []layout{threeBackends, withWitness}[(seed+seed/maxSteps)%2] })
}

// campaign goes back in time and returns, once in each round, with a kill in both restores.
func campaign(t *testing.T, usual, rounds uint64, hosts func(seed uint64) layout) {
	eachSeed(t, usual, func(t *testing.T, seed uint64) {
		s := newSite(t, hosts(seed))
		random := rand.New(rand.NewPCG(seed, 0))
		cuts, installs := steps(s.isCluster(), false), steps(s.isCluster(), true)
		for round := range rounds {
			const stride = 5 // coprime to maxSteps; it spreads a small sample
			n := int((seed*rounds + round) * stride % maxSteps)
			earlier, earlierState := s.mark()
			later, laterState := s.mark()
			s.disturb(random, restore+" -yes -at "+earlier, earlierState, cuts[n%len(cuts)])
			s.disturb(random, restore+" -yes -at "+later, laterState, installs[n%len(installs)])
		}
		s.recoverAll(s.hosts[0])
		s.awaitBackup()
	})
}

// eachSeed runs a subtest for each history that the environment requests, or for the usual number.
func eachSeed(t *testing.T, usual uint64, run func(t *testing.T, seed uint64)) {
	t.Parallel()
	count, first := seeded.Histories(t, "RAIDSTORAGE_RECOVERY_HISTORIES", usual)
	if seed, ok := seeded.Env(t, "RAIDSTORAGE_SEED"); ok {
		count, first = 1, seed
	}
	for seed := first; seed < first+count; seed++ {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Logf("RAIDSTORAGE_SEED=%d", seed)
			run(t, seed)
		})
	}
}

func pick[T any](random *rand.Rand, choices ...T) T { return choices[random.IntN(len(choices))] }

// disturb interrupts a restore, checks that the site has the old state or the requested one, and completes it.
func (s *site) disturb(random *rand.Rand, line string, state keys, at step) {
	h := s.awaitHealthy()
	other := h // may be the witness
	if s.isCluster() {
		leader, standby, third := s.roles()
		h, other = pick(random, leader, standby), pick(random, leader, standby, third, third)
	}
	user, repeatAtOnce, repeatLater := pick[uint32](random, root, serverUser), pick(random, false, false, true), pick(random, false, false, true)
	since := time.Now()
	command := h.interrupt(user, line, at)
	if repeatAtOnce {
		command.kill()
		h.spawn(user, line).follow()
	}
	s.startAll()
	succeeded := repeatAtOnce || command.wait()
	s.awaitDecided()
	s.awaitHealthy()
	switch {
	case succeeded && !repeatAtOnce:
	case !s.isUnchanged():
	case repeatAtOnce && !s.isCluster():
		s.t.Fatal("the repeated restore was not applied")
	case command.Cmd.ProcessState.ExitCode() > 0:
		command.follow()
	default:
		other.spawn(user, line).follow()
	}
	s.expect(state, since)
	if repeatLater {
		s.awaitHealthy()
		since = time.Now()
		other.spawn(user, line).follow()
		s.expect(state, since)
	}
}

// momentsWith returns the values of -at that an operator would try for a commit: its tid and, because that need
// not be a consistent point, the next way back that a command or a server has printed.
func (s *site) momentsWith(c commit) []string {
	moments := []string{c.last.String()}
	for _, h := range s.hosts {
		for _, match := range regexp.MustCompile(`to take it back.* -at (\w+)`).FindAllStringSubmatch(h.log.String(), -1) {
			if match[1] > moments[0] {
				moments = append(moments, match[1])
			}
		}
	}
	slices.Sort(moments)
	return moments[:min(2, len(moments))]
}

// recoverAll brings back, one history after another, every acknowledged commit that the site does not serve.
func (s *site) recoverAll(h *host) {
	s.t.Helper()
	defer s.pause()()
	s.awaitHealthy()
	for missing := s.commits; ; {
		s.current = s.read()
		if missing = filter(missing, func(c commit) bool { return !s.current[c.key] }); len(missing) == 0 {
			return
		}
		want := latest(missing)
		recovers := func(at string) bool {
			h.spawn(root, restore+" -yes -at "+at).follow()
			s.awaitHealthy()
			return s.read()[want.key]
		}
		if !slices.ContainsFunc(s.momentsWith(want), recovers) {
			s.t.Fatalf("commit %s at %v has not come back", want.key, want.last)
		}
	}
}
