package leadmodel

import (
	"math/bits"
	"math/rand/v2"

	"github.com/zeoraid/raidstorage/tests/models/statespace"
)

// End describes the faults that remain forever, for [Stuck].
type End struct {
	Leader bool // the leader stops, and its lease expires
	Member bool // a backend is lost with the leader
	Apart  bool // the leader runs, but reaches no backend
}

// maxScheduleSteps is the number of random steps within which a commit must succeed.
const maxScheduleSteps = 3000

// Stuck checks liveness. From one in every so many states of x, it plays a random schedule without
// further faults. It returns the number of schedules played and, if one of them never commits, the
// steps that lead to its first state.
func Stuck(x *statespace.Space[state], c Config, end End, every int, random *rand.Rand) (played int, steps []string) {
	for i := 0; i < x.Len(); i += every {
		s, c := x.State(i), c
		s.lapses = 0
		s.restarts = 0
		s.cuts = 0
		s.lost = 0
		s.crashes = 0
		s.questions = 0
		if s.leader == 0 && end != (End{}) {
			continue
		}
		if end.Apart {
			c.isolated = int(s.leader)
			for b := range s.backends {
				s.backends[b].sessions &^= 1 << (s.leader - 1)
			}
		}
		if end.Leader {
			c.stopped, s.leader = int(s.leader), 0
		}
		if end.Member {
			b := random.IntN(c.Members)
			left := func(inSync uint8) int { return bits.OnesCount8(inSync &^ (1 << b)) }
			need := c.Quorum
			if c.CountStale && c.Members > c.Quorum {
				need = 1 // the other backends are resynced from it
			}
			if left(s.inSync) < need || s.delayed.pending && left(s.delayed.inSync) < need {
				continue // too few replicas are left
			}
			c.gone = b + 1
			s.backends[b] = backend{log: s.backends[b].log}
		}
		played++
		if !c.commits(s, random) {
			return played, x.Path(i)
		}
	}
	return played, nil
}

// commits reports whether a random schedule makes another transaction visible.
func (c Config) commits(s state, random *rand.Rand) bool {
	c.Txns = int(s.next) + 3 // some may fail
	first := s.next
	for range maxScheduleSteps {
		var chosen state
		n := 0
		c.steps(s, func(next state, _ string, _ ...uint8) {
			if n++; random.IntN(n) == 0 {
				chosen = next
			}
		})
		if n == 0 {
			return false
		}
		s = chosen
		if last := s.history.len(); last > 0 && s.history.at(last-1) >= first {
			return true
		}
	}
	return false
}
