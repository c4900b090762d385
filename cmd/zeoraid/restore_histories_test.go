//go:build long

package main

import (
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/testkit/manual"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
)

// takeImage copies directories, and returns the function that brings them back.
func takeImage(t *testing.T, dirs ...string) (revert func()) {
	image := t.TempDir()
	for _, dir := range dirs {
		testutil.Must(t, os.CopyFS(image+dir, os.DirFS(dir)))
	}
	return func() {
		for _, dir := range dirs {
			testutil.Must(t, os.RemoveAll(dir), os.CopyFS(dir, os.DirFS(image+dir)))
		}
	}
}

// offeredIn returns the arguments of the command in the first line of out that matches a pattern.
func offeredIn(t *testing.T, out, pattern string) []string {
	t.Helper()
	found := regexp.MustCompile(pattern + `.*?run: zeoraid ([^;\n]*)`).FindStringSubmatch(out)
	if found == nil {
		t.Fatalf("no command after %q:\n%s", pattern, out)
	}
	return strings.Fields(found[1])
}

// newRevertedDatabases returns a stopped server that has lost object 2, and has been started since.
func newRevertedDatabases(t *testing.T) *twoDatabases {
	d := newTwoDatabases(t)
	revert := takeImage(t, d.dir)
	d.commitBoth(2)
	revert()
	d.wantArchived(1)
	return d
}

// commitUnaware commits to reverted databases while their archives are unreachable, and then archives that.
func (d *twoDatabases) commitUnaware(oid storage.OID) {
	testutil.Must(d.t, os.Rename(d.archives, d.archives+".away"))
	d.commitBoth(oid)
	testutil.Must(d.t, os.Rename(d.archives+".away", d.archives))
	d.wantArchived(oid)
}

func (d *twoDatabases) wantUndecided(want bool) {
	d.t.Helper()
	for _, mirror := range twoMirrors {
		if out := runExpecting(d.t, exitClean, "restorable", "backup", "status", d.archives+"/"+mirror); strings.Contains(out, "undecided") != want {
			d.t.Fatalf("want undecided = %t:\n%s", want, out)
		}
	}
}

// wantArchived checks that both mirrors serve an object, and stops the server once any new timeline has its base.
func (d *twoDatabases) wantArchived(oid storage.OID, flags ...string) {
	d.t.Helper()
	s, stop := serveMachine(d.t, d.dir, flags...)
	defer stop()
	for _, mirror := range twoMirrors {
		wantCommitted(d.t, s.zeo, mirror, oid)
	}
	awaitCondition(d.t, "the bases", func() bool {
		_, out, _ := runCommand(d.t, "status", "-json", "-admin", s.admin)
		return strings.Count(out, `"archiving"`) == len(twoMirrors)
	})
}

func (d *twoDatabases) wantRecovered() {
	d.t.Helper()
	d.wantArchived(2)
	d.wantUndecided(false)
}

// The usual command must not make last night's state final.
func TestDefaultRestoreTakesTheMissingHistory(t *testing.T) {
	t.Parallel()
	d := newRevertedDatabases(t)
	d.wantUndecided(true)
	d.restoreSite(exitClean, "prepared", "-yes")
	d.wantRecovered()
}

func TestDefaultRestoreLeavesDivergedHistoriesToTheOperator(t *testing.T) {
	t.Parallel()
	d := newRevertedDatabases(t)
	d.commitUnaware(3)
	for _, backend := range []string{"main/a", "main/b"} {
		d.empty(backend)
	}
	out := d.restoreSite(exitUnknown, "has commits that backup offsite lacks", "-yes")
	runExpecting(t, exitClean, "such a history also exists for mirror catalog", offeredIn(t, out, "missing +run")...)
	if out = runExpecting(t, exitClean, "prepared", append(offeredIn(t, out, "together"), "-yes")...); strings.Contains(out, "together") {
		t.Errorf("the restore offers itself:\n%s", out)
	}
	d.wantRecovered()

	// The history that this has discarded is listed in turn.
	out = d.restoreSite(exitClean, "")
	runExpecting(t, exitClean, "restores  saved history", offeredIn(t, out, "other +saved history")...)
	runExpecting(t, exitClean, "prepared", append(offeredIn(t, out, "other +run"), "-yes")...)
	s, stop := serveMachine(t, d.dir)
	defer stop()
	wantCommitted(t, s.zeo, "main", 3)
}

func TestRestoreOfNamedDataAcceptsTheLoss(t *testing.T) {
	t.Parallel()
	d := newRevertedDatabases(t)
	d.restoreSite(exitClean, "accepts the loss", "-from", "main/a", "-from", "catalog/a", "-yes")
	d.wantArchived(1)
	d.wantUndecided(false)
	d.restoreSite(exitClean, "other histories together")
}

func TestWarningOfSeveralMirrorsLeadsToTheirCommonRestore(t *testing.T) {
	t.Parallel()
	d := newRevertedDatabases(t)
	d.commitUnaware(3)
	s, stop := serveMachine(t, d.dir)
	defer stop()
	var out string
	awaitCondition(t, "the warning", func() bool {
		_, out, _ = runCommand(t, "backup", "status", "-admin", s.admin)
		return strings.Contains(out, "get them back")
	})
	out = strings.TrimSpace(runExpecting(t, exitClean, "a backup has commits", offeredIn(t, out, "get them back")...))
	offeredIn(t, out[strings.LastIndex(out, "\n"):], "together")
}

func TestForcedStartOnAnImageIsADecision(t *testing.T) {
	t.Parallel()
	d := newTwoDatabases(t)
	revert := takeImage(t, d.dir)
	d.commitBoth(2)
	revert()
	d.wantArchived(1, "-force", "main/a,catalog/a")
	d.wantUndecided(false)
}

func TestRestoreOffersTheArchiveOfAServerThatWasStartedEmpty(t *testing.T) {
	t.Parallel()
	d := newTwoDatabases(t)
	testutil.Must(t, os.RemoveAll(d.dir))
	d.install()
	testutil.Must(t, os.Rename(d.archives+"/main", d.archives+"/main.away"), os.Rename(d.archives+"/catalog", d.archives+"/catalog.away"))
	s, stop := serveMachine(t, d.dir)
	defer stop()
	for _, mirror := range twoMirrors {
		commitTo(t, s.zeo, mirror, 0)
		testutil.Must(t, os.Rename(d.archives+"/"+mirror+".away", d.archives+"/"+mirror))
	}
	out := d.restoreSite(exitClean, "if the server was started empty by mistake")
	runExpecting(t, exitClean, "restored", append(offeredIn(t, out, "foreign +backup"), "-yes")...)
}

func TestManualOnGoingBackInTime(t *testing.T) {
	t.Parallel()
	s := newDamagedSite(t)
	const status = "zeoraid backup status -config /etc/zeoraid/zeoraid.conf"
	awaitWarning := func() (out string) {
		awaitCondition(t, "the warning", func() bool {
			_, out = s.try(status)
			return strings.Contains(out, "backup-went-back") && strings.Contains(out, "get them back")
		})
		return out
	}
	s.stop()
	revert := takeImage(t, s.dir+"/var")
	awaitHealthy := func() {
		testutil.Eventually(t, time.Minute, 20*time.Millisecond, "a healthy backup", func() bool {
			code, _ := s.try(status)
			return code == exitClean
		})
	}

	s.start()
	commitTo(t, s.server.zeo, "1", 1000)
	s.stop()
	revert()
	s.start()
	if err := tryCommit(t, s.server.zeo, 1001); err == nil {
		t.Error("the reverted server accepts a commit")
	}
	hinted := offeredIn(t, awaitWarning(), "get them back")
	runExpecting(t, exitFindings, "gone back in time", "status", "-config", s.dir+"/etc/zeoraid.conf")
	preview := runExpecting(t, exitClean, "restores  backup offsite", hinted...)
	runExpecting(t, exitClean, "restores  backup offsite", "restore", "-config", s.dir+"/etc/zeoraid.conf")
	runExpecting(t, exitClean, "restored", offeredIn(t, preview, "to restore")...)
	awaitHealthy()
	wantCommitted(t, s.server.zeo, "1", 1000)
	commitTo(t, s.server.zeo, "1", 1001)

	s.stop()
	revert()
	s.start()
	awaitWarning()
	accept := manual.Find(t, "setups/snapshots.md", "The server has gone back in time > backup adopt")
	runExpecting(t, exitClean, "this accepts the loss of commits", append(s.args(accept.Text), "-yes")...)
	awaitHealthy()
	commitTo(t, s.server.zeo, "1", 1002)
}
