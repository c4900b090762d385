//go:build long || interop

package main

// startBoth starts two hosts, and returns when one of them leads.
func (s *site) startBoth() (leader, standby *runningHost) {
	one, two := s.start("one", nil), s.start("two", nil)
	one.awaitLine("zeoraid: host one")
	two.awaitLine("zeoraid: host two")
	select {
	case <-one.lines:
		return one, two
	case <-two.lines:
		return two, one
	}
}
