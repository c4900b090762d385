//go:build long

package gateway_test

import (
	"testing"

	"github.com/zeoraid/raidstorage/internal/zeo/gatewayproto"
	"github.com/zeoraid/raidstorage/storagetest"
)

func TestASilentStandbyLosesItsLocks(t *testing.T) {
	t.Parallel()
	s := newSite(t, nil)
	standby := s.hosts[1]
	c := s.client(standby)
	s.commit(c, 1, "first")
	s.voted(c, 1, "lost")
	standby.isolated.Store(true)
	s.eachWire(func(w *wire) { w.requestsLost.Store(w.from == standby) })
	s.commit(s.client(s.hosts[0]), 1, "other")
}

// count returns how many transactions in the leader's log have the description.
func (s *site) count(description string) (n int) {
	s.Helper()
	log, err := storagetest.Log(s.Context(), s.mirror())
	s.check(err)
	for _, txn := range log {
		if string(txn.Description) == description {
			n++
		}
	}
	return n
}

// Each case interrupts a commit of a standby's client in one place. The client's host then either
// follows the same leader again, follows another one, or becomes the leader.
func TestAnInterruptedCommitHappensOnce(t *testing.T) {
	t.Parallel()
	committed := func(s *site, c *client) {
		c.sendFinish()
		s.await("the leader has committed", func() bool { return s.count("T") == 1 })
	}
	interruptions := map[string]func(*site, *client){
		"the vote is lost": func(s *site, c *client) {
			s.eachWire(func(w *wire) { w.requestsLost.Store(true) })
			c.sendVote()
		},
		"the client has not requested the finish": func(s *site, c *client) { s.check(c.vote()) },
		"the finish is lost": func(s *site, c *client) {
			s.check(c.vote())
			s.eachWire(func(w *wire) { w.requestsLost.Store(true) })
			c.sendFinish()
		},
		"the reply is lost": func(s *site, c *client) {
			s.check(c.vote())
			s.eachWire(func(w *wire) { w.loseAfter.Store(gatewayproto.MethodFinish) })
			committed(s, c)
			s.await("the announcement has arrived", func() (arrived bool) {
				s.eachWire(func(w *wire) { arrived = arrived || w.repliesLost.Load() })
				return arrived
			})
		},
		"the announcement is lost": func(s *site, c *client) {
			s.check(c.vote())
			s.eachWire(func(w *wire) { w.repliesLost.Store(true) })
			committed(s, c)
		},
	}
	for name, interrupt := range interruptions {
		for next, how := range []string{"cut", "own host leads", "third host leads"} {
			t.Run(name+"/"+how, func(t *testing.T) {
				t.Parallel()
				s := newSite(t, nil)
				c := s.client(s.hosts[1])
				first := s.commit(c, 1, length(1))
				s.commit(c, 1, length(2))
				c.stage("T", 1, first, length(5)) // it is merged, so no conflict would prevent a second commit
				interrupt(s, c)
				if next == 0 {
					s.cut(func(*wire) bool { return true })
				} else {
					s.failOver(s.hosts[next], nil)
				}
				switch name {
				case "the vote is lost":
					_, err := c.receive()
					s.check(err)
					fallthrough
				case "the client has not requested the finish":
					c.sendFinish()
				}
				tid, err := c.finished()
				if name == "the announcement is lost" && next != 0 {
					s.wantDisconnected(err) // another client might have committed the same
				} else if last, _ := s.mirror().LastTID(t.Context()); err != nil || tid != last {
					t.Fatalf("the finish returned %v, %v; the log ends at %v", tid, err, last)
				}
				if n := s.count("T"); n != 1 {
					t.Fatalf("the transaction was committed %d times", n)
				}
			})
		}
	}
}
