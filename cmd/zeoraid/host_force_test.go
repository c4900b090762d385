package main

import (
	"os"
	"testing"
)

// A host was once started with -force, and the flag stayed. Others lead, and commit, while it is away: that
// is not given up when it comes back first. Only an operator who starts it once without can ask for that again.
func TestForceLeftInAUnitFile(t *testing.T) {
	t.Parallel()
	for n, what := range []string{"it is left", "it is left, and the state directory is lost", "it is asked for again"} {
		t.Run(what, func(t *testing.T) {
			t.Parallel()
			testForceLeft(t, newSite(t, 5+n), n == 1, n == 2)
		})
	}
}

func testForceLeft(t *testing.T, s *site, lost, again bool) {
	one := s.start("one", forceOne)
	s.tells("one", "led by one")
	two := s.start("two", nil)
	s.tells("one", "2 of 2 backends in sync")
	s.tells("two", "standing by")
	if status, out, errors := controlVerbs(t.Context(), "switchover", "two", "-admin", s.ports["two admin"]); status != exitClean {
		t.Fatalf("lead: %d, %s%s", status, out, errors)
	}
	s.tells("two", "led by two")
	kept := commitOne(t, s.ports["two zeo"], 1)
	one.stop()
	acknowledged := commitOne(t, s.ports["two zeo"], 2)
	s.tells("two", "1 of 2 backends in sync")
	two.stop()
	if lost {
		if err := os.RemoveAll(s.stateDir("one")); err != nil {
			t.Fatal(err)
		}
	}

	if again {
		one = s.start("one", nil)
		s.tells("one", "no leader: this host could not lead: ")
		one.stop()
		one = s.start("one", forceOne)
		one.says("zeoraid: ready: zeo")
		wantOne(t, s.ports["one zeo"], 1, kept)
		return
	}
	one = s.start("one", forceOne)
	s.tells("one", "no leader: this host could not lead: ")
	s.start("two", nil)
	s.tells("one", "2 of 2 backends in sync")
	s.tells("two", "2 of 2 backends in sync")
	one.stop()
	s.tells("two", "led by two")
	wantOne(t, s.ports["two zeo"], 2, acknowledged)
}
