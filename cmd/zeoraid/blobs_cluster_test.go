//go:build long

package main

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
)

// archivedCluster is a cluster with a backup, which host one leads.
type archivedCluster struct {
	*site
	hosts map[string]*runningHost
	tids  map[storage.OID]storage.TID
}

func newArchivedCluster(t *testing.T, n int, moreHosts ...string) *archivedCluster {
	s := &archivedCluster{newSite(t, n, moreHosts...), make(map[string]*runningHost), make(map[storage.OID]storage.TID)}
	dir := filepath.Join(s.dir, "archive")
	expectOutput(t, exitClean, "created", "backup", "init", dir)
	addKey(t, s.conf, "<raidstorage 1>", "<backup b>\nurl "+dir+"\ninterval 1s\n</backup>")
	addKey(t, s.conf, "<host one>", "priority 2")
	for _, name := range append([]string{"one", "two"}, moreHosts...) {
		s.hosts[name] = s.start(name, nil)
	}
	s.awaitStatus("one", "optimal")
	s.awaitStatus("one", "led by one")
	for oid := storage.OID(1); oid <= 20; oid++ {
		s.tids[oid] = commitOne(t, s.ports["one zeo"], oid)
	}
	awaitBackupStatus(t, s.ports["one admin"], func(b admin.Backup) bool { return storage.TID(b.RestorableThrough) == s.tids[20] })
	return s
}

func (s *archivedCluster) removeBlobs(host string) {
	dir := filepath.Join(s.dir, host, "blobs")
	if err := errors.Join(os.RemoveAll(dir+"/0x00"), os.RemoveAll(dir+"/tmp")); err != nil {
		s.t.Fatal(err)
	}
}

func (s *archivedCluster) awaitBlobs(host string) {
	testutil.Eventually(s.t, time.Minute, 100*time.Millisecond, "the blobs of host "+host, func() bool {
		files, _ := filepath.Glob(filepath.Join(s.dir, host, "blobs/*/*/*/*/*/*/*/*/*.blob"))
		return len(files) == len(s.tids)
	})
}

func TestBlobsDeletedOnAStandbyReturn(t *testing.T) {
	t.Parallel()
	s := newArchivedCluster(t, 201)
	s.hosts["two"].stop()
	s.removeBlobs("two")
	s.start("two", nil)
	s.awaitStatus("one", "missing on one or more backends")
	s.awaitBlobs("two")
}

func TestClientsReadDeletedBlobsFromTheBackupAfterAFailover(t *testing.T) {
	t.Parallel()
	s := newArchivedCluster(t, 202, "three")
	s.removeBlobs("two")
	s.removeBlobs("three")
	s.hosts["one"].stop()
	s.awaitStatus("two", "2 of 3 backends in sync")
	for _, host := range []string{"two", "three"} { // the leader, and a gateway
		c := client(t, s.ports[host+" zeo"])
		for oid, tid := range s.tids {
			if blob, err := mirrorfixture.ReadBlob(c.OpenBlob(t.Context(), oid, tid)); blob != "content" {
				t.Errorf("host %s, object %v: got %q, %v", host, oid, blob, err)
			}
		}
	}
	s.awaitStatus("two", "missing on one or more backends")
	s.start("one", nil)
	s.awaitBlobs("two")
	s.awaitBlobs("three")
}
