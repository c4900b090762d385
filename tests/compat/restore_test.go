//go:build long || interop

package compat

import (
	"encoding/json"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storagetest"
)

// siteMirrors are in the order in which ZODB commits to them.
var siteMirrors = []string{"catalog", "main"}

// TestRestoreState continues from each state that "zeoraid restore -config" of a release leaves on a server with
// two mirrors. The restore returns to a moment within a transaction that wrote to both. It truncates the backend
// of catalog, and replaces that of main with data that it has staged from the archive.
func TestRestoreState(t *testing.T) {
	t.Parallel()
	if dir := recording(); dir != "" {
		makeRestore(t, filepath.Join(dir, "restore"))
	}
	for _, fixture := range released(t, "restore") {
		h := siteHistory{dir: fixture}
		readJSON(t, filepath.Join(fixture, "history.json"), &h)
		for name, test := range map[string]func(*site, siteHistory){
			"consistent point": testConsistentPoint, "pending": testPending, "interrupted": testInterrupted,
			"suspended": testSuspended, "applied": testApplied,
		} {
			t.Run(filepath.Base(filepath.Dir(fixture))+"/"+name, func(t *testing.T) {
				t.Parallel()
				test(&site{newServer(t)}, h)
			})
		}
	}
}

// siteHistory describes the recorded site. Its lists are results of [site.contents].
type siteHistory struct {
	dir string

	At   string // the first part of the transaction that wrote to both mirrors
	Back string // the moment that takes the restore back

	Kept, Discarded []string // before and from that transaction
	Suspending      []string // committed before the server had seen the decision
	Later           []string // committed after the restore
}

// testConsistentPoint restores a lost server. Only the points in the archives show that At must be omitted.
func testConsistentPoint(s *site, h siteHistory) {
	testutil.Must(s.t, os.CopyFS(s.dir+"/archives", os.DirFS(h.dir+"/pending/archives")))
	s.prepare()
	s.restore("-at", h.At)
	s.start()
	s.expect(h.Kept, h.Discarded)
}

func testPending(s *site, h siteHistory) {
	s.load(h, "pending")
	s.start()
	s.expect(h.Kept, h.Discarded)
	s.awaitArchived()

	// The requests that rewind all mirrors need a server with several.
	point := "catalog=" + tidOf(h.Kept, "catalog") + ",main=" + tidOf(h.Kept, "main")
	for _, target := range []string{`"point": "` + point + `"`, `"through": "` + h.At + `"`} {
		got := s.request("POST /mirrors/main/rewind", `{"all_mirrors": true, "dry_run": true, `+target+`}`)
		if !strings.Contains(got, tidOf(h.Kept, "catalog")) || !strings.Contains(got, tidOf(h.Kept, "main")) {
			s.t.Errorf("a rewind with %s does not return to %s:\n%s", target, point, got)
		}
	}
	runIn(s.t, s.dir, 0, "rewind", "-config", ownConf, "-to", point, "-yes")
	s.stop()
	keep(s.t, "audit", auditListing(s.log.String()))
	keep(s.t, "restore-notes", s.notes())
}

// notes lists the fields of the files in which a server that has stopped describes its mirrors to a later restore.
func (s *site) notes() (lines []string) {
	for _, name := range []string{"halt.json", "mirrors.json"} {
		var note any
		readJSON(s.t, s.dir+"/main/state/"+name, &note)
		for _, field := range jsonFields("", note) {
			key, _, _ := strings.Cut(field, " = ")
			lines = append(lines, name+" has "+key)
		}
	}
	return lines
}

// testInterrupted starts a server that has truncated catalog, and has set the file of main aside but not its blobs.
func testInterrupted(s *site, h siteHistory) {
	s.load(h, "interrupted")
	putBack := setAside(s.t, s.dir+"/catalog/state/decision.json")
	if _, log := runIn(s.t, s.dir, 2, "serve", "-config", ownConf); !strings.Contains(log, "-at "+h.At) {
		s.t.Errorf("the refusal lacks the command in the barrier:\n%s", log)
	}
	putBack()
	s.start()
	s.expect(h.Kept, h.Discarded)
	if _, err := os.Stat(s.dir + "/main/a/Data.fs.tr0.blobs"); err != nil {
		s.t.Errorf("the installation has not resumed from its journal, which names the saved file: %v", err)
	}
}

// testSuspended also covers the other traces of a recovery that wait for an operator. Backend b of main was
// overwritten after it had been reverted, and backend b of catalog is held because it was restored to a file.
func testSuspended(s *site, h siteHistory) {
	s.load(h, "suspended")
	s.start()
	s.expect(slices.Concat(h.Kept, h.Discarded, h.Suspending), nil)
	s.awaitTraces()
}

// testApplied takes the restore back without an archive: from the saved tail of catalog, and the saved file of main.
func testApplied(s *site, h siteHistory) {
	s.load(h, "applied")
	s.start()
	s.expect(slices.Concat(h.Kept, h.Later), h.Discarded)
	if out := s.restore("-at", h.Back, "-json"); strings.Contains(out, `"earlier":`) {
		s.t.Errorf("the decision does not count as applied:\n%s", out)
	}
	s.expect(slices.Concat(h.Kept, h.Discarded), h.Later)
}

// makeRestore saves the states of the site. Only the first keeps its archives.
func makeRestore(t *testing.T, to string) {
	t.Helper()
	testutil.Must(t, os.RemoveAll(to))
	h, s := siteHistory{dir: to}, &site{newServer(t)}
	testutil.Must(t, os.Mkdir(s.dir+"/archives", 0o700))
	s.prepare()
	for _, name := range siteMirrors {
		mustRun(t, "backup", "init", s.dir+"/archives/"+name)
	}
	s.start()
	s.commit(0, "kept")
	s.awaitArchived() // the base, whose transactions have no points
	s.commit(1, "kept too")
	h.Kept = s.contents()
	s.awaitArchived()
	s.stop()
	snapshot := filepath.Join(t.TempDir(), "b")
	testutil.Must(t, os.CopyFS(snapshot, os.DirFS(s.dir+"/main/b")))
	s.start()
	h.At = s.commit(2, "discarded").String()
	h.Discarded = gone(s.contents(), h.Kept)
	s.awaitArchived()
	s.stop()
	s.restore("-at", h.At, "-from", "main/local")
	s.save(h, "pending")

	fork := func() *site {
		s := &site{newServer(t)}
		s.load(h, "pending")
		testutil.Must(t, os.RemoveAll(s.dir+"/archives"))
		s.prepare()
		return s
	}
	s = fork()
	putBack := breakStagedBlobs(t, s.dir+"/main/a/blobs")
	runIn(t, s.dir, 2, "serve", "-config", ownConf)
	putBack()
	s.save(h, "interrupted")

	s = fork()
	putBack = setAside(t, s.dir+"/catalog/state/decision.json")
	s.start()
	s.commit(3, "suspending")
	h.Suspending = gone(s.contents(), slices.Concat(h.Kept, h.Discarded))
	s.stop()
	putBack()
	testutil.Must(t, os.RemoveAll(s.dir+"/main/b"))
	testutil.Must(t, os.Rename(snapshot, s.dir+"/main/b"))
	testutil.Must(t, os.RemoveAll(s.dir+"/catalog/b"))
	s.prepare()
	archive, err := filepath.Abs(to + "/pending/archives/catalog")
	testutil.Must(t, err)
	runIn(t, s.dir, 0, "restore", "-at", tidOf(h.Kept, "catalog"), "-blob-dir", "catalog/b/blobs", archive, "catalog/b/Data.fs")
	s.start()
	s.awaitTraces()
	s.stop()
	s.save(h, "suspended")

	s = fork()
	s.start()
	restored := s.contents()
	s.commit(3, "later")
	h.Later, h.Back = gone(s.contents(), restored), tidOf(h.Discarded, "main")
	s.awaitStatus(`^optimal: `)
	s.stop()
	s.save(h, "applied")

	text, err := json.MarshalIndent(h, "", "  ")
	testutil.Must(t, err)
	writeListing(t, filepath.Join(to, "history.json"), []string{string(text)})
}

// setAside moves a file or directory away until putBack is called.
func setAside(t *testing.T, path string) (putBack func()) {
	t.Helper()
	testutil.Must(t, os.Rename(path, path+".aside"))
	return func() {
		testutil.Must(t, os.RemoveAll(path))
		testutil.Must(t, os.Rename(path+".aside", path))
	}
}

// breakStagedBlobs makes an installation fail after it has set the backend's file aside, as a missing disk does.
func breakStagedBlobs(t *testing.T, blobDir string) (putBack func()) {
	t.Helper()
	staged := filepath.Join(blobDir, ".raidstorage-staged")
	putBack = setAside(t, staged)
	testutil.Must(t, os.Symlink("missing", staged))
	return putBack
}

// auditListing lists the attributes of the audit trail, with the values that filters select.
func auditListing(log string) (lines []string) {
	for _, entry := range regexp.MustCompile(`(?m)\bmsg=audit .*\baction=(\w+).*$`).FindAllStringSubmatch(log, -1) {
		unquoted := regexp.MustCompile(`"(\\.|[^"\\])*"`).ReplaceAllString(entry[0], "")
		lines = append(lines, prefixed(entry[1]+": ", regexp.MustCompile(`\boutcome=\w+|\w+=`).FindAllString(unquoted, -1))...)
	}
	return lines
}

// tidOf returns the last transaction of a mirror in a result of [site.contents].
func tidOf(contents []string, mirror string) string {
	lines := only("^"+mirror+": ", slices.Clone(contents))
	return strings.Split(lines[len(lines)-1], ": ")[1]
}

// site is a server with siteMirrors, each of which has the backends a and b.
type site struct{ *testServer }

// prepare writes the configuration, with the backup local if there are archives, and creates missing directories.
func (s *site) prepare() {
	var conf []string
	for _, mirror := range siteMirrors {
		dir := ownDir + "/" + mirror
		conf = append(conf, "<raidstorage "+mirror+">", "state-dir "+dir+"/state", "free-space-warning off", "write-quorum 1")
		for _, name := range []string{"a", "b"} {
			testutil.Must(s.t, os.MkdirAll(filepath.Join(s.dir, mirror, name), 0o700))
			conf = append(conf, "<filestorage "+name+">", "path "+dir+"/"+name+"/Data.fs", "blob-dir "+dir+"/"+name+"/blobs", "</filestorage>")
		}
		if _, err := os.Stat(s.dir + "/archives"); err == nil { // they never expire, however old the fixture is
			conf = append(conf, "<backup local>", "url "+ownDir+"/archives/"+mirror, "interval 10ms", "expire no", "</backup>")
		}
		conf = append(conf, "</raidstorage>")
	}
	s.configure(conf)
}

func (s *site) load(h siteHistory, state string) {
	testutil.Must(s.t, os.CopyFS(s.dir, os.DirFS(filepath.Join(h.dir, state))))
	s.prepare()
}

func (s *site) save(h siteHistory, state string) {
	testutil.Must(s.t, os.Remove(s.dir+"/zeo.conf"))
	testutil.Must(s.t, os.CopyFS(filepath.Join(h.dir, state), os.DirFS(s.dir)))
}

func (s *site) restore(flags ...string) (stdout string) {
	s.t.Helper()
	stdout, _ = runIn(s.t, s.dir, 0, append([]string{"restore", "-config", ownConf, "-yes"}, flags...)...)
	return stdout
}

// commit stores a blob in both mirrors, in one transaction as ZODB commits it, and returns the tid of the first part.
func (s *site) commit(oid raidstorage.OID, text string) (first raidstorage.TID) {
	t, ctx := s.t, s.t.Context()
	var parts []raidstorage.Txn
	for _, mirror := range siteMirrors {
		client := connectStorage(t, s.dir+"/zeo", mirror, "")
		defer client.Close()
		txn, err := client.Begin(ctx, raidstorage.Meta{User: []byte("jim"), Description: []byte(text)})
		testutil.Must(t, err)
		if oid == 0 {
			testutil.Must(t, txn.Store(ctx, oid, 0, []byte(storagetest.Pickled(text, 1, 2, 3))))
		} else {
			testutil.Must(t, txn.(raidstorage.BlobTxn).StoreBlob(ctx, oid, 0, []byte("\x80\x03cZODB.blob\nBlob\n.\x80\x03N."), strings.NewReader(text)))
		}
		_, err = txn.Vote(ctx)
		testutil.Must(t, err)
		parts = append(parts, txn)
	}
	var tids []raidstorage.TID
	for _, txn := range parts {
		tid, err := txn.Finish(ctx)
		testutil.Must(t, err)
		tids = append(tids, tid)
	}
	return tids[0]
}

// contents returns the [contents] of both mirrors, each line after the name of its mirror.
func (s *site) contents() (lines []string) {
	for _, mirror := range siteMirrors {
		client := connectStorage(s.t, s.dir+"/zeo", mirror, "")
		lines = append(lines, prefixed(mirror+": ", contents(s.t, client))...)
		testutil.Must(s.t, client.Close())
	}
	return lines
}

func (s *site) expect(present, absent []string) {
	s.t.Helper()
	checkHistory(s.t, s.contents(), present, absent)
}

// checkHistory is like [same] for a log to which a restore has added transactions of its own.
func checkHistory(t *testing.T, got, present, absent []string) {
	t.Helper()
	missing, left := gone(present, got), gone(absent, gone(absent, got))
	if len(missing)+len(left) > 0 || len(present) == 0 {
		t.Errorf("missing: %q; not discarded: %q", missing, left)
	}
}

// awaitArchived waits until each archive ends where its mirror does.
func (s *site) awaitArchived() {
	s.t.Helper()
	all := s.contents()
	eventually(s.t, "the backups", func() bool {
		var status struct {
			Mirrors []struct {
				Name    string
				Backups []map[string]any
			}
		}
		testutil.Must(s.t, json.Unmarshal([]byte(s.request("GET /status", "")), &status))
		for _, m := range status.Mirrors {
			if len(m.Backups) == 0 || m.Backups[0]["restorable_through"] != tidOf(all, m.Name) {
				return false
			}
		}
		return true
	})
}

func (s *site) awaitStatus(pattern string) {
	s.t.Helper()
	var line string
	defer func() { s.t.Logf("status: %s", line) }()
	eventually(s.t, "the status "+pattern, func() bool {
		_, line = program(s.t, build(s.t))("status", "-admin", s.dir+"/admin")
		return regexp.MustCompile(pattern).MatchString(line)
	})
}

// awaitTraces waits for the warnings and the held backend that testSuspended describes.
func (s *site) awaitTraces() {
	s.t.Helper()
	for _, kind := range []string{"recovery-leftover", "backend-overwritten"} {
		eventually(s.t, "the warning "+kind, func() bool { return strings.Contains(s.request("GET /metrics", ""), `kind="`+kind+`"`) })
	}
	s.awaitStatus(`b failed .* -force catalog/b.* 'catalog_in_sync'=1;.* 'main_in_sync'=2;`)
}
