//go:build long

package main

import (
	"regexp"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
	"github.com/zeoraid/raidstorage/zeoclient"
)

func TestHostWithAnotherOrderOfMirrorsTakesOver(t *testing.T) {
	t.Parallel()
	s := newChangingSite(t, 249)
	text := s.without("three")
	second := strings.NewReplacer("<raidstorage 1>", "<raidstorage 2>", "$(STATE)", "$(STATE)2", "/Data.fs", "/2.fs", "/blobs", "/blobs2").
		Replace(text[strings.Index(text, "<raidstorage 1>"):])
	s.install(text+second, "one")
	s.install(second+text, "two")
	one := s.start("one")
	s.start("two")
	s.awaitStatus("one", "optimal")
	s.awaitStatus("one", "standing by: ")
	tid := commitOne(t, s.ports["one zeo"], 1)
	one.stop()
	s.awaitStatus("two", "led by two")
	wantOne(t, s.ports["two zeo"], 1, tid)
}

func TestAdviceForAClustersFirstBlobDirsWorks(t *testing.T) {
	t.Parallel()
	s := newChangingSite(t, 248)
	withBlobs := s.without("three")
	blobless := regexp.MustCompile(`blob-dir .*`).ReplaceAllString(withBlobs, "")
	s.install(blobless, "one", "two")
	one := s.start("one")
	s.await("the first term", func() bool {
		leader, err := s.election.Leader(t.Context())
		return err == nil && leader.Name == "one"
	})
	two := s.start("two")
	s.awaitStatus("one", "2 of 2 backends in sync; led by one")
	connect := func() storage.Storage {
		db, err := zeoclient.Open(t.Context(), zeoclient.Options{Addresses: []string{s.ports["one zeo"]}})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = db.Close() }) // the host may have stopped
		return db
	}
	kept := storagetest.Pickled("kept")
	storagetest.Commit(t, connect(), map[storage.OID]string{0: kept})
	// A new host starts an agreed configuration, which overrides the files.
	s.install(strings.Replace(blobless, "</cluster>", "<host three>\naddress "+s.ports["three members"]+"\n</host>\n</cluster>", 1), "one")
	s.wantCommand("one", exitClean, "add host three", "reload")

	s.install(withBlobs, "one", "two")
	s.wantCommand("one", exitFindings, "run on host one: zeoraid switchover -force", "reload")
	two.stop()
	one.stop()
	s.start("one")
	s.start("two")
	s.wantCommand("one", exitClean, "now the leader", "switchover", "-force", "-yes")
	s.awaitStatus("one", "2 of 2 backends in sync; led by one")
	if got, err := connect().LoadBefore(t.Context(), 0, storage.MaxTID); err != nil || string(got.Data) != kept {
		t.Errorf("the object is %q, %v", got.Data, err)
	}
	commitOne(t, s.ports["one zeo"], 1) // with a blob
}
