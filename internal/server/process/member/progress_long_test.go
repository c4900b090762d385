//go:build long

package member

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"

	"go.etcd.io/etcd/server/v3/storage/datadir"
)

// snapshot copies the state of a host. revert stops the host, and puts the copy back.
func (s *site) snapshot(name string) (revert func()) {
	h, saved := s.hosts[name], filepath.Join(s.t.TempDir(), "snapshot")
	h.stop()
	if err := os.CopyFS(saved, os.DirFS(h.spec.StateDir)); err != nil {
		s.t.Fatal(err)
	}
	s.start(name)
	return func() {
		h.stop()
		os.RemoveAll(h.spec.StateDir)
		if err := os.Rename(saved, h.spec.StateDir); err != nil {
			s.t.Fatal(err)
		}
	}
}

// Without rule J10: Two reverted members elect a leader that lacks acknowledged commits, and crash the third.
func TestRevertedMembersNeverVoteAgain(t *testing.T) {
	t.Parallel()
	s := newSite(t, "a", "b", "c")
	s.start("a", "b", "c")
	before := s.awaitVoters("a", "b", "c")
	advance := func() {
		var index uint64
		for _, a := range s.awaitVoters("a", "b", "c") {
			for _, m := range a.Marks {
				index = max(index, m.Index)
			}
		}
		s.lead("a")
		s.await("host a has seen the progress of the others", func() bool {
			stored, _ := stateDir(s.hosts["a"].spec.StateDir).progress()
			return min(stored.Seen["b"].Index, stored.Seen["c"].Index) > index
		})
	}
	revertC := s.snapshot("c")
	advance()
	revertC()
	s.start("c")
	after := s.awaitVoters("a", "b", "c")
	kept, _ := filepath.Glob(filepath.Join(s.hosts["c"].spec.StateDir, "etcd.old-*"))
	if after["c"].Member == before["c"].Member || len(kept) != 1 {
		t.Fatalf("the reverted member %x is now %x, and has set aside %q", before["c"].Member, after["c"].Member, kept)
	}

	revertB, revertC := s.snapshot("b"), s.snapshot("c")
	advance()
	s.hosts["a"].stop()
	revertB()
	revertC()
	s.start("b", "c")
	s.lead("b") // nothing can prevent this while the intact host is down
	s.start("a")
	for _, name := range []string{"b", "c"} {
		s.awaitWarning(name, "lost its history on host b and host c")
	}
	s.awaitWarning("a", "run zeoraid restore -config FILE on a host with a backend")
}

// Without rule J11: A host reads another membership record than the others, or etcd's alarm ends all failovers.
func TestDivergedMemberIsReplaced(t *testing.T) {
	t.Parallel()
	s := newSite(t, "a", "b", "c")
	s.start("a", "b", "c")
	before := s.awaitVoters("a", "b", "c")
	s.lead("c")
	path, good := datadir.ToBackendFileName(filepath.Join(s.hosts["c"].spec.StateDir, dataName)), []byte(`{"name":"c","since"`)
	read := func() []byte { data, _ := os.ReadFile(path); return data }
	s.await("the member has stored the leader", func() bool { return bytes.Contains(read(), good) })
	s.hosts["c"].stop()
	if err := os.WriteFile(path, bytes.ReplaceAll(read(), good, []byte(`{"name":"x","since"`)), 0o600); err != nil {
		t.Fatal(err)
	}
	s.start("c")
	s.await("the member is replaced", func() bool { return s.awaitVoters("a", "b", "c")["c"].Member != before["c"].Member })
	if got := s.lastLeader("c"); got != "c" {
		t.Errorf("the last leader is %q, want c", got)
	}
	s.lead("a")
	if after := s.awaitVoters("a", "b", "c"); after["a"].Member != before["a"].Member || after["b"].Member != before["b"].Member {
		t.Error("an intact member was replaced")
	}
}
