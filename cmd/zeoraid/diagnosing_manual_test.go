//go:build long && linux

package main

import (
	"regexp"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/manual"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zeoclient"
)

func TestDiagnosingManual(t *testing.T) {
	if ranInChild(t) {
		return
	}
	e := newExampleServer(t)
	e.follow(manual.Find(t, "guide/diagnosing.md", "Usage > zeoraid usage"), exitClean)
	e.follow(manual.Find(t, "guide/diagnosing.md", "zeoraid usage -oid"), exitClean)

	connect := func(label string) *zeoclient.Storage {
		c, err := zeoclient.Open(t.Context(), zeoclient.Options{Addresses: []string{e.zeo}, Label: label})
		testutil.Must(t, err)
		t.Cleanup(func() { c.Close() })
		return c
	}
	one, two := connect("instance1"), connect("instance2")
	vote := func(c storage.Storage, user, path string, serial storage.TID) (storage.Txn, error) {
		txn, err := c.Begin(t.Context(), storage.Meta{User: []byte(user), Description: []byte(path)})
		if err != nil {
			return nil, err
		}
		if err = txn.Store(t.Context(), exampleCounter, serial, []byte(exampleRecord("shop.counter\nVisitCounter", path, nil))); err == nil {
			_, err = txn.Vote(t.Context())
		}
		if err != nil {
			txn.Abort(t.Context())
		}
		return txn, err
	}
	txn, err := vote(one, "", "/Plone/front-page/view", minuteTID(0))
	testutil.Must(t, err)
	serial, err := txn.Finish(t.Context())
	testutil.Must(t, err)
	for range 2 {
		if _, err := vote(two, "", "/Plone/news/view", minuteTID(0)); err == nil {
			t.Fatal("a stale write has not conflicted")
		}
	}
	e.watch(manual.Find(t, "guide/diagnosing.md", "zeoraid conflicts"), exitClean)

	_, err = vote(two, "editor", "/Plone/newsletter/send", serial)
	testutil.Must(t, err)
	blocked := make(chan error, 1)
	go func() {
		txn, err := vote(one, "", "/Plone/front-page/view", serial)
		if err == nil {
			_, err = txn.Finish(t.Context())
		}
		blocked <- err
	}()
	// The ids are random, so the test exchanges them for those of the page.
	list := manual.Find(t, "guide/diagnosing.md", "zeoraid clients")
	disconnect := manual.Find(t, "guide/diagnosing.md", "zeoraid disconnect")
	id := func(text, label string) string {
		return regexp.MustCompile(`(?m)^(\w+) +\S+ +` + label + ` `).FindStringSubmatch(text)[1]
	}
	awaitCondition(t, "the report of the blocked client", func() bool {
		return strings.Contains(e.do("clients"), "1 client is waiting")
	})
	_, out := e.terminal(list.Text)
	asShown := strings.NewReplacer(id(out, "instance1"), id(list.Output, "instance1"), id(out, "instance2"), id(list.Output, "instance2"))
	list.Check(asShown.Replace(out))
	e.replace = []string{id(list.Output, "instance2"), id(out, "instance2")}
	status, out := e.terminal(disconnect.Text)
	if disconnect.Check(asShown.Replace(out)); status != exitClean {
		t.Fatalf("exit status %d:\n%s", status, out)
	}
	testutil.Must(t, <-blocked)
}

func TestManualShowsTheHistoryOfATitle(t *testing.T) {
	t.Parallel()
	const page storage.OID = 0x2834
	server, _ := startServer(t, serveArgs(t.TempDir())...)
	c := client(t, server.zeo)
	commitRecords(t, c, 0, " admin", "", map[storage.OID]string{
		0:    pageRecord("Application", storage.OID(1)),
		1:    pageRecord("Plone", storage.OID(2)),
		2:    pageRecord("about", storage.OID(3)),
		3:    pageRecord("hours", page),
		page: pageRecord("title", "Opening hours"),
	})
	commitRecords(t, c, 1, "Plone editor", "", map[storage.OID]string{page: pageRecord("title", "Winter hours")})
	step := manual.Find(t, "guide/diagnosing.md", "zeoraid show")
	step.Check(runExpecting(t, exitClean, "", strings.Fields(strings.Replace(step.Text, "db1:8100", server.zeo, 1))[1:]...))
}
