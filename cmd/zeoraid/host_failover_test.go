package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// addKey adds a line to the section that begins with header in a configuration file.
func addKey(t *testing.T, path, header, line string) {
	t.Helper()
	text, err := os.ReadFile(path)
	if err == nil {
		err = os.WriteFile(path, []byte(strings.Replace(string(text), header, header+"\n"+line, 1)), 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}
}

func TestFailoverWithOneCurrentAndOneStaleHost(t *testing.T) {
	t.Parallel()
	s := newSite(t, 40, "three")
	addKey(t, s.conf, "<host two>", "never-lead true")
	addKey(t, s.conf, "<host three>", "never-lead true")
	one, two, three := s.start("one", nil), s.start("two", nil), s.start("three", nil)
	s.tells("one", "3 of 3 backends in sync; led by one")
	s.tells("one", ", never leads: three two, nobody could take over")
	three.stop()
	s.tells("one", "2 of 3 backends in sync")
	acknowledged := commitOne(t, s.ports["one zeo"], 1)
	one.stop()
	s.tells("two", "no leader: this host is configured never to lead")
	two.stop()

	one = s.start("one", nil)
	s.tells("one", "taking over: host one opens the mirrors; before that, host one could not lead: ")
	s.start("three", nil)
	one.says("zeoraid: ready: zeo")
	s.tells("one", "2 of 3 backends in sync")
	wantOne(t, s.ports["one zeo"], 1, acknowledged)
	commitOne(t, s.ports["one zeo"], 2)
}

func TestLeadershipFollowsRolesAndDisks(t *testing.T) {
	t.Parallel()
	s := newSite(t, 41)
	addKey(t, s.conf, "<filestorage of-two>", "role async")
	s.start("two", nil).says("zeoraid: host two")
	s.start("one", nil)
	s.tells("one", "led by one")
	tid := commitOne(t, s.ports["one zeo"], 1)

	// A file in the place of the directory makes writes fail, also for root.
	tmp := filepath.Join(s.stateDir("one"), "tmp")
	for tries := 0; os.RemoveAll(tmp) != nil || os.WriteFile(tmp, nil, 0o600) != nil; tries++ {
		if tries == 10 { // a probe may recreate the directory in between
			t.Fatalf("cannot replace %s", tmp)
		}
	}
	s.tells("two", "led by two")
	if status := s.tells("two", "host one cannot serve clients: write in "+tmp); status != exitRecovering {
		t.Errorf("the exit status is %d", status)
	}
	wantOne(t, s.ports["two zeo"], 1, tid)
}
