//go:build interop

package admin_test

import (
	"fmt"
	"net"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
	"github.com/zeoraid/raidstorage/zeoclient"
)

// markup would run a script if the page took it for HTML.
const markup = `/shop/<img src=x onerror="document.title='run'">`

// connect opens a ZEO client of the site.
func (s *site) connect(label string) *zeoclient.Storage {
	s.t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		s.t.Fatal(err)
	}
	go s.zeo.Serve(l) // returns when the site closes the server
	c, err := zeoclient.Open(s.t.Context(), zeoclient.Options{Addresses: []string{l.Addr().String()}, Storage: "main", Label: label, CallTimeout: heldTimeout})
	if err != nil {
		s.t.Fatal(err)
	}
	s.t.Cleanup(func() { c.Close() })
	return c
}

// fillShop commits a small site with a hot counter, a page that writes on every read, a large
// object, garbage and a dangling reference.
func fillShop(t *testing.T, c storage.Storage) {
	must := func(user, description string, oid storage.OID, data string) {
		t.Helper()
		if err := commitAs(t, c, user, description, oid, data); err != nil {
			t.Fatal(err)
		}
	}
	must("", "initial database creation", 0, record("persistent.mapping\nPersistentMapping", 100, 1))
	must("admin", "/manage_addFolder", 1, record("OFS.Folder\nFolder", 900, 0x1f3a, 0x2b07, 0x310, 0x311, 0xdead))
	must("editor", "/shop/videos/manage_addFile", 0x311, record("OFS.Image\nPdata", 900_000))
	must("editor", "/shop/old-catalog/manage_addFile", 0x312, record("OFS.Image\nFile", 300_000))
	for i := range 30 {
		must("", "/shop/news/view", 0x310, record("plone.app.contenttypes.content\nNewsItem", 60_000))
		oid, class, page := storage.OID(0x1f3a), "shop.counter\nVisitCounter", []string{"/shop/product/view", "/shop/index_html"}[i%2]
		if i%6 == 0 {
			oid, class, page = 0x2b07, "BTrees.OOBTree\nOOBucket", markup
		}
		stale, _ := c.LoadBefore(t.Context(), oid, storage.MaxTID) // it is new at first
		must("customer", "/shop/cart/checkout", oid, record(class, 200))
		if _, err := voteAs(t, c, "", page, oid, stale.Serial, record(class, 200)); err == nil {
			t.Fatal("no conflict")
		}
	}
}

// consoleFindsCulprits goes through the views of a cluster's leader that has a token.
func consoleFindsCulprits(t *testing.T, b *browser) {
	dir, now := t.TempDir(), time.Now()
	sizes := &admin.GrowthLog{Path: filepath.Join(dir, "growth.log")}
	for hour := range int64(6 * 7 * 24) { // with a weekly pack
		sizes.Add(admin.SizeSample{Time: now.Add(time.Duration(hour-6*7*24) * time.Hour), Bytes: 1_200_000 + 1100*hour + 4200*(hour%168)})
	}
	if err := sizes.Sync(t.Context()); err != nil {
		t.Fatal(err)
	}
	host := &fakeHost{status: cluster.Status{Role: cluster.Leads, Leader: cluster.Leader{Host: cluster.Host{Name: "one"}, Term: 7, Led: now.Add(-72 * time.Hour)},
		Hosts: []cluster.Host{{Name: "one", ZEO: "192.0.2.1:8100", Since: now.Add(-73 * time.Hour)}, {Name: "two", ZEO: "192.0.2.2:8100", Since: now.Add(-time.Hour)}}}}
	var ahead atomic.Int64
	s := newSite(t, admin.Config{
		Token: "correct horse battery", StateDirs: map[string]string{"main": dir}, Cluster: host, Host: "one", Hosts: []string{"one", "two", "three"},
		Clock: func() time.Time { return time.Now().Add(time.Duration(ahead.Load())) },
		Backups: func(string) []admin.Backup {
			return []admin.Backup{{Name: "offsite", URL: "s3://backups/shop", State: admin.BackupArchiving, Verified: now.Add(-5 * time.Hour),
				RestorableFrom: admin.TID(storage.TIDFromTime(now.AddDate(0, 0, -30))), RestorableThrough: admin.TID(storage.TIDFromTime(now))}}
		},
	}, "disk1", "disk2")
	busy, hung := s.connect("instance1"), s.connect("instance2")
	s.connect("reports")
	fillShop(t, busy)

	b.open(s.address + "/?view=conflicts")
	b.awaitText(".unlock", "needs the admin token")
	b.run(nil, "document.querySelector('[name=key]').focus()")
	b.keys("wrong\ue007")
	b.awaitText(".unlock", "Invalid admin token.")
	b.checkLayouts("locked")
	b.keys("correct horse battery\ue007")
	b.awaitText("tbody tr:first-child", "shop.counter.VisitCounter")
	b.awaitText("tbody tr:first-child", "against /shop/cart/checkout by customer")
	b.awaitText("tbody", markup)
	b.checkLayouts("conflicts")
	b.click("button", "0x1f3a")
	b.awaitText("dialog .steps", "OFS.Folder.Folder")
	b.checkLayouts("path")
	b.keys("\ue007") // Close has the focus

	consoleShowsUsage(b, s)
	consoleSearches(b)

	rev, _ := hung.LoadBefore(t.Context(), 0x1f3a, storage.MaxTID)
	if _, err := voteAs(t, hung, "editor", "/shop/send-newsletter", 0x1f3a, rev.Serial, string(rev.Data)); err != nil {
		t.Fatal(err)
	}
	var blocked sync.WaitGroup
	blocked.Go(func() {
		if err := commitAs(t, busy, "customer", "/shop/cart/checkout", 0x1f3a, string(rev.Data)); err != nil {
			t.Errorf("the blocked commit: %v", err)
		}
	})
	t.Cleanup(blocked.Wait)
	ahead.Store(int64(20 * time.Second))
	b.click("nav a", "Overview")
	b.awaitText(".tiles .bad", "1 blocked")
	b.awaitText(".cluster h1", "Host three is down")
	b.awaitText(".host[data-role=leader]", "one")
	b.awaitText(".host[data-role=standby]", "two")
	b.awaitText(".host[data-role=unreachable]", "Start host three")
	b.awaitText(".mirror h2", "a client blocks commits")
	b.awaitText(".mirror .note", "A client has held the commit lock for")
	b.awaitText(".care", "1 dangling")
	b.await("document.querySelectorAll('.plot > svg').length === 6 && document.querySelectorAll('.gauge').length === 2")
	b.checkLayouts("overview")
	b.click(".tiles a", "Clients")
	b.awaitText("tbody tr:first-child", "instance2")
	b.awaitText("tbody tr:first-child", "/shop/send-newsletter by editor")
	b.checkLayouts("clients")
	b.click("button", "Disconnect")
	b.awaitText("dialog", "Disconnect instance2?")
	b.click("dialog button", "Disconnect")
	b.awaitText("#told", "was disconnected")
	blocked.Wait()
	b.wantQuiet(s.address)
}

// consoleShowsUsage runs a scan and a verification, and reads their results.
func consoleShowsUsage(b *browser, s *site) {
	b.click("nav a", "Usage")
	for _, disk := range s.opened {
		disk.Inject(storagetest.Fault{Call: storagetest.CallNext, Kind: storagetest.Hang, After: 20, Times: 1})
	}
	b.click("button", "Scan")
	b.click("dialog button", "Scan")
	b.awaitText(".task", "Scanning")
	b.awaitText(".view-head", "Stop the scan")
	for _, disk := range s.opened {
		disk.Clear() // the scan reads only one disk; the fault of the other would block the verification
		disk.Release()
	}
	b.awaitText("tbody tr:first-child", "NewsItem")
	b.awaitText(".ranks li:first-child", "/shop/news/view")
	b.await("!document.querySelector('dialog').open")
	b.checkLayouts("usage")
	b.click("button", "Find an object")
	b.keys("0xdead\ue007")
	b.awaitText("dialog", "the last reference dangles")
	b.keys("\ue007")

	b.click("nav a", "Verification")
	b.click("button", "Verify")
	b.click("dialog button", "Verify")
	b.awaitText("h3", "identical")
	b.awaitText("tbody tr:first-child", "0xdead")
	b.await("!document.querySelector('dialog').open")
	b.checkLayouts("verification")
}

// consoleSearches pages through the transactions, and searches them.
func consoleSearches(b *browser) {
	rows := func(n int) { b.await(fmt.Sprintf("document.querySelectorAll('tbody tr').length === %d", n)) }
	b.click("nav a", "Transactions")
	rows(50)
	b.click("a", "Older transactions")
	rows(14)
	b.checkLayouts("transactions")
	b.run(nil, "document.querySelector('[name=grep]').focus()")
	b.keys("ADDFILE\ue007")
	rows(2)
	b.awaitText("tbody tr:first-child", "/shop/old-catalog/manage_addFile")
	b.run(nil, "document.querySelector('[name=since]').focus()")
	b.keys("never\ue007")
	b.awaitText(".answer.bad", "Invalid since")
}
