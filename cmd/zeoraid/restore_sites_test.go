//go:build long

package main

import (
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/internal/inspect/sites"
	"github.com/zeoraid/raidstorage/internal/server/restoring/decision"
	"github.com/zeoraid/raidstorage/internal/testkit/manual"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
)

// sharedServer has the mirrors 1 and 2 for one site, and 3 and 4 for another. Each has archived its objects 0 and 1.
type sharedServer struct {
	*twoDatabases
	server  *server
	stop    func()
	clients map[string]pairClient
	frozen  string
}

const (
	fourMirrors = "1 2 3 4"
	rightSites  = "main 1,files 2;main 3,files 4"
)

func newSharedServer(t *testing.T, declared string) *sharedServer {
	s := &sharedServer{twoDatabases: &twoDatabases{t: t, dir: t.TempDir(), archives: t.TempDir()}}
	for name := range strings.FieldsSeq(fourMirrors) {
		expectOutput(t, exitClean, "created", "backup", "init", s.archives+"/"+name)
	}
	s.configure("zeo.conf", fourMirrors, declared)
	s.start()
	for oid := range storage.OID(2) {
		for _, c := range s.clients {
			c.set(t, oid, "first")
		}
		s.awaitBackups()
	}
	return s
}

// configure writes a configuration, and returns its path. declared has the form of rightSites.
func (s *sharedServer) configure(file, mirrors, declared string) string {
	text := ""
	for i, site := range strings.FieldsFunc(declared, func(r rune) bool { return r == ';' }) {
		text += fmt.Sprintf("<site s%d>\ndatabase %s\n</site>\n", i, strings.ReplaceAll(site, ",", "\ndatabase "))
	}
	text += "<zeo>\naddress 127.0.0.1:0\n</zeo>\n"
	for name := range strings.FieldsSeq(mirrors) {
		text += fmt.Sprintf("<raidstorage %s>\nstate-dir %s/%[1]s-state\n%[3]s\n<filestorage a>\npath %s\n</filestorage>\n</raidstorage>\n",
			name, s.dir, restoringSection(s.archives+"/"+name, shortClaim), s.file(name))
		testutil.Must(s.t, os.MkdirAll(s.dir+"/"+name, 0o700))
	}
	testutil.Must(s.t, os.WriteFile(s.dir+"/"+file, []byte(text), 0o600))
	return s.dir + "/" + file
}

func (s *sharedServer) start() {
	s.server, s.stop = serveMachine(s.t, s.dir)
	s.clients = make(map[string]pairClient)
	for name := range strings.FieldsSeq(fourMirrors) {
		c := openMirrorClient(s.t, s.server.zeo, name)
		s.t.Cleanup(func() { c.Close() })
		s.clients[name] = pairClient{c}
	}
}

func (s *sharedServer) both(a, b string) pairClient {
	return pairClient{s.clients[a][0], s.clients[b][0]}
}

func (s *sharedServer) awaitBackups() {
	for name, c := range s.clients {
		if name == s.frozen {
			continue
		}
		last, err := c[0].LastTID(s.t.Context())
		testutil.Must(s.t, err)
		a, err := archive.Open(s.t.Context(), archive.Dir(s.archives+"/"+name), archive.Options{})
		testutil.Must(s.t, err)
		awaitCondition(s.t, "the backup", func() bool {
			p, err := a.Resolve(s.t.Context(), archive.Target{})
			return err == nil && p.TID >= last
		})
	}
}

// freeze keeps the later commits of a mirror out of its archive.
func (s *sharedServer) freeze(mirror string) {
	s.awaitBackups()
	s.frozen = mirror
	dir := s.archives + "/" + mirror
	testutil.Must(s.t, os.Rename(dir, dir+".away"), os.WriteFile(dir, nil, 0o600))
}

// shutDown stops the server, and makes all archives reachable.
func (s *sharedServer) shutDown() {
	s.awaitBackups()
	for _, c := range s.clients {
		c[0].Close()
	}
	s.stop()
	if dir := s.archives + "/" + s.frozen; s.frozen != "" {
		testutil.Must(s.t, os.Remove(dir), os.Rename(dir+".away", dir))
	}
}

// lose destroys the file of a mirror, and the note of where it has ended.
func (s *sharedServer) lose(mirror string) {
	testutil.Must(s.t, os.Truncate(s.file(mirror), 0), decision.Dir(s.dir+"/"+mirror+"-state").SetHalt(nil))
}

func wantNone(t *testing.T, out, pattern string) {
	t.Helper()
	if found := regexp.MustCompile(pattern).FindString(out); found != "" {
		t.Errorf("unexpected %q in:\n%s", found, out)
	}
}

// The oids of a small site also occur in the references of another. That must not refuse its restore, or lead to
// a hint that discards the commits of the other.
func TestRestoreAsksWhichStorageAReferenceMeans(t *testing.T) {
	t.Parallel()
	s := newSharedServer(t, "")
	at := s.clients["2"].set(t, 0, "good")[0].String()
	s.clients["2"].set(t, 5, "image")
	refer(t, s.clients["1"][0], 0, "4", 5) // the name of another site's storage
	s.shutDown()
	s.lose("3")
	lost, back := []string{"-mirror", "3"}, []string{"-mirror", "2", "-at", at}
	const cuts = "back too|also omits"
	for name, c := range map[string]struct {
		declared  string
		flags     []string
		status    int
		want, not string
	}{
		"undeclared neighbor":          {"", lost, exitClean, sites.DeclareHint, cuts},
		"all mirrors":                  {"", nil, exitClean, sites.DeclareHint, cuts},
		"declared neighbor":            {"main 1,4 2;main 3", lost, exitClean, "", "refers to|also omits"},
		"all are declared":             {"main 1,4 2;main 3;main 4", lost, exitClean, "", "warning"},
		"line names the neighbor":      {"main 1,4 3", lost, exitClean, "zeo.conf:3: ", cuts},
		"the same for all mirrors":     {"main 1,4 3", nil, exitClean, "zeo.conf:3: ", cuts},
		"certain":                      {"main 1,4 2;main 3;main 4", back, exitUnknown, "back too", "storage [34]"},
		"a lost candidate may have it": {"", back, exitClean, "possibly to object 0000000000000005 of storage 2", cuts},
		"forgotten line":               {"main 1;main 3,files 4", back, exitUnknown, "zeo.conf:1: ", cuts},
		"mistyped name":                {"main 1,44 2;main 3,files 4", back, exitUnknown, "no other storage has it", cuts},
		"swapped between sites":        {"main 1,4 4;main 3,files 2", back, exitUnknown, "zeo.conf:3: ", cuts},
	} {
		t.Run(name, func(t *testing.T) {
			args := append([]string{"restore", "-config", s.configure("zeo.conf", fourMirrors, c.declared)}, c.flags...)
			wantNone(t, runExpecting(t, c.status, c.want, args...), c.not)
		})
	}
}

func TestRestoreIgnoresALostSiteOnARunningServer(t *testing.T) {
	t.Parallel()
	s := newSharedServer(t, rightSites)
	at := s.both("1", "2").set(t, 0, "good")[1].String()
	s.both("1", "2").set(t, 0, "bad")
	s.freeze("4")
	s.lose("3")
	wantNone(t, s.restoreSite(exitClean, "restored;", "-at", at, "-mirror", "1", "-mirror", "2", "-yes"), "warning|cannot be read")
	wantRoots(t, s.server.zeo, "good", "good")
}

func TestCommitInProgressOfAnotherSiteRefusesNoRestore(t *testing.T) {
	t.Parallel()
	s := newSharedServer(t, "")
	s.freeze("3")
	s.clients["3"].set(t, 0, "lost")
	s.clients["2"].set(t, 5, "image")
	refer(t, s.clients["1"][0], 5, "files", 5)
	refer(t, s.clients["1"][0], 6, "files", 6) // the part that creates it has not finished
	s.lose("3")
	s.restoreSite(exitClean, sites.DeclareHint, "-mirror", "3", "-from", s.archives+"/3.away")
}

func TestRestoreIgnoresThePacksOfAnotherSite(t *testing.T) {
	t.Parallel()
	d, at := siteWithRemovedItem(t, pairArchives(t))
	addKey(t, d.dir+"/zeo.conf", "</zeo>", "<site a>\ndatabase main 1\n</site>\n<site b>\ndatabase main 2\n</site>")
	wantNone(t, d.restoreSite(exitClean, "", "-at", at, "-mirror", "2"), "a pack may have removed")
}

func TestRestoreIfMissingFindsAPointBesideASurvivingSite(t *testing.T) {
	t.Parallel()
	s := newSharedServer(t, rightSites)
	s.freeze("2")
	s.both("1", "2").set(t, 0, "half")
	s.shutDown()
	for _, name := range []string{"1", "2"} {
		testutil.Must(t, os.RemoveAll(s.dir+"/"+name), os.RemoveAll(s.dir+"/"+name+"-state"), os.Mkdir(s.dir+"/"+name, 0o700))
	}
	s.start()
	wantRoots(t, s.server.zeo, "first", "first")
	wantNone(t, s.server.log.String(), "may be inconsistent")
}

func TestRestoreIfMissingOnlyWarnsOfAnUncertainReference(t *testing.T) {
	t.Parallel()
	s := newSharedServer(t, "")
	s.freeze("3")
	s.clients["3"].set(t, 0, "lost")
	kept := refer(t, s.clients["1"][0], 0, "files", 1)
	s.shutDown()
	s.dir = t.TempDir()
	s.configure("zeo.conf", fourMirrors, "")
	s.start()
	if log := s.server.log.String(); !hasSerial(t, s.clients["1"], 0, kept) || !strings.Contains(log, "may refer to an object") {
		t.Errorf("want the commit, and a warning:\n%s", log)
	}
}

func TestHistoriesOfTwoSitesAreNotOfferedTogether(t *testing.T) {
	t.Parallel()
	d := newRevertedDatabases(t)
	d.commitUnaware(3)
	addKey(t, d.dir+"/zeo.conf", "</zeo>", "<site a>\ndatabase main main\n</site>\n<site b>\ndatabase main catalog\n</site>")
	_, out, _ := runCommand(t, "restore", "-config", d.dir+"/zeo.conf")
	wantNone(t, out+runExpecting(t, exitClean, "", offeredIn(t, out, "missing +run")...), "histories together")
}

func TestRewindOfOneSiteLeavesTheOther(t *testing.T) {
	t.Parallel()
	s := newSharedServer(t, rightSites)
	s.both("1", "2").set(t, 0, "good")
	half := s.both("1", "2").set(t, 0, "bad")[0].String()
	order := s.clients["3"].set(t, 0, "order")[0]
	followRewind(t, s.server.admin, "-to", half)
	out := runExpecting(t, exitClean, "to rewind the whole site", "rewind", "-admin", s.server.admin, "-mirror", "1", "-to", half)
	wantNone(t, out, "mirror [34]")
	runExpecting(t, exitClean, "mirror 2: dry run", offeredIn(t, out, "to preview the whole site")...)
	for _, offer := range regexp.MustCompile(`zeoraid (rewind .* -yes)\n`).FindAllStringSubmatch(out, -1) {
		runExpecting(t, exitClean, "mirror 2: rewound", strings.Fields(offer[1])...)
	}
	wantRoots(t, s.server.zeo, "good", "good")
	if r, err := s.clients["3"][0].LoadBefore(t.Context(), 0, storage.MaxTID); err != nil || r.Serial != order {
		t.Errorf("the other site has %q (%v)", r.Data, err)
	}
	runExpecting(t, exitUnknown, "no transaction of mirror 2", "rewind", "-admin", s.server.admin, "-to", "1="+half)
}

func TestManualRewindsOneSite(t *testing.T) {
	t.Parallel()
	s := newSharedServer(t, "")
	s.both("1", "2").set(t, 0, "good")
	good := s.clients["3"].set(t, 0, "before")[0]
	s.both("1", "2").set(t, 0, "bad")
	order := s.clients["3"].set(t, 0, "order")[0]
	step := manual.Find(t, "setups/sites.md", "Rewind one site > zeoraid rewind")
	local := strings.NewReplacer("zeoraid ", "", "-config /etc/zeoraid/zeoraid.conf", "-admin "+s.server.admin,
		"intranet", "s0", `"2026-03-31 10:41"`, good.String())
	preview := strings.Fields(local.Replace(step.Text))
	runExpecting(t, exitUnknown, "no <site> section", preview...)

	s.configure("zeo.conf", fourMirrors, rightSites)
	runExpecting(t, exitClean, "", "reload", "-admin", s.server.admin)
	out := runExpecting(t, exitClean, "", preview...)
	step.Check(out)
	wantRoots(t, s.server.zeo, "bad", "bad")
	_, commit, _ := strings.Cut(out, "after this preview: zeoraid ")
	runExpecting(t, exitClean, "to revert this rewind", strings.Fields(commit)...)
	wantRoots(t, s.server.zeo, "good", "good")
	if last, err := s.clients["3"][0].LastTID(t.Context()); err != nil || last != order {
		t.Errorf("the other site ends at %v (%v), want %v", last, err, order)
	}
}

// After a pack, a saved history cannot be rebuilt. The offered search in the backups must leave the other site alone.
func TestOfferForAnUnusableSavedHistoryNamesOnlyItsSite(t *testing.T) {
	t.Parallel()
	s := newSharedServer(t, rightSites)
	at := s.clients["1"].set(t, 0, "good")[0].String()
	s.clients["1"].set(t, 0, "discarded")
	s.shutDown()
	s.restoreSite(exitClean, "prepared", "-mirror", "1", "-at", at, "-yes")
	s.start()
	for _, text := range []string{"later", "latest"} { // the second pack replaces Data.fs.old
		s.clients["1"].set(t, 0, text)
		runExpecting(t, exitClean, "packed", "pack", "-mirror", "1", "-no-gc", "-ignore-backup", "-admin", s.server.admin)
	}
	s.shutDown()
	out := s.restoreSite(exitUnknown, "in the backups", "-mirror", "1", "-from", s.file("1")+".tr0")
	if offer := strings.Join(argsAdvisedFor(t, out, "in the backups"), " "); !strings.HasSuffix(offer, " -mirror 1 -mirror 2") {
		t.Errorf("the offer is not limited to the site: %s", offer)
	}
}

func TestRewindAndPackTakeASite(t *testing.T) {
	t.Parallel()
	s := newSharedServer(t, rightSites)
	expect := func(status int, text, command string) string {
		t.Helper()
		return runExpecting(t, status, text, strings.Fields(command+" -admin "+s.server.admin)...)
	}
	s.both("1", "2").set(t, 0, "good")
	half := s.both("1", "2").set(t, 0, "bad")[0].String()
	order := s.clients["3"].set(t, 0, "order")[0]
	rewind := "rewind -to " + half
	expect(exitUnknown, "different sites", rewind+" -yes -mirror 1 -mirror 3")
	expect(exitUnknown, "different sites", rewind+" -yes -mirror 1 -mirror 2 -mirror 3 -mirror 4")
	expect(exitUnknown, "different sites", rewind+" -yes -site s0 -site s1")
	expect(exitClean, "mirror 4:", "rewind -to "+order.String())
	expect(exitUnknown, "available sites: s0, s1", rewind+" -yes -site s")
	wantNone(t, expect(exitClean, "mirror 1 returns to", rewind+" -site S0"), "mirror [34]")
	wantRoots(t, s.server.zeo, "bad", "bad")
	for _, site := range []string{" -site s0", " -mirror 2 -mirror 1"} {
		out := expect(exitClean, "mirror 2: rewound", rewind+" -yes"+site)
		wantRoots(t, s.server.zeo, "good", "good")
		runExpecting(t, exitClean, "", strings.Fields(regexp.MustCompile(`zeoraid (rewind .* -yes)\n`).FindStringSubmatch(out)[1])...)
		wantRoots(t, s.server.zeo, "bad", "bad")
	}
	if r, err := s.clients["3"][0].LoadBefore(t.Context(), 0, storage.MaxTID); err != nil || r.Serial != order {
		t.Errorf("the other site has %q (%v)", r.Data, err)
	}

	// Without the history of one mirror, the other does not go back either.
	expect(exitClean, "", "pack -ignore-backup -mirror 2")
	expect(exitUnknown, "mirror 2", rewind+" -yes -site s0")
	wantRoots(t, s.server.zeo, "bad", "bad")
	wantNone(t, expect(exitClean, "mirror 4:\npack: packed", "pack -ignore-backup -site s1"), "mirror [12]")

	s.configure("zeo.conf", fourMirrors, "main 1,files 2,more 3;main 4")
	expect(exitClean, "", "reload")
	expect(exitUnknown, "name all mirrors of the site: 1, 2, 3", rewind+" -yes -mirror 1 -mirror 2")
	before := s.clients["4"].set(t, 0, "good")[0].String()
	s.clients["4"].set(t, 0, "bad")
	expect(exitClean, "-mirror 4 -to "+before+" -yes", "rewind -site s1 -to "+before)
}
