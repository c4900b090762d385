//go:build interop

package interop_test

import (
	"context"
	"encoding/json"
	"net"
	"net/http"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zeoclient"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// TestPlantedFaultsComeFirst runs a Zope site with four faults, and checks that the first row of
// the right table names each culprit.
func TestPlantedFaultsComeFirst(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 6*time.Minute)
	defer cancel()
	raid := serve(ctx, t, "-data", filepath.Join(t.TempDir(), "data"), "-listen", "127.0.0.1:0", "-admin", "127.0.0.1:0")
	other, err := zeoclient.Open(ctx, zeoclient.Options{Addresses: []string{raid.zeo}, CallTimeout: time.Hour}) // the test blocks its vote
	if err != nil {
		t.Fatal(err)
	}
	defer other.Close()
	modules, _ := filepath.Abs("testdata")
	z, _ := startZope(t, raid.zeo, "PYTHONPATH="+modules, "PYTHONDONTWRITEBYTECODE=1")
	host, port, _ := net.SplitHostPort(raid.zeo)
	install := command(ctx, interpreter(t, "RAIDSTORAGE_ZOPE"), "-B", "testdata/planted.py", host, port)
	install.Stderr = t.Output()
	out, err := install.Output()
	shop, badOID := storage.ParseOID(strings.TrimSpace(string(out)))
	if err != nil || badOID != nil {
		t.Fatalf("planted.py: %v: %s", err, out)
	}
	expect := func(pattern, verb string, args ...string) {
		t.Helper()
		out := raid.expect(ctx, t, 0, "", verb, args...)
		if !regexp.MustCompile(pattern).MatchString(out) {
			t.Errorf("zeoraid %s does not match %s:\n%s", verb, pattern, out)
		}
	}

	for _, page := range []string{"review", "buy", "buy", "buy", "review", "buy", "buy"} {
		var pair sync.WaitGroup
		pair.Go(func() { z.try(ctx, "/shop/"+page) })
		z.get("/shop/" + page)
		pair.Wait()
	}
	expect(`(?s)LAST\n0x\w+ +planted.Counter +5 .*failed +/shop/buy \(by admin\)[^\n]*\n +against +/shop/buy `, "conflicts")

	for range 60 {
		z.get("/shop/news")
	}
	z.addFolder("videos")
	z.upload("/videos", "huge.mp4", make([]byte, 4<<20))
	expect(`CLASS .*\nplanted.Page `, "usage", "-quiet")
	expect(`TRANSACTIONS +PATH\n.* /shop/news\n`, "usage", "-last")
	expect(`DESCRIPTION\n.* /videos/manage_addFile `, "usage", "-last")

	var requests sync.WaitGroup
	defer requests.Wait()
	defer cancel()
	first := func(state zeoserver.ClientState, blocking int) (c admin.ZEOClient) {
		until(t, "a client in the state "+string(state), func() bool {
			var list admin.Clients
			if err := json.Unmarshal([]byte(raid.expect(ctx, t, 0, "", "clients", "-json")), &list); err != nil {
				t.Fatal(err)
			}
			c = list.Clients[0]
			return c.State == state && c.Blocking == blocking
		})
		return c
	}
	requests.Go(func() { z.try(ctx, "/shop/newsletter") })
	first(zeoserver.ClientVoted, 0)
	committed := make(chan error, 1)
	requests.Go(func() { committed <- rewrite(ctx, other, shop) })
	hung := first(zeoserver.ClientVoted, 1)
	if hung.Description != "/shop/newsletter" {
		t.Errorf("the first client is %+v", hung)
	}
	expect(`PROTOCOL\n`+hung.ID+` .* voted .*\n.* waiting `, "clients")
	expect("was disconnected", "disconnect", hung.ID)
	if err := <-committed; err != nil {
		t.Errorf("the blocked commit: %v", err)
	}
}

// try requests a page and ignores the result.
func (z *zope) try(ctx context.Context, path string) {
	req, _ := http.NewRequestWithContext(ctx, http.MethodGet, "http://zope"+path, nil)
	req.SetBasicAuth("admin", "secret")
	if res, err := z.client.Do(req); err == nil {
		res.Body.Close()
	}
}

// rewrite commits an unchanged revision of an object.
func rewrite(ctx context.Context, s storage.Storage, oid storage.OID) error {
	rev, err := s.LoadBefore(ctx, oid, storage.MaxTID)
	if err != nil {
		return err
	}
	txn, err := s.Begin(ctx, storage.Meta{})
	if err != nil {
		return err
	}
	defer txn.Abort(ctx)
	if err = txn.Store(ctx, oid, rev.Serial, rev.Data); err == nil {
		_, err = txn.Vote(ctx)
	}
	if err == nil {
		_, err = txn.Finish(ctx)
	}
	return err
}
