//go:build long && linux

package main

import (
	"context"
	"fmt"
	"net"
	"os"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
	"github.com/zeoraid/raidstorage/zeoclient"
)

// bystander is a client of storage 1 that no change of the databases may disturb.
type bystander struct {
	*zeoclient.Storage
	t      *testing.T
	breaks atomic.Int32
}

// breakingConn counts the connections that end.
type breakingConn struct {
	net.Conn
	breaks *atomic.Int32
}

func (c breakingConn) Close() error {
	c.breaks.Add(1)
	return c.Conn.Close()
}

func newBystander(t *testing.T, address string) *bystander {
	b := &bystander{t: t}
	dial := func(ctx context.Context, network, address string) (net.Conn, error) {
		nc, err := new(net.Dialer).DialContext(ctx, network, address)
		if err != nil {
			return nil, err
		}
		return breakingConn{nc, &b.breaks}, nil
	}
	var err error
	b.Storage, err = zeoclient.Open(t.Context(), zeoclient.Options{Addresses: []string{address}, Dial: dial})
	testutil.Must(t, err)
	t.Cleanup(func() { b.Close() })
	b.breaks.Store(0)
	return b
}

func (b *bystander) wantUndisturbed() {
	b.t.Helper()
	oids, err := b.NewOIDs(b.t.Context(), 1)
	testutil.Must(b.t, err)
	pairClient{b.Storage}.set(b.t, oids[0], "undisturbed")
	if b.breaks.Load() > 0 {
		b.t.Fatal("a client of another database was disconnected")
	}
}

// writeDataFile leaves a data file whose root has the given value, as another server would.
func writeDataFile(t *testing.T, path, value string) {
	file, err := filestorage.Open(t.Context(), path, filestorage.Options{})
	testutil.Must(t, err)
	storagetest.Commit(t, file, map[storage.OID]string{0: storagetest.Pickled(value)})
	testutil.Must(t, file.Close())
}

func wantRootOf(t *testing.T, address, mirror, value string) {
	t.Helper()
	c := openMirrorClient(t, address, mirror)
	defer c.Close()
	if r, err := storage.Load(t.Context(), c, 0); err != nil || string(r.Data) != storagetest.Pickled(value) {
		t.Fatalf("the root of %s is %q (%v), want %s", mirror, r.Data, err, value)
	}
}

func setRootOf(t *testing.T, address, mirror, value string) {
	t.Helper()
	c := openMirrorClient(t, address, mirror)
	defer c.Close()
	pairClient{c}.set(t, 0, value)
}

func isServed(t *testing.T, address, mirror string) bool {
	c, err := zeoclient.Open(t.Context(), zeoclient.Options{Addresses: []string{address}, Storage: mirror})
	if err == nil {
		c.Close()
	}
	return err == nil
}

// hoster is a standalone server with the mirror 1, whose other mirrors come and go.
type hoster struct {
	*server
	*bystander
	t         *testing.T
	dir, base string
}

func newHoster(t *testing.T) *hoster {
	t.Parallel()
	h := &hoster{t: t, dir: t.TempDir()}
	h.base = "<zeo>\naddress 127.0.0.1:0\n</zeo>\n" + h.section("1", "")
	h.install()
	h.server, _ = serveMachine(t, h.dir)
	h.bystander = newBystander(t, h.zeo)
	return h
}

func (h *hoster) file(mirror, backend string) string {
	return fmt.Sprintf("%s/%s-%s/Data.fs", h.dir, mirror, backend)
}

func (h *hoster) section(name, keys string) string {
	text := "<raidstorage " + name + ">\nopen-timeout 1s\nfree-space-warning off\n" + keys + "\n"
	for _, backend := range []string{"a", "b"} {
		testutil.Must(h.t, os.MkdirAll(h.dir+"/"+name+"-"+backend, 0o700))
		text += fmt.Sprintf("<filestorage %s>\npath %s\n</filestorage>\n", backend, h.file(name, backend))
	}
	return text + "</raidstorage>\n"
}

// install writes the file. The other sections precede that of the mirror 1.
func (h *hoster) install(others ...string) {
	writeText(h.t, h.dir+"/zeo.conf", strings.Join(others, "")+h.base)
}

func (h *hoster) run(status int, text string, args ...string) string {
	h.t.Helper()
	return runExpecting(h.t, status, text, append(args, "-admin", h.admin)...)
}

func TestReloadAddsAndRemovesADatabase(t *testing.T) {
	h, archive := newHoster(t), t.TempDir()
	runExpecting(t, exitClean, "created", "backup", "init", archive)
	shop := h.section("shop", "pack-schedule sun 03:00 UTC\npack-retention 7d\n<backup offsite>\nurl "+archive+"\n</backup>") + siteOf("shop") + siteOf("1")
	writeDataFile(t, h.file("shop", "a"), "imported")
	h.install(shop)
	h.run(exitClean, "add storage shop\nadd ", "reload", "-dry-run")
	if _, err := os.Stat(h.file("shop", "b")); err == nil || isServed(t, h.zeo, "shop") {
		t.Fatal("the preview has added the database")
	}
	h.run(exitClean, "applied", "reload")
	wantRootOf(t, h.zeo, "shop", "imported")
	setRootOf(t, h.zeo, "shop", "ordered")
	awaitCondition(t, "the backup and the schedule", func() bool {
		_, out, _ := runCommand(t, "details", "-mirror", "shop", "-admin", h.admin)
		return strings.Contains(out, "archiving") && strings.Contains(out, "sun 03:00") && strings.Contains(out, "optimal")
	})
	h.run(exitClean, `"sshop"`, "details", "-json")

	h.install()
	h.run(exitClean, "remove storage shop", "reload")
	if isServed(t, h.zeo, "shop") {
		t.Error("the removed database is still served")
	}
	wantNone(t, h.run(exitClean, "optimal", "details"), "mirror shop")
	runExpecting(t, exitClean, ": clean", "fs", "check", h.file("shop", "b"))

	growth := h.dir + "/shop-state/growth.log"
	writeText(t, growth, "torn")
	h.install(shop)
	h.run(exitClean, "add storage shop", "reload")
	wantRootOf(t, h.zeo, "shop", "ordered")
	awaitCondition(t, "the upkeep of the growth chart", func() bool { return readText(t, growth) != "torn" })
	h.wantUndisturbed()
}

// Without a <site> section, the restored database may belong with the one that has been served all along.
func TestAddedDatabaseRestoresItselfAndWarnsOfItsSite(t *testing.T) {
	h := newHoster(t)
	archive := t.TempDir()
	runExpecting(t, exitClean, "created", "backup", "init", archive)
	backup := restoringSection(archive, shortClaim)
	lost := &hoster{t: t, dir: t.TempDir(), base: "<zeo>\naddress 127.0.0.1:0\n</zeo>\n"}
	lost.install(lost.section("1", backup))
	s, stop := serveMachine(t, lost.dir)
	setRootOf(t, s.zeo, "1", "archived")
	last, err := client(t, s.zeo).LastTID(t.Context())
	testutil.Must(t, err)
	awaitArchived(t, s.admin, last)
	stop()

	h.install(h.section("shop", backup))
	h.run(exitClean, "add storage shop", "reload")
	wantRootOf(t, h.zeo, "shop", "archived")
	if log := h.log.String(); !strings.Contains(log, "another mirror has kept its data") {
		t.Errorf("unlike a start, the reload has not warned that the site may be inconsistent:\n%s", log)
	}
	h.wantUndisturbed()
}

// Above four mirrors, the default size of each cache depends on their number.
func TestReloadAddsManyDatabasesBesideRunningCaches(t *testing.T) {
	h := newHoster(t)
	h.install(h.section("2", ""), h.section("3", ""), h.section("4", ""), h.section("5", ""))
	h.run(exitClean, "add storage 5", "reload")
	h.install(h.section("2", "cache-size 1MB"))
	h.run(exitFindings, "cache-size requires a restart", "reload")
	h.install(h.section("2", ""))
	h.run(exitClean, "remove storage 5", "reload")
	h.wantUndisturbed()
}

// A client moves an object just before its new database is removed. The next pack must keep it (rule K21).
func TestRemovedDatabaseIsRememberedWithItsLastReference(t *testing.T) {
	h := newHoster(t)
	h.wantUndisturbed()
	h.install(h.section("shop", ""))
	h.run(exitClean, "", "reload")
	c := openMirrorClient(t, h.zeo, "shop")
	defer c.Close()
	h.install()
	storagetest.Commit(t, c, map[storage.OID]string{0: withForeignReference(exampleRecord("m\nC", "", nil), "1", 1)})
	h.run(exitClean, "", "reload")
	awaitCondition(t, "the warning", func() bool {
		_, out, _ := runCommand(t, "details", "-admin", h.admin)
		return strings.Contains(out, "storage shop may refer to it")
	})
}

func TestRefusedDatabaseChangesNothing(t *testing.T) {
	for name, c := range map[string]struct {
		refusal string
		// fault installs a file with the database shop, which a reload must refuse until repair is called.
		fault func(h *hoster, shop string) (repair func())
	}{
		"locked file": {"is locked", func(h *hoster, shop string) func() {
			h.install(shop)
			file, err := filestorage.Open(h.t.Context(), h.file("shop", "a"), filestorage.Options{})
			testutil.Must(h.t, err)
			return func() { testutil.Must(h.t, file.Close()) }
		}},
		"missing disk": {"backend b is failed", func(h *hoster, shop string) func() {
			h.install(shop)
			h.run(exitClean, "", "reload")
			setRootOf(h.t, h.zeo, "shop", "earlier")
			h.install()
			h.run(exitClean, "", "reload")
			h.install(shop)
			return unmount(h.t, h.dir+"/shop-b")
		}},
		"empty beside its backup": {"holds no data, but backup offsite holds a database", func(h *hoster, shop string) func() {
			archive := h.t.TempDir()
			runExpecting(h.t, exitClean, "created", "backup", "init", archive)
			backup := "<backup offsite>\nurl " + archive + "\n</backup>"
			h.install(h.section("old", backup))
			writeDataFile(h.t, h.file("old", "a"), "archived")
			h.run(exitClean, "", "reload")
			awaitCondition(h.t, "the backup", func() bool {
				_, out, _ := runCommand(h.t, "details", "-admin", h.admin)
				return strings.Contains(out, "archiving")
			})
			h.install()
			h.run(exitClean, "", "reload")
			runExpecting(h.t, exitClean, "", "backup", "adopt", "-yes", archive)
			h.install(h.section("shop", backup))
			return func() { h.install(shop) }
		}},
		"another change": {"cannot also change mirror 1", func(h *hoster, shop string) func() {
			h.install(shop)
			return substitute(h.t, h.dir+"/zeo.conf", "<raidstorage 1>", "<raidstorage 1>\nread-policy least-latency")
		}},
		"a removal": {"cannot both add storage shop and remove storage old", func(h *hoster, shop string) func() {
			old := h.section("old", "")
			h.install(old)
			h.run(exitClean, "", "reload")
			h.install(shop)
			return func() { h.install(old, shop) }
		}},
		"unfinished restore": {"a restore is unfinished; it covers shop", func(h *hoster, shop string) func() {
			h.install(shop)
			writeText(h.t, h.dir+"/1-state/barrier.json", `{"id":"earlier","mirrors":["shop"]}`)
			return func() { testutil.Must(h.t, os.Remove(h.dir+"/1-state/barrier.json")) }
		}},
	} {
		t.Run(name, func(t *testing.T) {
			h := newHoster(t)
			repair := c.fault(h, h.section("shop", ""))
			h.run(exitFindings, c.refusal, "reload")
			if isServed(t, h.zeo, "shop") {
				t.Error("the refused database is served")
			}
			h.wantUndisturbed()
			repair()
			h.run(exitClean, "add storage shop", "reload")
			setRootOf(t, h.zeo, "shop", "served")
		})
	}
}

func TestReloadKeepsTheDatabaseWithTheServersOwnFiles(t *testing.T) {
	h := newHoster(t)
	shop := h.section("shop", "")
	h.install(shop)
	h.run(exitClean, "", "reload")
	h.base = "<zeo>\naddress 127.0.0.1:0\n</zeo>\n"
	h.install(shop)
	h.run(exitFindings, "keeps its own files in "+h.dir+"/1-state", "reload")
	h.wantUndisturbed()
}

func TestCachingProxyFollowsTheDatabasesOfASingleServer(t *testing.T) {
	h := newHoster(t)
	proxy := startProxy(t, "-cache-size", "16MB", "127.0.0.1:0", h.zeo)
	behind := newBystander(t, proxy)
	h.install(h.section("shop", ""))
	h.run(exitClean, "", "reload")
	awaitCondition(t, "the added database", func() bool { return isServed(t, proxy, "shop") })
	setRootOf(t, proxy, "shop", "cached")
	h.install()
	h.run(exitClean, "", "reload")
	behind.wantUndisturbed()
}
