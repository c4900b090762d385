package main

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
)

// offeredArgs returns the arguments of the command with which out offers the latest complete state.
func offeredArgs(t *testing.T, out string) []string {
	t.Helper()
	return argsAdvisedFor(t, out, "without the later commits")
}

// argsAdvisedFor returns the arguments of the command that follows purpose in out.
func argsAdvisedFor(t *testing.T, out, purpose string) (args []string) {
	t.Helper()
	_, command, found := strings.Cut(out, purpose+", run: zeoraid ")
	if !found {
		t.Fatalf("no command follows %q:\n%s", purpose, out)
	}
	command, _, _ = strings.Cut(command, "\n")
	for i, part := range strings.Split(command, "'") {
		if isQuoted := i%2 == 1; isQuoted {
			args = append(args, part)
		} else {
			args = append(args, strings.Fields(part)...)
		}
	}
	return args
}

func filesOf(t *testing.T, pattern string) []string {
	t.Helper()
	files, err := filepath.Glob(pattern)
	testutil.Must(t, err)
	return files
}

// tornArchive creates an archive whose log ends at minute 58, but whose blobs were copied at minute 52.
func tornArchive(t *testing.T) (source storage.Storage, dir string) {
	t.Helper()
	source, dir = siteWithDeletedFolder(t, "a.fs", "a"), emptyArchive(t, "archive", nil)
	upload := func(minute int, record string) {
		commitRecords(t, source, minute, "", "", map[storage.OID]string{storage.OID(minute): record})
		runExpecting(t, exitClean, "", "copy", "a.fs", dir, "-blob-dir", "a")
	}
	upload(51, linkedRecord("Page"))
	copied := filesOf(t, dir+"/blobs/*/*")
	upload(53, linkedRecord("Page"))
	upload(55, blobClassRecord)
	upload(56, linkedRecord("Page"))
	upload(57, blobClassRecord)
	upload(58, linkedRecord("Page"))
	for _, blob := range filesOf(t, dir+"/blobs/*/*") {
		if !slices.Contains(copied, blob) {
			testutil.Must(t, os.Remove(blob))
		}
	}
	return source, dir
}

func TestCommandsNameTheLatestCompleteStateOfATornCopy(t *testing.T) {
	t.Chdir(t.TempDir())
	source, dir := tornArchive(t)
	wantOffers := func(minute int, text string) {
		t.Helper()
		for command, status := range map[string]int{
			"restore archive restored.fs -blob-dir restored-blobs":                                 exitUnknown,
			"restore -blob-dir restored-blobs archive restored.fs -at " + minuteTID(58).String():   exitUnknown,
			"copy -at=" + minuteTID(58).String() + " archive restored.fs -blob-dir restored-blobs": exitUnknown,
			"backup verify archive": exitFindings,
			"backup status archive": exitFindings,
		} {
			out := runExpecting(t, status, text, strings.Fields(command)...)
			runExpecting(t, exitClean, "", offeredArgs(t, out)...)
			wantCopyOf(t, source, minute, "restored.fs", "restored-blobs")
			for _, file := range filesOf(t, "restored*") {
				testutil.Must(t, os.RemoveAll(file))
			}
		}
	}
	wantOffers(53, "-allow-missing-blobs")

	// The state before a missing segment lacks a blob too.
	testutil.Must(t, os.Remove(filesOf(t, dir+"/log/*/*-"+minuteTID(56).String()+"-*")[0]))
	wantOffers(53, "")
}

func TestNoStateIsOfferedIfNoneIsComplete(t *testing.T) {
	t.Chdir(t.TempDir())
	_, dir := tornArchive(t)
	testutil.Must(t, os.RemoveAll(dir+"/blobs"))
	wantRefusal(t, ".", "hint: restore without the missing blobs", "restore", dir, "restored.fs", "-blob-dir", "restored-blobs")
}

// configureTornSite writes zeo.conf with the lost mirror main, whose backup is torn, and the mirror other with the given keys.
func configureTornSite(t *testing.T, otherKeys string) (source storage.Storage) {
	t.Helper()
	source, dir := tornArchive(t)
	mirror := func(name, keys string) string {
		testutil.Must(t, os.Mkdir(name, 0o700))
		backend := "<filestorage a>\npath " + name + "/Data.fs\nblob-dir " + name + "/blobs\n</filestorage>\n"
		return "<raidstorage " + name + ">\n" + backend + keys + "</raidstorage>\n"
	}
	backup := "<backup offsite>\nurl " + dir + "\n</backup>\n"
	writeText(t, "zeo.conf", "<zeo>\naddress 127.0.0.1:0\n</zeo>\n"+mirror("main", backup)+mirror("other", otherKeys))
	return source
}

// restoreOffered applies the offer of the preview, which the refusal of the latest state must repeat.
func restoreOffered(t *testing.T, wantText string) {
	t.Helper()
	previewed := offeredArgs(t, runExpecting(t, exitClean, "lacks 2 of its blobs", "restore", "-config", "zeo.conf"))
	_, hint, _ := strings.Cut(runExpecting(t, exitUnknown, "", "restore", "-config", "zeo.conf", "-yes"), "hint: ")
	if refused := offeredArgs(t, hint); !slices.Equal(refused, previewed) {
		t.Errorf("the preview offers %q, and the restore %q", previewed, refused)
	}
	runExpecting(t, exitClean, wantText, append(previewed, "-yes")...)
	s, stop := startServer(t, "serve", "-config", "zeo.conf", "-admin", "127.0.0.1:0")
	stop()
	s.exitStatus(t)
}

func TestOfferedRestoreOfAServerLeavesAHealthyMirrorAlone(t *testing.T) {
	t.Chdir(t.TempDir())
	source := configureTornSite(t, "")
	other := siteWithDeletedFolder(t, "other/Data.fs", "other/blobs")
	commitRecords(t, other, 59, "", "", map[storage.OID]string{9: linkedRecord("Page")})
	testutil.Must(t, other.Close())
	restoreOffered(t, "mirror other stays as it is")
	wantCopyOf(t, source, 53, "main/Data.fs", "main/blobs")
	runExpecting(t, exitClean, "8 objects", "fs", "check", "other/Data.fs") // with the last one
}

func TestOfferedRestoreOfAServerKeepsAllCommitsBeforeTheMissingBlob(t *testing.T) {
	t.Chdir(t.TempDir())
	source := configureTornSite(t, "<backup offsite>\nurl second\n</backup>\n")
	other := siteWithDeletedFolder(t, "b.fs", "b")
	commitRecords(t, other, 54, "", "", map[storage.OID]string{9: linkedRecord("Page")})
	runExpecting(t, exitClean, "", "copy", "b.fs", emptyArchive(t, "second", nil), "-blob-dir", "b")
	restoreOffered(t, "prepared")
	wantCopyOf(t, source, 53, "main/Data.fs", "main/blobs")
	wantCopyOf(t, other, 54, "other/Data.fs", "other/blobs")
}

// configureTwoLostSites is like configureTornSite, but other is a site of its own, whose backup is complete and ends later.
func configureTwoLostSites(t *testing.T) (source, other storage.Storage) {
	t.Helper()
	source = configureTornSite(t, "<backup offsite>\nurl second\n</backup>\n")
	addKey(t, "zeo.conf", "</zeo>", "<site a>\ndatabase main main\n</site>\n<site b>\ndatabase main other\n</site>")
	other = siteWithDeletedFolder(t, "b.fs", "b")
	commitRecords(t, other, 59, "", "", map[storage.OID]string{9: linkedRecord("Page")})
	runExpecting(t, exitClean, "", "copy", "b.fs", emptyArchive(t, "second", nil), "-blob-dir", "b")
	return source, other
}

func TestOfferedRestoresTakeNoOtherSiteBack(t *testing.T) {
	for _, flags := range []string{"", "-mirror main -mirror other -from main/offsite -from other/offsite"} {
		t.Chdir(t.TempDir())
		source, other := configureTwoLostSites(t)
		out := runExpecting(t, exitClean, "lacks 2 of its blobs", strings.Fields("restore -config zeo.conf "+flags)...)
		commands := [][]string{argsAdvisedFor(t, out, "without that of mirror main"), offeredArgs(t, out)}
		if flags != "" { // the order does not matter
			slices.Reverse(commands)
		}
		for _, args := range commands {
			runExpecting(t, exitClean, "prepared", append(args, "-yes")...)
		}
		s, stop := startServer(t, "serve", "-config", "zeo.conf", "-admin", "127.0.0.1:0")
		stop()
		s.exitStatus(t)
		wantCopyOf(t, source, 53, "main/Data.fs", "main/blobs")
		wantCopyOf(t, other, 59, "other/Data.fs", "other/blobs")
	}
}

func TestFailedRestoreOfOneSiteOffersToRestoreTheOthers(t *testing.T) {
	t.Chdir(t.TempDir())
	configureTwoLostSites(t)
	testutil.Must(t, os.RemoveAll("archive/blobs")) // no state is complete, so the preview offers nothing
	out := runExpecting(t, exitUnknown, "-allow-missing-blobs", "restore", "-config", "zeo.conf", "-yes")
	runExpecting(t, exitClean, "prepared", append(argsAdvisedFor(t, out, "without that of mirror main"), "-yes")...)
}
