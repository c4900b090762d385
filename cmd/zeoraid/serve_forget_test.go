//go:build long

package main

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zeoclient"
)

// shopSite is a cluster of two hosts, whose mirror 1 is joined by a second one.
type shopSite struct {
	*site
	base  string
	hosts []*runningHost
}

func newShopSite(t *testing.T, n int) *shopSite {
	t.Parallel()
	s := &shopSite{site: newSite(t, n)}
	addKey(t, s.conf, "<host one>", "priority 2")
	text, err := os.ReadFile(s.conf)
	s.must(err)
	s.base = string(text)
	return s
}

func (s *shopSite) must(err error) {
	s.t.Helper()
	testutil.Must(s.t, err)
}

// restart restarts both hosts with a second mirror of that name, unless it is empty, and with more sections.
func (s *shopSite) restart(name, more string) {
	s.stop()
	text := s.base + more
	if name != "" {
		text += "<raidstorage " + name + ">\nstate-dir $(STATE)-shop\n"
		for _, host := range []string{"one", "two"} {
			dir := filepath.Join(s.dir, host, "shop")
			s.must(os.MkdirAll(dir, 0o700))
			text += fmt.Sprintf("<filestorage of-%s>\nhost %[1]s\npath %s/Data.fs\n</filestorage>\n", host, dir)
		}
		text += "</raidstorage>\n"
	}
	s.must(os.WriteFile(s.conf, []byte(text), 0o600))
	s.hosts = []*runningHost{s.start("two", nil), s.start("one", nil)}
}

func (s *shopSite) stop() {
	for _, h := range s.hosts { // the leader last
		h.stop()
	}
	s.hosts = nil
}

func (s *shopSite) deleteShop() {
	for _, host := range []string{"one", "two"} {
		s.must(os.RemoveAll(filepath.Join(s.dir, host, "shop")))
		s.must(os.RemoveAll(s.stateDir(host) + "-shop"))
	}
}

// commit waits for the named mirror, commits to it, and returns the tid that it had before.
func (s *shopSite) commit(name string) storage.TID {
	awaitCondition(s.t, "the optimal mirror "+name, func() bool {
		_, out, _ := runContext(s.t.Context(), "status", "-mirror", name, "-admin", s.ports["one admin"])
		return strings.HasPrefix(out, "optimal")
	})
	c, err := zeoclient.Open(s.t.Context(), zeoclient.Options{Addresses: []string{s.ports["one zeo"], s.ports["two zeo"]}, Storage: name})
	s.must(err)
	defer c.Close()
	before, err := c.LastTID(s.t.Context())
	s.must(err)
	oids, err := c.NewOIDs(s.t.Context(), 1)
	s.must(err)
	txn, err := c.Begin(s.t.Context(), storage.Meta{})
	s.must(err)
	s.must(txn.Store(s.t.Context(), oids[0], 0, []byte("cm\nC\n.N.")))
	_, err = txn.Vote(s.t.Context())
	s.must(err)
	_, err = txn.Finish(s.t.Context())
	s.must(err)
	return before
}

func (s *shopSite) forget(status int, want string, args ...string) {
	s.t.Helper()
	got, out, errors := runContext(s.t.Context(), append([]string{"forget", "-yes", "-admin", s.ports["one admin"]}, args...)...)
	if got != status || !strings.Contains(out+errors, want) {
		s.t.Fatalf("forget %v: exit status %d, want %d and %q:\n%s%s", args, got, status, want, out, errors)
	}
}

// awaitRemoval runs the cluster without the second mirror. A reload waits for the leader to note that.
func (s *shopSite) awaitRemoval() {
	s.restart("", "")
	s.commit("1")
	runExpecting(s.t, exitClean, "", "reload", "-admin", s.ports["one admin"])
}

func TestForgetFreesTheNameOfARemovedMirror(t *testing.T) {
	s := newShopSite(t, 141)
	s.restart("shop", "")
	s.commit("shop")
	s.forget(exitUnknown, "not a missing referrer", "-mirror", "1", "shop")
	s.awaitRemoval()
	s.restart("shop", "") // it returns
	if s.commit("shop") == 0 {
		t.Error("the database has returned empty")
	}
	s.awaitRemoval()
	if _, asked := interactive(t.Context(), strings.NewReader("n\n"), "forget", "-admin", s.ports["one admin"], "shop"); !strings.Contains(asked, "retires its membership record") {
		t.Errorf("the prompt does not name the retirement:\n%s", asked)
	}
	s.forget(exitClean, "a new database can have that name", "shop")
	s.forget(exitUnknown, "not a missing referrer", "shop")
	s.deleteShop()
	s.restart("shop", "")
	if s.commit("shop") != 0 {
		t.Error("the new database is not empty")
	}
	runExpecting(t, exitClean, "", "switchover", "-admin", s.ports["one admin"]) // the other host has seen the earlier record too
}

func TestForgetStartsAClusterThatAReusedNameKeepsDown(t *testing.T) {
	s := newShopSite(t, 142)
	s.restart("shop", "")
	s.commit("shop")
	s.commit("shop")
	s.awaitRemoval()
	s.deleteShop()
	s.restart("shop", "")
	s.awaitStatus("one", "run: zeoraid forget shop -admin "+s.ports["one admin"])
	s.forget(exitUnknown, "still holds its database", "1")
	s.hosts[0].stop() // it may have the only data
	s.forget(exitUnknown, "cannot determine whether backend of-two is empty", "shop")
	s.hosts[0] = s.start("two", nil)
	s.awaitStatus("two", "run: zeoraid forget shop")
	s.forget(exitClean, "a new database can have that name", "shop")
	s.commit("shop")
	if s.commit("1") == 0 {
		t.Error("the other database is empty")
	}
}

// No host has a copy of the notes here, as if a standby were the first to lead.
func TestRenamedMirrorOfAClusterKeepsItsReferrers(t *testing.T) {
	s := newShopSite(t, 144)
	const plain = "<raidstorage files>\nstate-dir $(STATE)-files\n<filestorage a>\nhost one\npath DIR/files.fs\n</filestorage>\n</raidstorage>\n" +
		"<site one>\ndatabase main shop\ndatabase files files\n</site>\n<site two>\ndatabase main 1\n</site>\n"
	s.restart("shop", strings.ReplaceAll(plain, "DIR", s.dir))
	s.commit("shop")
	s.commit("files")
	s.stop()
	for _, host := range []string{"one", "two"} {
		s.must(os.Remove(filepath.Join(s.stateDir(host)+"-shop", "server.json")))
		s.must(os.RemoveAll(filepath.Join(s.dir, host, "shop", "Data.fs.notes")))
	}
	s.restart("store", "")
	s.awaitStatus("one", "storage files may refer to it")
	s.forget(exitClean, "garbage for storage files; the cluster has set aside its state", "-mirror", "store", "files")
}
