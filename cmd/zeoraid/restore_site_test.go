//go:build long || interop

package main

import (
	"bytes"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/disk/savedlog"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
)

func (d *twoDatabases) restoreSite(status int, text string, flags ...string) string {
	d.t.Helper()
	return runExpecting(d.t, status, text, append([]string{"restore", "-config", d.dir + "/zeo.conf"}, flags...)...)
}

// commitBoth starts the server, creates an object in both mirrors, and returns a tid that includes both commits.
func (d *twoDatabases) commitBoth(oid raidstorage.OID) (last storage.TID) {
	s, stop := serveMachine(d.t, d.dir)
	defer stop()
	for _, mirror := range twoMirrors {
		for _, backend := range []string{"a", "b"} {
			runExpecting(d.t, exitClean, "", "recover", backend, "-wait", "-mirror", mirror, "-admin", s.admin)
		}
		commitTo(d.t, s.zeo, mirror, oid)
		c := openMirrorClient(d.t, s.zeo, mirror)
		tid, err := c.LastTID(d.t.Context())
		testutil.Must(d.t, err, c.Close())
		last = max(last, tid)
	}
	return last
}

func wayBack(t *testing.T, out string) []string {
	t.Helper()
	found := regexp.MustCompile(`to take it back, run: .*?(-at .*)`).FindStringSubmatch(out)
	if found == nil {
		t.Fatalf("no way back:\n%s", out)
	}
	return strings.Fields(found[1])
}

// damageMain changes the last record of the mirror main in a file.
func damageMain(t *testing.T, path string) {
	data, err := os.ReadFile(path)
	testutil.Must(t, err)
	copy(data[bytes.LastIndex(data, []byte("Vmain")):], "VXX")
	testutil.Must(t, os.WriteFile(path, data, 0o600))
}

func TestRestoreAvoidsDamagedSources(t *testing.T) {
	t.Parallel()
	for intact, damaged := range map[string][]string{"backend b": {"main/a"}, "backup offsite": {"main/a", "main/b"}} {
		d := newTwoDatabases(t)
		at := d.commitBoth(2).String()
		d.commitBoth(3)
		for _, backend := range damaged {
			data, err := os.ReadFile(d.file(backend))
			testutil.Must(t, err, os.WriteFile(d.file(backend), bytes.Replace(data, []byte("Vmain"), []byte("VXXin"), 3), 0o600))
		}
		d.restoreSite(exitClean, "trying "+intact, "-at", at, "-yes")
		d.wantServed()
	}
}

func TestWayBackUsesAnotherSavedHistory(t *testing.T) {
	t.Parallel()
	t.Run("damaged before it was saved", func(t *testing.T) { takeBackWithDamage(t, true) })
	t.Run("damaged later", func(t *testing.T) { takeBackWithDamage(t, false) })
}

func takeBackWithDamage(t *testing.T, early bool) {
	d := newTwoDatabases(t)
	at := d.commitBoth(2).String()
	d.commitBoth(3)
	back := wayBack(t, d.restoreSite(exitClean, "prepared", "-at", at, "-yes"))
	if early {
		damageMain(t, d.file("main/a"))
	}
	d.commitBoth(4)
	if !early {
		damageMain(t, d.file("main/a")+".tr0")
	}
	d.restoreSite(exitClean, "has another history", append(back, "-yes")...)
	s, stop := serveMachine(t, d.dir)
	defer stop()
	wantCommitted(t, s.zeo, "main", 3)
}

// One database is lost, and its archive lags. The intact one is cut to match, and the operator regrets that.
func TestWayBackKeepsWhatAConsistentPointOmitted(t *testing.T) {
	t.Parallel()
	d := newTwoDatabases(t)
	archive := d.archives + "/main"
	testutil.Must(t, os.CopyFS(archive+".old", os.DirFS(archive)))
	s, stop := serveMachine(t, d.dir)
	shared := pairClient{openMirrorClient(t, s.zeo, "catalog"), openMirrorClient(t, s.zeo, "main")}
	shared.set(t, 2, "shared")
	testutil.Must(t, shared[0].Close(), shared[1].Close())
	stop()
	d.commitBoth(3)
	testutil.Must(t, os.RemoveAll(archive), os.Rename(archive+".old", archive))
	d.empty("main/a")
	d.empty("main/b")
	d.restoreSite(exitClean, "which no source reaches")
	back := wayBack(t, d.restoreSite(exitClean, "also omits", "-yes"))
	d.commitBoth(4)
	d.restoreSite(exitClean, "prepared", append(back, "-yes")...)
	s, stop = serveMachine(t, d.dir)
	defer stop()
	wantCommitted(t, s.zeo, "catalog", 3)
}

func TestWayBackWhenOneDatabaseIsDatedInTheFuture(t *testing.T) {
	t.Parallel()
	d := newTwoDatabases(t)
	at := d.commitBoth(2).String()
	store, err := raidstorage.OpenFileRegister(d.dir + "/main-state")
	testutil.Must(t, err)
	_, err = store.Reserve(t.Context(), raidstorage.Marks{TID: storage.TIDFromTime(time.Now().AddDate(1, 0, 0))}, raidstorage.Marks{})
	testutil.Must(t, err, store.Close())
	d.commitBoth(3)
	back := wayBack(t, d.restoreSite(exitClean, "like those of mirror main", "-at", at, "-yes"))
	d.commitBoth(4)
	d.restoreSite(exitClean, "prepared", append(back, "-yes")...)
	s, stop := serveMachine(t, d.dir)
	defer stop()
	wantCommitted(t, s.zeo, "catalog", 3)
}

func TestRestoreOfOneDatabaseIncludesAnotherThatCannotStart(t *testing.T) {
	t.Parallel()
	d := newTwoDatabases(t)
	d.empty("catalog/a")
	d.empty("catalog/b")
	d.restoreSite(exitClean, "mirror catalog: copying", "-from", "main/b", "-yes")
	d.wantServed()
}

func TestSavedHistoryIsNotChosenForATimeAfterItWasSetAside(t *testing.T) {
	t.Parallel()
	d := &twoDatabases{t: t, dir: t.TempDir()}
	file := d.dir + "/Data.fs"
	testutil.Must(t, siteWithDeletedFolder(t, file+".tr0", file+".tr0.blobs").Close())
	info, err := os.Stat(file + ".tr0")
	testutil.Must(t, err)
	testutil.Must(t, savedlog.WriteNote(file+".tr0", savedlog.Note{Size: info.Size()}),
		os.Chtimes(file+".tr0.note", time.Time{}, time.Now().Add(-48*time.Hour)),
		os.WriteFile(d.dir+"/zeo.conf", []byte("<zeo>\naddress 127.0.0.1:0\n</zeo>\n<raidstorage 1>\n<filestorage a>\npath "+file+"\n</filestorage>\n</raidstorage>\n"), 0o600))
	d.restoreSite(exitClean, "restores  saved history", "-at", "3 days ago")
	d.restoreSite(exitUnknown, "name a source with -from", "-at", "1 day ago")
}
