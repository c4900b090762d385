//go:build long && linux

package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
	"github.com/zeoraid/raidstorage/internal/server/process/daemon"
	"github.com/zeoraid/raidstorage/internal/testkit/clustertest"
	"github.com/zeoraid/raidstorage/internal/testkit/manual"
	"github.com/zeoraid/raidstorage/storage"
)

// hostedCluster is a cluster with the mirror 1, whose mirror shop comes and goes. Host one leads at first.
type hostedCluster struct {
	*shopSite
	one, two   *runningHost
	bystanders []*bystander
	etcdOfOne  *clustertest.Election
	etcdOfTwo  *clustertest.Election

	oldFile   atomic.Bool            // host two still has the file of its start
	failsNext atomic.Bool            // host one cannot take the leader lock
	onTerm    atomic.Pointer[func()] // called when it has taken the lock
}

// observedElection is the election of host one.
type observedElection struct {
	cluster.Election
	c *hostedCluster
}

func (e observedElection) Take(ctx context.Context, host cluster.Host, after uint64) (cluster.Term, error) {
	if e.c.failsNext.Load() {
		return nil, errors.New("this host is about to crash")
	}
	term, err := e.Election.Take(ctx, host, after)
	if taken := e.c.onTerm.Load(); taken != nil && err == nil {
		(*taken)()
	}
	return term, err
}

func newHostedCluster(t *testing.T, n int) *hostedCluster {
	c := &hostedCluster{shopSite: newShopSite(t, n)}
	c.startOne()
	c.etcdOfTwo = c.election.Another()
	c.two = c.start("two", func(o *daemon.Options) {
		o.Election = func(*config.Cluster) (cluster.Election, error) { return c.etcdOfTwo, nil }
		load := o.Load
		first, err := load()
		c.must(err)
		o.Load = func() (*config.Config, error) {
			if c.oldFile.Load() {
				file, section := *first, *first.Cluster
				file.Cluster = &section
				return &file, nil
			}
			return load()
		}
	})
	c.one.awaitLine("zeoraid: ready")
	c.awaitStatus("one", "optimal")
	c.two.awaitLog("serving clients through the leader")
	c.awaitStatus("two", "optimal") // its gateway can find the leader before its poll of the election does
	c.bystanders = []*bystander{newBystander(t, c.ports["one zeo"]), newBystander(t, c.ports["two zeo"])}
	return c
}

func (c *hostedCluster) startOne() {
	c.one = c.start("one", func(o *daemon.Options) {
		c.etcdOfOne = c.election.Another()
		o.Election = func(*config.Cluster) (cluster.Election, error) { return observedElection{c.etcdOfOne, c}, nil }
	})
}

// stopOneBeforeTheTakeover keeps host two from opening the backends of host one while that host shuts down.
// The election of host two then has the given faults, which may be nil.
func (c *hostedCluster) stopOneBeforeTheTakeover(faults func(call string) clustertest.Fault) {
	c.etcdOfTwo.On(func(call string) clustertest.Fault { return clustertest.Fault{Fails: call == "Take"} })
	c.one.stop()
	c.etcdOfTwo.On(faults)
}

func (c *hostedCluster) file(host string) string {
	return filepath.Join(c.dir, host, "shop", "Data.fs")
}

// installShop writes a file with the mirror shop, and further keys in its section.
func (c *hostedCluster) installShop(keys string) {
	text := "<raidstorage shop>\nstate-dir $(STATE)-shop\n" + keys + "\n"
	for _, host := range []string{"one", "two"} {
		c.must(os.MkdirAll(filepath.Dir(c.file(host)), 0o700))
		text += fmt.Sprintf("<filestorage of-%s>\nhost %[1]s\npath %s\n</filestorage>\n", host, c.file(host))
	}
	writeText(c.t, c.conf, text+"</raidstorage>\n"+c.base)
}

// addBlog adds the mirror blog to the file. Its only backend is on the named host.
func (c *hostedCluster) addBlog(host string) {
	backend := "<filestorage a>\nhost " + host + "\npath " + c.dir + "/blog.fs\n</filestorage>\n"
	addKey(c.t, c.conf, "</cluster>", "<raidstorage blog>\nstate-dir $(STATE)-blog\n"+backend+"</raidstorage>")
}

func (c *hostedCluster) reload(host string, status int, text string, flags ...string) {
	c.t.Helper()
	runExpecting(c.t, status, text, append([]string{"reload", "-admin", c.ports[host+" admin"]}, flags...)...)
}

func (c *hostedCluster) awaitShop(host string, served bool) {
	c.t.Helper()
	awaitCondition(c.t, fmt.Sprintf("host %s serves shop: %t", host, served), func() bool {
		return isServed(c.t, c.ports[host+" zeo"], "1") && isServed(c.t, c.ports[host+" zeo"], "shop") == served
	})
}

func (c *hostedCluster) wantUndisturbed() {
	c.t.Helper()
	for _, b := range c.bystanders {
		b.wantUndisturbed()
	}
}

// wantFree fails unless the hosts release the files of shop.
func (c *hostedCluster) wantFree(hosts ...string) {
	c.t.Helper()
	awaitCondition(c.t, "the release of the files", func() bool {
		return !slices.ContainsFunc(hosts, func(host string) bool {
			file, err := filestorage.Open(c.t.Context(), c.file(host), filestorage.Options{})
			return err != nil || file.Close() != nil
		})
	})
}

// Without rule H29: The leader is lost right after a reload. The standby has an empty copy of the new database, cannot
// open it, and so serves none.
func TestClusterAddsAndRemovesADatabase(t *testing.T) {
	c := newHostedCluster(t, 145)
	c.installShop("")
	writeDataFile(t, c.file("one"), "imported")
	c.reload("two", exitClean, "add storage shop", "-dry-run")
	if _, err := os.Stat(c.stateDir("two") + "-shop"); err == nil {
		t.Error("the preview has created a state directory")
	}
	var filled atomic.Bool
	c.onTerm.Store(new(func() {
		data, _ := os.ReadFile(c.file("two"))
		filled.Store(strings.Contains(string(data), "imported"))
	}))
	c.reload("two", exitClean, "applied")
	if !filled.Load() {
		t.Error("the database has joined before all backends had it")
	}
	wantRootOf(t, c.ports["one zeo"], "shop", "imported")
	c.awaitShop("two", true)
	setRootOf(t, c.ports["two zeo"], "shop", "ordered")
	runExpecting(t, exitClean, "", "switchover", "-admin", c.ports["one admin"])
	wantRootOf(t, c.ports["one zeo"], "shop", "ordered")

	writeText(t, c.conf, c.base)
	c.reload("two", exitClean, "remove storage shop")
	c.awaitShop("one", false)
	c.awaitShop("two", false)
	c.wantFree("one", "two")

	c.deleteShop()
	c.installShop("")
	c.reload("one", exitFindings, "zeoraid forget shop")
	runExpecting(t, exitClean, "", "forget", "-yes", "-mirror", "1", "-admin", c.ports["one admin"], "shop")
	c.reload("one", exitClean, "add storage shop")
	c.wantUndisturbed()
}

func TestDatabasesChangeUnderAnAgreedConfigurationWithAnAbsentHost(t *testing.T) {
	c := newHostedCluster(t, 154)
	l, err := net.Listen("tcp", "127.44.0.154:0")
	c.must(err)
	c.must(l.Close())
	c.base = strings.Replace(c.base, "</cluster>", "<host three>\naddress "+l.Addr().String()+"\n</host>\n</cluster>", 1)
	writeText(t, c.conf, c.base)
	c.reload("one", exitClean, "add host three")
	c.two.awaitLog("following the agreed configuration")
	c.installShop("")
	c.reload("one", exitClean, "add storage shop")
	setRootOf(t, c.ports["one zeo"], "shop", "ordered")
	c.wantUndisturbed()
	c.one.stop()
	c.two.awaitLine("zeoraid: ready")
	wantRootOf(t, c.ports["two zeo"], "shop", "ordered")
	writeText(t, c.conf, c.base)
	awaitCondition(t, "the removal, once the heartbeat of host one has expired", func() bool {
		status, _, _ := runCommand(t, "reload", "-admin", c.ports["two admin"])
		return status == exitClean
	})
	c.awaitShop("two", false)
	c.bystanders[1].wantUndisturbed()
}

func TestHostThatNeverLeadsNeedsNoBackupOfAnAddedDatabase(t *testing.T) {
	c, archive := &hostedCluster{shopSite: newShopSite(t, 176)}, t.TempDir()
	runExpecting(t, exitClean, "created", "backup", "init", archive)
	c.base = strings.Replace(c.base, "<host two>", "<host two>\nnever-lead true", 1)
	writeText(t, c.conf, c.base)
	c.startOne()
	c.two = c.start("two", func(o *daemon.Options) {
		load := o.Load
		o.Load = func() (*config.Config, error) {
			file, err := load()
			if err == nil {
				file.Storages[0].Kind.(*config.Mirror).Backups = nil
			}
			return file, err
		}
	})
	c.one.awaitLine("zeoraid: ready")
	c.awaitStatus("one", "optimal")
	c.installShop("<backup offsite>\nurl " + archive + "\n</backup>")
	c.reload("one", exitClean, "add storage shop")
	c.awaitShop("two", true)
}

func TestClusterRefusesADatabaseAndStillFailsOver(t *testing.T) {
	c := newHostedCluster(t, 146)
	c.installShop("")
	c.oldFile.Store(true)
	c.reload("one", exitFindings, "host two: its file differs from the leader's")
	c.oldFile.Store(false)

	undo := substitute(t, c.conf, "<raidstorage 1>", "<raidstorage 1>\nwrite-quorum 2")
	c.reload("one", exitFindings, "cannot also change write-quorum of mirror 1")
	undo()

	writeDataFile(t, c.file("one"), "imported")
	locked, err := filestorage.Open(t.Context(), c.file("two"), filestorage.Options{})
	c.must(err)
	c.reload("one", exitFindings, "is locked")
	c.must(locked.Close())
	c.wantFree("one")
	c.wantUndisturbed()

	c.one.stop()
	c.two.awaitLine("zeoraid: ready")
	c.bystanders[1].wantUndisturbed()
	c.reload("two", exitFindings, "host one is unreachable")
	c.startOne() // with the new file
	c.one.awaitLine("zeoraid: host one")
	c.awaitStatus("two", "2 of 2")
	c.reload("two", exitClean, "add storage shop")
	c.awaitShop("one", true)
	wantRootOf(t, c.ports["one zeo"], "shop", "imported")
}

func TestReloadCompletesAChangeWhoseLeaderWasLostBeforeTheNextTerm(t *testing.T) {
	c := newHostedCluster(t, 147)
	c.installShop("")
	writeDataFile(t, c.file("one"), "imported")
	c.failsNext.Store(true)
	c.reload("one", exitFindings, "host two has taken over during the change; repeat the reload")
	c.two.awaitLine("zeoraid: ready")
	c.awaitShop("two", false)
	c.reload("two", exitClean, "add storage shop")
	c.awaitShop("one", true)
	wantRootOf(t, c.ports["one zeo"], "shop", "imported")
	c.bystanders[1].wantUndisturbed()
}

func TestStandbyFollowsALeaderThatWasLostInTheNextTerm(t *testing.T) {
	c := newHostedCluster(t, 148)
	c.installShop("")
	writeDataFile(t, c.file("one"), "imported")
	c.onTerm.Store(new(func() {
		c.oldFile.Store(true)
		c.one.end()
	}))
	runCommand(t, "reload", "-admin", c.ports["one admin"]) // it has no result
	c.one.stop()
	c.two.awaitLog("this host is not eligible")
	c.oldFile.Store(false)
	c.two.awaitLine("zeoraid: ready")
	wantRootOf(t, c.ports["two zeo"], "shop", "imported")
}

// addWitness adds and starts host three, which has no backend and never leads.
func (c *hostedCluster) addWitness(ip string) *runningHost {
	var listeners []net.Listener
	for _, what := range []string{"zeo", "admin", "members"} {
		l, err := net.Listen("tcp", ip+":0")
		c.must(err)
		listeners = append(listeners, l)
		c.ports["three "+what] = l.Addr().String()
	}
	for _, l := range listeners {
		c.must(l.Close())
	}
	section := "<host three>\naddress " + c.ports["three members"] + "\nnever-lead true\n</host>\n"
	c.base = strings.Replace(c.base, "</cluster>", section+"</cluster>", 1)
	writeText(c.t, c.conf, c.base)
	c.reload("one", exitClean, "add host three")
	c.two.awaitLog("following the agreed configuration")
	return c.startWitness()
}

func (c *hostedCluster) startWitness() *runningHost {
	witness := c.start("three", nil)
	witness.awaitLog("following the leader")
	return witness
}

func TestRemovalCompletesIfTheLeaderRestartsInsteadOfTheReload(t *testing.T) {
	c := newHostedCluster(t, 155)
	c.addWitness("127.44.0.155")
	c.installShop("start-quorum 2")
	c.reload("one", exitClean, "add storage shop")
	c.awaitShop("two", true)
	c.removeShopByRestartingTheLeader()
}

func TestWitnessWithAThirdFileBlocksNoRemovalByRestarts(t *testing.T) {
	c := newHostedCluster(t, 156)
	witness := c.addWitness("127.44.0.156")
	c.installShop("start-quorum 2")
	c.reload("one", exitClean, "add storage shop")
	c.awaitShop("two", true)
	witness.stop()
	c.addBlog("one")
	c.startWitness()
	c.removeShopByRestartingTheLeader()
}

// removeShopByRestartingTheLeader expects that host two completes the removal. Host one no longer exports the backend
// that host two needs for shop, and cannot lead with its new file.
func (c *hostedCluster) removeShopByRestartingTheLeader() {
	c.t.Helper()
	writeText(c.t, c.conf, c.base)
	c.stopOneBeforeTheTakeover(nil)
	c.two.awaitLog("takeover started")
	c.startOne()
	c.awaitShop("two", false)
	c.awaitShop("one", false)
	c.wantFree("one", "two")
}

func TestFailedTakeoverRemovesNoDatabaseWhileARemainingOneCannotStart(t *testing.T) {
	newHostedCluster(t, 157).revertRemovalDuringAnOutage("127.44.0.157", "start-quorum 2", nil)
}

// An unfinished restore is another such cause.
func TestFailedTakeoverRemovesNoDatabaseIfNoMirrorIsToBlame(t *testing.T) {
	failsReads := func(call string) clustertest.Fault { return clustertest.Fault{Fails: call == "ReadNote"} }
	newHostedCluster(t, 159).revertRemovalDuringAnOutage("127.44.0.159", "", failsReads)
}

// revertRemovalDuringAnOutage removes blog from the file, and takes that back while host two fails to lead for another
// reason: the keys of shop, or the faults of its election.
func (c *hostedCluster) revertRemovalDuringAnOutage(witnessIP, keys string, faults func(call string) clustertest.Fault) {
	t := c.t
	witness := c.addWitness(witnessIP)
	c.installShop(keys)
	c.addBlog("two")
	original := readText(t, c.conf)
	c.reload("one", exitClean, "add storage blog")
	c.awaitShop("two", true)
	witness.stop()
	c.installShop(keys)
	c.startWitness()
	c.stopOneBeforeTheTakeover(faults)
	awaitCondition(t, "the expiry of the heartbeat of host one", func() bool {
		hosts, err := c.election.Hosts(t.Context())
		return err == nil && !slices.ContainsFunc(hosts, func(h cluster.Host) bool { return h.Name == "one" })
	})
	attempts := func() int { return strings.Count(c.two.log.String(), "takeover started") }
	before := attempts()
	awaitCondition(t, "a whole attempt to lead", func() bool { return attempts() > before+1 })

	writeText(t, c.conf, original)
	c.etcdOfTwo.On(nil)
	c.startOne()
	c.awaitShop("two", true)
	if !isServed(t, c.ports["two zeo"], "blog") {
		t.Error("storage blog has been removed")
	}
}

// A term that does not start would end the service of the healthy databases.
func TestClusterChangesNoDatabasesUnlessANewTermCanStart(t *testing.T) {
	c := newHostedCluster(t, 149)
	c.installShop("")
	c.reload("one", exitClean, "add storage shop")
	setRootOf(t, c.ports["one zeo"], "shop", "ordered")
	unmount(t, filepath.Dir(c.file("one")))
	unmount(t, filepath.Dir(c.file("two")))
	c.addBlog("one")
	c.reload("one", exitFindings, "the change needs a new term, which could not start")
	writeText(t, c.conf, c.base)
	c.etcdOfOne.On(func(call string) clustertest.Fault { return clustertest.Fault{Fails: call == "Describe"} }) // etcd is full
	c.reload("one", exitFindings, "no new term could begin now")
	c.etcdOfOne.On(nil)
	c.reload("one", exitClean, "remove storage shop")
	c.wantUndisturbed()
}

func TestPreviewNamesThePackThatANewTermWouldCancel(t *testing.T) {
	c := newHostedCluster(t, 153)
	c.wantUndisturbed()
	txn, err := c.bystanders[0].Begin(t.Context(), storage.Meta{})
	c.must(err)
	c.must(txn.Store(t.Context(), 0, 0, []byte(exampleRecord("m\nC", "", nil))))
	_, err = txn.Vote(t.Context()) // the pack waits for it
	c.must(err)
	var packing sync.WaitGroup
	defer packing.Wait()
	defer txn.Abort(t.Context())
	packing.Go(func() {
		runContext(t.Context(), "pack", "-no-gc", "-days", "0", "-yes", "-admin", c.ports["one admin"])
	})
	c.installShop("")
	awaitCondition(t, "the pack in the preview", func() bool {
		_, out, _ := runCommand(t, "reload", "-dry-run", "-admin", c.ports["one admin"])
		return strings.Contains(out, "add storage shop\ncancel the pack of storage 1\n")
	})
}

func TestOperatingManualMovesAMirrorWithItsBackupIntoACluster(t *testing.T) {
	c, archive := newHostedCluster(t, 152), t.TempDir()
	runExpecting(t, exitClean, "created", "backup", "init", archive)
	backup := "<backup offsite>\nurl " + archive + "\n" + shortClaim + "\n</backup>"
	single := &hoster{t: t, dir: t.TempDir(), base: "<zeo>\naddress 127.0.0.1:0\n</zeo>\n"}
	single.install(single.section("shop", backup))
	old, stop := serveMachine(t, single.dir)
	setRootOf(t, old.zeo, "shop", "moved")
	isArchiving := func(admin string) func() bool {
		return func() bool {
			_, out, _ := runCommand(t, "details", "-mirror", "shop", "-admin", admin)
			return strings.Contains(out, "archiving")
		}
	}
	awaitCondition(t, "the backup of the single server", isArchiving(old.admin))
	stop()

	c.installShop(backup)
	c.must(os.CopyFS(filepath.Dir(c.file("two")), os.DirFS(filepath.Dir(single.file("shop", "a")))))
	c.must(os.Rename(single.dir+"/shop-state", c.stateDir("two")+"-shop"))
	c.reload("one", exitFindings, "host two: the state-dir of storage shop has the membership record of a single server")
	c.must(os.RemoveAll(c.stateDir("two") + "-shop"))

	own := strings.NewReplacer("$(ZEO)", c.ports["one zeo"], "$(ADMIN)", c.ports["one admin"], "$(STATE)", c.stateDir("one"))
	writeText(t, c.dir+"/one.conf", own.Replace(readText(t, c.conf)))
	command := strings.Fields(manual.Find(t, "setups/sites.md", "shop/offsite").Text)[1:]
	command[slices.Index(command, "-config")+1] = c.dir + "/one.conf"
	runExpecting(t, exitClean, "", append(command, "-yes")...)
	c.reload("one", exitClean, "add storage shop")
	wantRootOf(t, c.ports["one zeo"], "shop", "moved")
	awaitCondition(t, "the backup of the cluster", isArchiving(c.ports["one admin"]))
}
