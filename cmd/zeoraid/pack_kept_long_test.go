//go:build long

package main

import (
	"testing"

	"github.com/zeoraid/raidstorage/storagetest"
)

func TestPackNamesTheReferenceToAnotherServer(t *testing.T) {
	t.Parallel()
	d, record := newDatabases(t, "", "main"), storagetest.Pickled
	storagetest.Commit(t, d.mirrors["main"], recordsByOID{0: record(""), 1: record("moved"), 2: referenceTo("files", 1)})
	for _, command := range []string{"usage", "pack -dry-run", "pack -yes"} {
		d.expect(command, "storage files may refer to it", "object 0000000000000002 refers to it", "pack once with pack-gc true")
	}
}

func TestPackCountsTheRecordsThatAreNotPickles(t *testing.T) {
	t.Parallel()
	d, record := newDatabases(t, "", "main"), storagetest.Pickled
	storagetest.Commit(t, d.mirrors["main"], recordsByOID{0: record(""), 1: record("garbage"), 2: "hello", 3: "world"})
	d.expect("pack -dry-run", "would drop 1 garbage objects")
	d.expect("pack -yes", "kept because they are not pickles: 2")
}

// A successor gets only one database back. Its pack must keep what was moved to the other (rule K21).
func TestARestoredMirrorRemembersTheOtherDatabasesOfItsSite(t *testing.T) {
	t.Parallel()
	for _, how := range []string{"restore", "restore-if-missing"} {
		t.Run(how, func(t *testing.T) {
			t.Parallel()
			s := newSharedServer(t, rightSites)
			storagetest.Commit(t, s.clients["1"][0], recordsByOID{0: storagetest.Pickled(""), 1: storagetest.Pickled("moved")})
			refer(t, s.clients["2"][0], 0, "main", 1)
			s.shutDown()
			s.dir = t.TempDir()
			s.configure("zeo.conf", "1", "")
			if how == "restore" {
				s.restoreSite(exitClean, "prepared", "-yes")
			}
			_, stop := serveMachine(t, s.dir)
			stop()
			server, stop := serveMachine(t, s.dir)
			defer stop()
			runExpecting(t, exitClean, "storage 2 may refer to it", "pack", "-yes", "-admin", server.admin)
			runExpecting(t, exitClean, "", "forget", "-admin", server.admin, "2")
			runExpecting(t, exitClean, "would drop 1 garbage objects", "pack", "-dry-run", "-admin", server.admin)
		})
	}
}
