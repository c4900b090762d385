//go:build long

package main

import (
	"context"
	"fmt"
	"os"
	"strings"
	"sync"
	"testing"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
	"github.com/zeoraid/raidstorage/internal/server/process/daemon"
	"github.com/zeoraid/raidstorage/internal/server/restoring/restore"
	"github.com/zeoraid/raidstorage/internal/server/restoring/transfer"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
	"github.com/zeoraid/raidstorage/zeoclient"
)

// servedPair is a running server whose mirrors 1 and 2 have archived the root "first".
type servedPair struct {
	*twoDatabases
	*server
	stop    func()
	clients pairClient
}

// newServedPair adds sections to the configuration. $DIR in them stands for the server's directory.
func newServedPair(t *testing.T, sections string) *servedPair {
	archives := pairArchives(t)
	d := &twoDatabases{t: t, dir: pairMachine(t, archives), archives: archives}
	addKey(t, d.dir+"/zeo.conf", "</zeo>", strings.ReplaceAll(sections, "$DIR", d.dir))
	p := &servedPair{twoDatabases: d}
	p.server, p.stop = serveMachine(t, d.dir)
	log := p.log
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(log)
		}
	})
	p.clients = dialPair(t, p.zeo)
	p.clients.set(t, 1, "data")
	awaitPair(t, archives, p.clients.set(t, 0, "first"))
	return p
}

// freezeArchive makes the archive of a mirror unreachable until thaw is called.
func (p *servedPair) freezeArchive(mirror string) (thaw func()) {
	t, dir := p.twoDatabases.t, p.archives+"/"+mirror
	testutil.Must(t, os.Rename(dir, dir+".away"), os.WriteFile(dir, nil, 0o600))
	return func() { testutil.Must(t, os.Remove(dir), os.Rename(dir+".away", dir)) }
}

// lose destroys the files of a mirror, and has the server notice that.
func (p *servedPair) lose(mirror string) {
	t := p.twoDatabases.t
	awaitCondition(t, "the failure of mirror "+mirror, func() bool {
		for _, backend := range []string{"a", "b"} { // each time, because a late write or a resync may fill one again
			testutil.Must(t, os.Truncate(p.file(mirror+backend), 0))
		}
		_, out, _ := runCommand(t, "status", "-admin", p.admin)
		_, details, _ := runCommand(t, "details", "-mirror", mirror, "-admin", p.admin)
		noticedInTurn := strings.Contains(details, "no better copy") // it then fails only at its next commit
		return strings.Contains(out, mirror+" is failed") || noticedInTurn
	})
}

// keepCommitting commits to one database until stop is called, which returns the last acknowledged transaction.
func keepCommitting(t *testing.T, p pairClient) (stop func() storage.TID) {
	ctx, cancel := context.WithCancel(t.Context())
	last := p.set(t, 9, "order")[0]
	var group sync.WaitGroup
	group.Go(func() {
		for ctx.Err() == nil {
			tids, err := p.commit(ctx, 9, "order")
			if err != nil {
				return // the mirror is being restored
			}
			last = tids[0]
		}
	})
	stop = func() storage.TID { cancel(); group.Wait(); return last }
	t.Cleanup(func() { stop() })
	return stop
}

// restart stops the server, which must not have exited, and starts it again.
func (p *servedPair) restart() {
	p.stop()
	p.server, p.stop = serveMachine(p.twoDatabases.t, p.dir)
	p.clients = dialPair(p.twoDatabases.t, p.zeo)
}

const thirdMirror = "<raidstorage 3>\n<filestorage a>\npath $DIR/3.fs\n</filestorage>\n</raidstorage>"

func (p *servedPair) dialThird() pairClient {
	t := p.twoDatabases.t
	c, err := zeoclient.Open(t.Context(), zeoclient.Options{Addresses: []string{p.zeo}, Storage: "3"})
	testutil.Must(t, err)
	t.Cleanup(func() { c.Close() })
	return pairClient{c}
}

func hasSerial(t *testing.T, p pairClient, oid storage.OID, tid storage.TID) bool {
	r, err := p[0].LoadBefore(t.Context(), oid, tid+1)
	return err == nil && r.Serial == tid
}

// Without rule O14: The files of one site are destroyed. Its restore cuts a healthy site on the same server to the
// last consistent point in the archives, and discards the orders that it has taken since.
func TestRestoreSparesAServedDatabase(t *testing.T) {
	t.Parallel()
	for _, lagging := range []bool{false, true} {
		t.Run(fmt.Sprint("the lost one has a lagging archive: ", lagging), func(t *testing.T) {
			t.Parallel()
			p := newServedPair(t, "")
			// A part of a shared transaction may be archived before its point is known. This commit has one.
			awaitPair(t, p.archives, [2]storage.TID{p.clients[:1].set(t, 1, "alone")[0]})
			p.freezeArchive("2")
			if lagging {
				thaw := p.freezeArchive("1")
				lost := p.clients[:1].set(t, 0, "lost")[0]
				p.lose("1")
				thaw()
				p.restoreSite(exitClean, "clients have committed up to at least "+lost.String())
			} else {
				p.lose("1")
			}
			stop := keepCommitting(t, p.clients[1:])
			if out := p.restoreSite(exitClean, "mirror 2 stays as it is", "-yes"); strings.Contains(out, "several databases") {
				t.Errorf("needless warning:\n%s", out)
			}
			last := stop()
			p.restart()
			if wantRoots(t, p.zeo, "first", "first"); !hasSerial(t, p.clients[1:], 9, last) {
				t.Error("an acknowledged order is gone")
			}
		})
	}
}

// Mirror 2 must give up its part of a transaction that 1 has lost. Mirror 3 shares nothing with either, but has no
// backup that could show that.
func TestCutOfARelatedDatabaseSparesAThird(t *testing.T) {
	t.Parallel()
	p := newServedPair(t, thirdMirror)
	third := p.dialThird()
	third.set(t, 0, "first")
	awaitPair(t, p.archives, [2]storage.TID{p.clients[:1].set(t, 1, "alone")[0]}) // with a point of all three
	thaw := p.freezeArchive("1")
	p.clients.set(t, 0, "half")
	order := third.set(t, 9, "order")[0]
	p.lose("1")
	thaw()
	p.restoreSite(exitClean, "mirror 3 stays as it is", "-yes")
	p.restart()
	if wantRoots(t, p.zeo, "first", "first"); !hasSerial(t, p.dialThird(), 9, order) {
		t.Error("an acknowledged order is gone")
	}
}

// The restore of a stopped server includes mirror 3, which has the latest commit and loses nothing.
func TestWayBackChangesOnlyTheDatabaseThatWasCut(t *testing.T) {
	t.Parallel()
	p := newServedPair(t, thirdMirror)
	third := p.dialThird()
	third.set(t, 0, "first")
	awaitPair(t, p.archives, [2]storage.TID{p.clients[:1].set(t, 1, "alone")[0]})
	thaw := p.freezeArchive("1")
	p.clients.set(t, 0, "half")
	third.set(t, 0, "latest")
	p.stop()
	thaw()
	testutil.Must(t, os.Truncate(p.file("1a"), 0), os.Truncate(p.file("1b"), 0))
	back := wayBack(t, p.restoreSite(exitClean, "also omits", "-yes"))
	p.server, p.stop = serveMachine(t, p.dir)
	order := p.dialThird().set(t, 9, "order")[0]
	p.stop()
	p.restoreSite(exitClean, "prepared", append(back, "-yes")...)
	p.server, p.stop = serveMachine(t, p.dir)
	if !hasSerial(t, p.dialThird(), 9, order) {
		t.Error("an acknowledged order is gone")
	}
	wantRoots(t, p.zeo, "first", "half")
}

func TestRestoreRecognizesItsOwnServer(t *testing.T) {
	t.Parallel()
	p := newServedPair(t, "")
	at := p.clients[1:].set(t, 0, "alone")[0]
	awaitPair(t, p.archives, [2]storage.TID{1: at})
	p.lose("2")
	testutil.Must(t, os.Rename(p.dir+"/2-state", p.dir+"/gone"))
	p.restoreSite(exitClean, "restored;", "-yes")

	// The mirror has a new id, and adopts the archive after the next restore has decided to ask its owner.
	a, err := archive.Open(t.Context(), archive.Dir(p.archives+"/2"), archive.Options{})
	testutil.Must(t, err)
	awaitAdoption := func(string) {
		awaitCondition(t, "the adoption", func() bool {
			owner, err := a.Ownership(t.Context())
			return err == nil && len(owner.Former) > 0
		})
	}
	cfg, err := config.Load(p.dir+"/zeo.conf", config.Options{})
	testutil.Must(t, err)
	plan := &restore.Plan{Request: restore.Request{Config: cfg, From: []string{"2/a"}, Only: []string{"2"}}}
	defer plan.Close()
	testutil.Must(t, plan.Make(t.Context()))
	d, err := plan.Run(t.Context(), transfer.Job{}, awaitAdoption)
	testutil.Must(t, err)
	_, err = plan.Await(t.Context(), d)
	testutil.Must(t, err)
	p.restart()
	wantRoots(t, p.zeo, "first", "alone")
}

// Both databases come from their archives, of which one lags.
func TestRestoreCutsALostDatabaseOnlyAtASharedTransaction(t *testing.T) {
	t.Parallel()
	p := newServedPair(t, "")
	thaw := p.freezeArchive("2")
	p.clients[1:].set(t, 0, "lost")
	p.clients[:1].set(t, 0, "alone")
	awaitPair(t, p.archives, [2]storage.TID{p.clients.set(t, 0, "half")[0]})
	p.stop()
	thaw()
	d := &twoDatabases{t: t, dir: pairMachine(t, p.archives)}
	d.restoreSite(exitClean, "also omits 1 transaction,", "-yes")
	s, _ := serveMachine(t, d.dir)
	wantRoots(t, s.zeo, "alone", "first")
}

// Clients commit to a database that the restore must cut. If the server took that for a newer history, it would
// suspend the restore, and exit because the lost database does not open.
func TestRestoreCutsABusyDatabaseOrKeepsAll(t *testing.T) {
	t.Parallel()
	for want, flags := range map[string][]string{"first": {"-yes"}, "half": {"-keep-all", "-yes"}} {
		t.Run(want, func(t *testing.T) {
			t.Parallel()
			p := newServedPair(t, "")
			thaw := p.freezeArchive("1")
			p.clients.set(t, 0, "half")
			p.lose("1")
			thaw()
			stop := keepCommitting(t, p.clients[1:])
			p.restoreSite(exitClean, "zeo.conf -keep-all\n")
			out := p.restoreSite(exitClean, "restored;", flags...)
			stop()
			p.restart()
			wantRoots(t, p.zeo, "first", want)
			if want == "first" {
				p.restoreSite(exitClean, "may be split", wayBack(t, out)...)
				p.restoreSite(exitClean, "the way back keeps everything", append(wayBack(t, out), "-mirror", "1")...)
			}
		})
	}
}

// Without rule O15: The server closes a healthy database for its restore, and exits because another does not open.
func TestRestoreRefusesIfAnotherStorageWouldNotReopen(t *testing.T) {
	t.Parallel()
	p := newServedPair(t, "<filestorage plain>\npath $DIR/plain.fs\n</filestorage>\n<mappingstorage cache>\n</mappingstorage>")
	at := p.clients[1:].set(t, 0, "good")[0].String()
	p.clients[1:].set(t, 0, "bad")
	for _, text := range []string{"mirror 1 stays as it is", "storage plain is not a mirror, and stays as it is"} {
		p.restoreSite(exitClean, text, "-mirror", "2", "-at", at)
		runExpecting(t, exitClean, text, "rewind", "-admin", p.admin, "-mirror", "2", "-to", at)
	}
	p.restoreSite(exitClean, "storage cache is not a mirror", "-at", at)
	runExpecting(t, exitClean, "storage plain is not a mirror", "rewind", "-admin", p.admin, "-to", at)

	p.lose("1")
	p.restoreSite(exitUnknown, "-mirror 2 -mirror 1\n", "-mirror", "2", "-at", at, "-yes")
	if r, err := p.clients[1].LoadBefore(t.Context(), 0, storage.MaxTID); err != nil || string(r.Data) != storagetest.Pickled("bad") {
		t.Errorf("the refused restore has left %q (%v)", r.Data, err)
	}
	p.clients[1:].set(t, 0, "still served")
}

// The first restore names too few mirrors, and the server has begun it.
func TestUnfinishedRestoreTakesInALostDatabase(t *testing.T) {
	t.Parallel()
	d := newTwoDatabases(t)
	addKey(t, d.dir+"/zeo.conf", "<raidstorage main>", "open-timeout 1s")
	d.empty("main/a")
	d.empty("main/b")
	d.restoreSite(exitClean, "prepared", "-mirror", "catalog", "-yes")
	runExpecting(t, exitFindings, "The restore is unfinished", "serve", "-config", d.dir+"/zeo.conf", "-admin", "none")
	d.restoreSite(exitClean, "mirror main: copying", "-yes")
	d.wantServed()
}

// The leader loses its lock after mirror 1 has failed. Mirror 2 has no backup that could show its commits to be unrelated.
func TestClusterRestoreSparesADatabaseAfterItsLeaderHasSteppedDown(t *testing.T) {
	t.Parallel()
	s, archives := newSite(t, 172), pairArchives(t)
	second := "<raidstorage 2>\nstate-dir $(STATE)2\n"
	for _, host := range []string{"one", "two"} {
		second += fmt.Sprintf("<filestorage of-%s>\nhost %[1]s\npath %s/%[1]s/2.fs\n</filestorage>\n", host, s.dir)
	}
	addKey(t, s.conf, "</raidstorage>", second+"</raidstorage>")
	addKey(t, s.conf, "<raidstorage 1>", "<backup main>\nurl "+archives+"/1\n"+shortClaim+"\n</backup>")
	text, err := os.ReadFile(s.conf)
	own := strings.NewReplacer("$(ZEO)", s.ports["one zeo"], "$(ADMIN)", s.ports["one admin"], "$(STATE)", s.stateDir("one")).Replace(string(text))
	testutil.Must(t, err, os.WriteFile(s.dir+"/one.conf", []byte(own), 0o600))
	restore := []string{"restore", "-config", s.dir + "/one.conf", "-host", "one", "-yes"}
	awaitTermOf := func(host string) {
		awaitCondition(t, "a term of host "+host, func() bool {
			last, err := s.election.Last(t.Context())
			return err == nil && last.Name == host
		})
	}
	election := s.election.Another()
	s.start("one", func(o *daemon.Options) {
		o.Election = func(*config.Cluster) (cluster.Election, error) { return election, nil }
	})
	awaitTermOf("one")
	s.start("two", nil)
	s.awaitStatus("one", "2 of 2 backends in sync")
	s.awaitServing("one")
	p := dialPair(t, s.ports["one zeo"])
	p.set(t, 1, "data")
	first := p.set(t, 0, "first")
	awaitPair(t, archives, [2]storage.TID{first[0]})
	p[1:].set(t, 0, "order")
	testutil.Must(t, os.Truncate(s.dir+"/one/Data.fs", 0), os.Truncate(s.dir+"/two/Data.fs", 0))
	s.awaitStatus("one", "mirror 1 is failed")
	election.On(failEveryCall) // a renewal would reacquire a lock that was merely freed
	awaitTermOf("two")
	election.On(nil)
	s.awaitStatus("one", "could not lead")
	goBack := append(restore, "-mirror", "2", "-at", first[1].String())
	runExpecting(t, exitUnknown, "mirror 1 is not restored and cannot start", goBack...)

	// As a site of its own, mirror 1 is offered only a restore that does not take it back too.
	addKey(t, s.dir+"/one.conf", "</zeo>", "<site a>\ndatabase main 1\n</site>\n<site b>\ndatabase main 2\n</site>")
	wantNone(t, runExpecting(t, exitUnknown, "restore each mirror in turn", goBack...), "-mirror 1")
	runExpecting(t, exitUnknown, "-mirror 1\n", append(restore, "-mirror", "2", "-from", "2/of-one")...)
	writeText(t, s.dir+"/one.conf", own)
	runExpecting(t, exitClean, "restored;", restore...)
	s.awaitServing("one")
	wantRoots(t, s.ports["one zeo"], "first", "order")
}

// The mirror keeps its last backend in sync, and is only degraded until a client tries to commit.
func TestRestoreSparesAServedDatabaseAfterBackendsWereLostInTurn(t *testing.T) {
	t.Parallel()
	p := newServedPair(t, "")
	awaitPair(t, p.archives, [2]storage.TID{p.clients[:1].set(t, 1, "alone")[0]})
	p.freezeArchive("2")
	runExpecting(t, exitClean, "", "disable", "a", "-mirror", "1", "-admin", p.admin)
	p.clients[1:].set(t, 9, "order")
	testutil.Must(t, os.Remove(p.file("1a")), os.Rename(p.file("1b"), p.dir+"/gone"))
	awaitCondition(t, "the loss of the last backend", func() bool {
		_, out, _ := runCommand(t, "details", "-mirror", "1", "-admin", p.admin)
		return strings.Contains(out, "no better copy")
	})
	p.restoreSite(exitClean, "mirror 2 stays as it is")
}

// beginOrder votes a transaction. It can finish only if its connection lasts, and its storage stays open.
func beginOrder(t *testing.T, s storage.Storage) (finish func()) {
	txn, err := s.Begin(t.Context(), storage.Meta{})
	testutil.Must(t, err)
	testutil.Must(t, txn.Store(t.Context(), 9, 0, []byte(storagetest.Pickled("order"))))
	_, err = txn.Vote(t.Context())
	testutil.Must(t, err)
	return func() {
		_, err := txn.Finish(t.Context())
		testutil.Must(t, err)
	}
}

// Mirror 1 also loses its state directory, which is the server's. The plain file would not open again.
func TestRestoreInterruptsNoOtherStorage(t *testing.T) {
	t.Parallel()
	p := newServedPair(t, "<filestorage 3>\npath $DIR/plain.fs\n</filestorage>")
	awaitPair(t, p.archives, [2]storage.TID{p.clients[:1].set(t, 0, "alone")[0]})
	finish, finishPlain := beginOrder(t, p.clients[1]), beginOrder(t, p.dialThird()[0])
	p.lose("1")
	testutil.Must(t, os.Rename(p.dir+"/1-state", p.dir+"/gone"), os.Rename(p.dir+"/plain.fs", p.dir+"/moved.fs"))
	p.restoreSite(exitClean, "restored;", "-yes")
	testutil.Must(t, os.Rename(p.dir+"/moved.fs", p.dir+"/plain.fs"))
	finish()
	finishPlain()
	wantRoots(t, p.zeo, "alone", "first")

	// Backups continue, and a pack finds the reopened sibling.
	clients := dialPair(t, p.zeo)
	last := clients.set(t, 0, "later")
	awaitPair(t, p.archives, last)
	testutil.Must(t, clients[1].Pack(t.Context(), storage.PackOptions{Through: last[1], GC: true}))
}

func TestFailedRestoreLeavesTheOtherDatabaseServed(t *testing.T) {
	t.Parallel()
	p := newServedPair(t, "")
	at := p.clients[:1].set(t, 0, "good")[0].String()
	p.clients[:1].set(t, 0, "bad")
	lock := p.file("1a") + ".lock"
	testutil.Must(t, os.Remove(lock), os.Mkdir(lock, 0o700))
	p.restoreSite(exitUnknown, "the restore is begun", "-mirror", "1", "-at", at, "-yes")
	p.clients[1:].set(t, 0, "still served")
	testutil.Must(t, os.Remove(lock))
	p.restoreSite(exitClean, "restored;", "-yes")
	wantRoots(t, p.zeo, "good", "still served")
}
