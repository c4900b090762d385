package leadmodel

import (
	"math/bits"
	"math/rand/v2"

	"github.com/zeoraid/raidstorage/internal/statespace"
)

// End is how faults end, for Stuck.
type End struct {
	Leader bool // the leader stops for ever, and its lease lapses
	Member bool // and a member is gone with it
	Apart  bool // the leader goes on, and reaches no member any more
}

// patience is how many steps of a random schedule are enough for a commit.
const patience = 3000

// Stuck plays a random schedule without further faults from one in so many of the states that
// were found. It returns how many it has played and, if nobody commits any more after one of
// them, the steps to that state.
func Stuck(x *statespace.Space[state], c Config, end End, every int, random *rand.Rand) (played int, steps []string) {
	for i := 0; i < x.Len(); i += every {
		s, c := x.State(i), c
		s.lapses, s.restarts, s.cuts, s.lost, s.crashes, s.questions = 0, 0, 0, 0, 0, 0
		if s.leader == 0 && end != (End{}) {
			continue
		}
		if end.Apart {
			c.apart = int(s.leader)
			for b := range s.members {
				s.members[b].serves &^= 1 << (s.leader - 1)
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
				need = 1 // the other members are resynced from it
			}
			if left(s.inSync) < need || s.late.pending && left(s.late.inSync) < need {
				continue // too few copies are left
			}
			c.gone = b + 1
			s.members[b] = member{log: s.members[b].log}
		}
		played++
		if !c.commits(s, random) {
			return played, x.Path(i)
		}
	}
	return played, nil
}

// commits tells whether a random schedule gets to one more transaction that clients see.
func (c Config) commits(s state, random *rand.Rand) bool {
	c.Txns = int(s.next) + 3 // some may fail
	first := s.next
	for range patience {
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
