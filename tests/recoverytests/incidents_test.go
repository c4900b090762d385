//go:build interop && linux

package recoverytests

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
)

// history is a series of incidents on a server or cluster with two applications. Its oracle uses only the
// acknowledged commits, the reads of clients, and the output of the commands and the status:
//
//   - An archived commit that is not served raises a warning, unless the operator has given it up. Any commit
//     that is not served is listed with a command that brings it back, unless its last copy was destroyed.
//   - An application that an incident has not hit loses nothing, and no acknowledged transaction is split.
//   - The server keeps running, and all clients commit again. On a standalone server, no commit of such an
//     application fails during a restore.
//   - After a restore, every object, blob and reference between databases is readable, and the mirrors become optimal.
type history struct {
	*host      // where the operator works
	random     *rand.Rand
	apps       []*site
	destroyed  map[string]keys // by database, the commits of which no copy need exist
	isDeclared bool            // each application has a <site> section
}

// Any nine consecutive seeds begin with every kind of incident. Every third such group has a cluster. Odd
// seeds declare the sites.
func TestRestoresAfterIncidentsHarmNothingElse(t *testing.T) {
	eachSeed(t, 8, func(t *testing.T, seed uint64) {
		s := newSite(t, []layout{standalone, standalone, withWitness}[seed/9%3], "shop")
		h := &history{s.hosts[0], rand.New(rand.NewPCG(seed, 1)), []*site{s, s.application("shop")}, map[string]keys{}, false}
		if seed%2 == 1 {
			h.declareSites()
		}
		incidents := []func(){
			h.revert,
			func() { h.loseData(whileRunning, lagging) },
			h.revert,
			func() { h.loseData(afterStop, onlyBlobsInBackup) },
			func() { h.loseData(afterCrash, lagging) },
			func() { h.loseData(whileRunning, complete) },
			func() { h.loseData(whileRunning, logsWithoutBlobs) },
			func() { h.loseData(afterStop, lagging) },
			h.goBack,
		}
		for _, incident := range []func(){incidents[seed%uint64(len(incidents))], pick(h.random, incidents...)} {
			incident()
			h.awaitHealthy()
			h.checkListed()
		}
		if h.toss() {
			h.bringBackAll()
		}
	})
}

// declareSites restarts the hosts with a <site> section for each application, unless they have those.
func (h *history) declareSites() {
	if h.isDeclared {
		return
	}
	const sections = "<site intranet>\ndatabase main main\ndatabase catalog catalog\n</site>\n<site shop>\ndatabase shop shop\n</site>\n"
	archiveAll(h.apps)
	stop(h.hosts...)
	for _, v := range h.hosts {
		path := filepath.Join(v.dir, "zeoraid.conf")
		text, err := os.ReadFile(path)
		testutil.Must(h.t, err)
		testutil.Must(h.t, os.WriteFile(path, append(text, sections...), 0o600))
	}
	h.isDeclared = true
	h.startAll()
	h.awaitHealthy()
	for _, app := range h.apps {
		app.awaitCommits()
	}
}

func (h *history) toss() bool { return pick(h.random, false, true) }

// victims chooses the databases that an incident hits, and returns the applications that use any, and the others.
func (h *history) victims() (dbs []string, hit, spared []*site) {
	dbs = strings.Fields(pick(h.random, "main", "catalog", "shop", "main catalog", "catalog shop", "main catalog shop"))
	for _, app := range h.apps {
		if slices.ContainsFunc(app.databases, func(db string) bool { return slices.Contains(dbs, db) }) {
			hit = append(hit, app)
		} else {
			spared = append(spared, app)
		}
	}
	return dbs, hit, spared
}

func only(dbs []string) string { return " -mirror " + strings.Join(dbs, " -mirror ") }

// archiveAll pauses applications, and returns their states once those are archived.
func archiveAll(apps []*site) map[*site]keys {
	states := map[*site]keys{}
	for _, app := range apps {
		app.awaitBackup()
		states[app] = maps.Clone(app.current)
	}
	return states
}

// apply runs a restore. A server that was running must survive it, and a stopped one is started.
func (h *history) apply(line string) (output string) {
	h.t.Helper()
	running := filter(h.hosts, (*host).running)
	p := h.spawn(root, line+" -yes")
	if p.wait(); len(filter(running, (*host).running)) < len(running) {
		h.t.Fatalf("a server has exited during %s:\n%s", line, p.Output())
	}
	output = p.follow()
	h.step("%s", output)
	h.startAll()
	h.awaitHealthy()
	for _, repair := range repairs(output) {
		h.run(repair)
	}
	return output
}

// watchCommits returns a function that checks that no commit of the applications has failed meanwhile.
func (h *history) watchCommits(apps ...*site) (expectNoFailure func()) {
	for _, app := range apps {
		app.awaitCommits()
		app.failure.Store(nil)
	}
	return func() {
		for _, app := range apps {
			app.awaitCommits()
			if err := app.failure.Load(); err != nil && !h.isCluster() { // a cluster's hosts disconnect all clients
				h.t.Fatalf("the restore has failed a commit to %v: %v", app.databases, *err)
			}
		}
	}
}

// goBack returns one application to an earlier time, while both commit. The operator names only its last database,
// which any other refers to.
func (h *history) goBack() {
	h.declareSites() // only a certain reference leads to a hint that includes its mirror
	i := h.random.IntN(len(h.apps))
	app, other := h.apps[i], h.apps[1-i]
	h.step("incident: a mistake in %v", app.databases)
	at, state := app.mark()
	resume := app.pause()
	h.await("the references", func() error {
		_, err := app.clients[0].ask("link")
		return err
	})
	resume()
	expectNoFailure, since := h.watchCommits(other), time.Now()
	output := h.apply(restore + only(app.databases[len(app.databases)-1:]) + " -at " + at)
	expectNoFailure()
	for _, db := range other.databases {
		h.find("mirror "+db+" stays as it is", output)
	}
	app.expect(state, since)
	other.expectUnchanged()
}

// moment is the state of the server when it loses data.
type moment string

const (
	whileRunning moment = "while the server runs"
	afterStop    moment = "after a stop"
	afterCrash   moment = "after a crash"
)

// remains is what a loss leaves of a database.
type remains string

const (
	complete          remains = "a complete backup"
	lagging           remains = "a backup that may lag"
	onlyBlobsInBackup remains = "a backend without blobs, and a complete backup"
	logsWithoutBlobs  remains = "all backends without blobs, and a complete backup"
)

// loseData destroys the backends of some databases, and restores them. The other application keeps committing.
func (h *history) loseData(when moment, left remains) {
	dbs, hit, spared := h.victims()
	h.step("incident: %v lost %s, leaving %s", dbs, when, left)
	archived := archiveAll(h.apps)
	behind := pick(h.random, dbs...)
	if left == lagging {
		h.denyArchive(behind, true)
		for _, app := range hit {
			app.awaitCommits()
			app.pause() // no restore can return a blob that is acknowledged while its disk is being erased
		}
	}
	expectNoFailure := h.watchCommits(spared...)
	switch when {
	case afterStop:
		stop(h.hosts...)
	case afterCrash:
		kill(h.hosts...)
	}
	for _, db := range dbs {
		h.destroy(db, left)
	}
	h.denyArchive(behind, false)

	line := restore
	// A running server must refuse to restore only one of two broken applications, and say how to include the other.
	// A mirror whose log survives, or is refilled, is not broken in that sense. A declared site can be restored alone.
	if h.toss() && (when == whileRunning && left == lagging && !h.isDeclared || len(hit) == 1) {
		line += only(hit[0].databases)
	}
	output := h.apply(line)
	if when == whileRunning {
		expectNoFailure()
	}
	for _, app := range hit {
		lost := app.expectAtLeast(archived[app])
		for _, db := range filter(app.databases, func(db string) bool { return slices.Contains(dbs, db) }) {
			maps.Copy(h.destroyed[db], lost)
		}
	}
	for _, app := range spared {
		// Only the server knows that a commit which was not archived is unrelated, and a host only until it stops.
		isUnknown := when == afterCrash || when == afterStop && h.isCluster()
		if isUnknown && !h.isDeclared && strings.Contains(output, " -keep-all") {
			app.expectAtLeast(archived[app])
		} else {
			app.expectUnchanged()
		}
	}
}

// destroy erases the backends of a database, and with them the histories that earlier restores have saved there.
func (h *history) destroy(db string, left remains) {
	h.forgetSaved(db)
	dirs := []string{"one/data/one", "one/data/spare"}
	if h.isCluster() {
		dirs[1] = "two/data/two"
	}
	if left == lagging { // a running server would rescue a file that is only deleted, or refill it from the other
		for _, dir := range dirs {
			testutil.Must(h.t, os.Truncate(filepath.Join(h.site.dir, dir, db, "Data.fs"), 0))
		}
	}
	for i, dir := range dirs {
		dir = filepath.Join(h.site.dir, dir, db)
		if left == logsWithoutBlobs || left == onlyBlobsInBackup && i == 0 {
			dir = filepath.Join(dir, "blobs")
		}
		testutil.Shell(h.t, fmt.Sprintf("rm -rf '%s'/* || rm -rf '%[1]s'/*", dir)) // a running server may be refilling it
	}
}

// forgetSaved excuses the commits that only the saved histories of a database need have.
func (h *history) forgetSaved(db string) {
	if h.destroyed[db] == nil {
		h.destroyed[db] = keys{}
	}
	for _, app := range filter(h.apps, func(app *site) bool { return slices.Contains(app.databases, db) }) {
		resume := app.pause()
		for _, c := range filter(app.commits, func(c commit) bool { return !app.current[c.key] }) {
			h.destroyed[db][c.key] = true
		}
		resume()
	}
}

// expectAtLeast checks that the site serves a state, and returns the later commits that it has lost. It must commit again.
func (s *site) expectAtLeast(state keys) (lost keys) {
	s.t.Helper()
	s.awaitCommits()
	defer s.pause()()
	served := s.read()
	if missing, returned := state.without(served), served.without(s.current); len(missing)+len(returned) > 0 {
		s.t.Fatalf("the restored state: missing %v, unexpected %v", missing, returned)
	}
	s.checkBackups()
	lost, s.current = s.current, served
	maps.DeleteFunc(lost, func(key string, _ bool) bool { return served[key] })
	return lost
}

// revert returns the disks of some databases to an image, and gets the later commits back as the preview says.
func (h *history) revert() {
	dbs, hit, spared := h.victims()
	if h.isCluster() { // etcd has the state of all databases
		dbs, hit, spared = h.mirrors, h.apps, nil
	}
	h.step("incident: %v reverted", dbs)
	archiveAll(h.apps)
	stop(h.hosts...)
	for _, v := range h.hosts {
		v.run("cp -a data image")
	}
	h.startAll()
	for _, app := range spared {
		app.awaitCommits()
	}
	archived := archiveAll(hit)
	kill(h.hosts...)
	for _, v := range h.hosts {
		for _, db := range dbs {
			v.run(fmt.Sprintf("sh -ec 'cd image; for d in */%s; do rm -r ../data/$d; mv $d ../data/$d; done'", db))
		}
		v.run("rm -r image")
	}
	h.outdated = dbs
	h.startAll()
	h.awaitWarnings(dbs)
	if h.toss() {
		stop(h.hosts...)
		h.startAll()
		h.awaitWarnings(dbs)
	}
	groups := [][]string{dbs}
	if h.isDeclared && len(hit) > 1 { // each site has its own command, and the shop is last
		groups = [][]string{dbs[:len(dbs)-1], {"shop"}}
	}
	for _, group := range groups {
		pattern := `missing .* to preview it, run: (.*)`
		if len(group) > 1 {
			pattern = `missing histories together.* run: (.*)`
		}
		line := h.find(pattern, h.listing())
		h.outdated = h.outdated[len(group):]
		h.apply(line)
	}
	for _, app := range hit {
		app.expect(archived[app], time.Now())
	}
	for _, app := range spared {
		app.expectUnchanged()
	}
	h.awaitWarnings(nil)
}

// awaitWarnings waits until the status says of exactly these databases that they have gone back in time.
func (h *history) awaitWarnings(dbs []string) {
	h.t.Helper()
	h.await(fmt.Sprint("the warnings of ", dbs), func() error {
		body, err := h.awaitHealthy().status()
		if err != nil {
			return err
		}
		var status struct{ Mirrors []json.RawMessage }
		testutil.Must(h.t, json.Unmarshal(body, &status))
		for _, raw := range status.Mirrors {
			var m struct{ Name string }
			testutil.Must(h.t, json.Unmarshal(raw, &m))
			if strings.Contains(string(raw), "backup-went-back") != slices.Contains(dbs, m.Name) {
				return fmt.Errorf("the status is %s", raw)
			}
		}
		if len(status.Mirrors) != len(h.mirrors) {
			return fmt.Errorf("the status is %s", body)
		}
		return nil
	})
}

// listing returns the output of a plain preview, which lists the histories even if it refuses to choose one.
func (h *history) listing() string {
	p := h.spawn(root, restore)
	p.wait()
	return p.Output()
}

// offer is a history that the preview lists.
type offer struct {
	end     storage.TID
	command string
}

// offers returns the listed histories of a database that reach a commit, the shortest first.
func (h *history) offers(listing, db string, c commit) (all []offer) {
	section := h.find(`mirror `+db+`:\n((?:  .*\n)*)`, listing)
	for _, match := range regexp.MustCompile(`ends at (\w{16}) .*to preview it, run: (.*)`).FindAllStringSubmatch(section, -1) {
		end, err := strconv.ParseUint(match[1], 16, 64)
		if testutil.Must(h.t, err); storage.TID(end) >= c.first {
			all = append(all, offer{storage.TID(end), match[2]})
		}
	}
	slices.SortStableFunc(all, func(a, b offer) int { return cmp.Compare(a.end, b.end) })
	return all
}

// owed returns the acknowledged commits that a database lacks, although a copy must exist. The clients must be paused.
func (h *history) owed(app *site, db string) []commit {
	return filter(app.commits, func(c commit) bool { return !app.current[c.key] && !h.destroyed[db][c.key] })
}

// checkListed checks that the preview has a command for every commit that is owed.
func (h *history) checkListed() {
	listing := h.listing()
	for _, app := range h.apps {
		resume := app.pause()
		for _, db := range app.databases {
			for _, c := range h.owed(app, db) {
				if len(h.offers(listing, db, c)) == 0 {
					h.t.Fatalf("no listed history of %s reaches commit %s at %v:\n%s", db, c.key, c.first, listing)
				}
			}
		}
		resume()
	}
}

// bringBackAll runs listed commands until every commit that is owed has been read. It ends the history, because
// each command restores one database, and so splits transactions.
func (h *history) bringBackAll() {
	for _, app := range h.apps {
		app.pause()
	}
	for _, app := range h.apps {
		for _, db := range app.databases {
			for owed := h.owed(app, db); len(owed) > 0; {
				want, listing := latest(owed), h.listing()
				isServed := func() bool {
					var r reply
					h.await("a read of "+db, func() (err error) {
						r, err = app.clients[0].ask("fetch")
						return err
					})
					owed = filter(owed, func(c commit) bool { return !r.Keys[db][c.key] })
					return r.Keys[db][want.key]
				}
				returns := func(o offer) bool { h.apply(o.command); return isServed() }
				// A hint may have restored this database together with the previous one.
				if !isServed() && !slices.ContainsFunc(h.offers(listing, db, want), returns) {
					h.t.Fatalf("no listed command brings back commit %s of %s, at %v:\n%s", want.key, db, want.first, listing)
				}
			}
		}
	}
}
