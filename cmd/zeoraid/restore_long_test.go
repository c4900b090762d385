//go:build long

package main

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/manual"
	"github.com/zeoraid/raidstorage/storage"
)

func TestLogOfEveryKindOfSource(t *testing.T) {
	t.Parallel()
	d := t.TempDir()
	site, backup := siteWithDeletedFolder(t, d+"/a.fs", d+"/a"), emptyArchive(t, d+"/archive", nil)
	server, _ := startServer(t, serveArgs(d+"/server")...)
	for _, dest := range []string{backup, server.zeo} {
		runExpecting(t, 0, "", "copy", "-blob-dir", d+"/a", d+"/a.fs", dest)
	}
	deletion := minuteTID(42).String()
	for _, source := range []string{d + "/a.fs", server.zeo, backup} {
		for flags, minutes := range map[string][]int{
			"": {0, 35, 42, 50}, "-user editor": {42, 50}, "-grep /NEWS": {35, 42}, "-user editor -grep /news": {42}, "-user nobody": {},
			"-since 2025-03-31T10:35Z -until " + deletion: {35, 42}, "-since 1h": {}, "-until 2399-01-01": {0, 35, 42, 50}, deletion: {42},
		} {
			status, out, errs := runCommand(t, append([]string{"log", source}, strings.Fields(flags)...)...)
			lines := slices.Collect(strings.Lines(out))
			if status != 0 || strings.Contains(out, "\x1b") ||
				!slices.EqualFunc(lines, minutes, func(line string, m int) bool { return strings.HasPrefix(line, minuteTID(m).String()) }) {
				t.Errorf("log %s %s: status %d, want the minutes %v:\n%s%s", source, flags, status, minutes, out, errs)
			}
		}
		// The page 3 has only moved to another bucket.
		status, out, errs := runCommand(t, "log", source, "-unlinked", deletion, "-json")
		want(t, status, out, errs, deletion, 0, `{"type":"transaction","tid":"FILE","time":"2025-03-31T10:42:00Z","user":"/plone editor",`+
			`"description":"/plone/news/delete_confirmation","records":2}`+"\n"+
			`{"type":"unlinked","tid":"FILE","oid":"0000000000000001","class":"app.Folder","from":"0000000000000000","from_class":"app.Site"}`+"\n", "")
		runExpecting(t, 0, "unlinked 0000000000000001 app.Folder", "log", "-unlinked", "-grep", "delete", source)
		runExpecting(t, 3, "several transactions match", "log", "-unlinked", source)
		runExpecting(t, 3, "no such transaction", "log", "-unlinked", minuteTID(43).String(), source)
	}
	if err := site.Pack(t.Context(), storage.PackOptions{Through: minuteTID(50), GC: true}); err != nil {
		t.Fatal(err)
	}
	runExpecting(t, 3, "has been packed", "log", d+"/a.fs", "-unlinked="+deletion)
	runExpecting(t, 3, "-since is later than -until", "log", d+"/a.fs", "-since", "1h", "-until", "2h")
}

// TestManualFindsCopiesAndRestores runs the commands of docs/reference/recovery.md, and restores a stopped
// mirror that was packed after the mistake.
func TestManualFindsCopiesAndRestores(t *testing.T) {
	d := t.TempDir()
	search := manual.Find(t, "guide/restore.md", "-since 10:30")
	unlinked := manual.Find(t, "guide/restore.md", "db1:8100 -unlinked")
	toFile := manual.Find(t, "reference/recovery.md", "-dest-blob-dir").WithoutOutput()
	toArchive := manual.Find(t, "reference/recovery.md", "copy db1:8100 /mnt").WithoutOutput()
	toServer := manual.Find(t, "reference/recovery.md", "-follow")
	restoreFile := manual.Find(t, "guide/restore.md", "restored.fs")
	t.Chdir(d)
	conf := fmt.Sprintf("<zeo>\naddress 127.0.0.1:0\n</zeo>\n<raidstorage 1>\n<filestorage first>\npath %s/var/filestorage/Data.fs\nblob-dir %[1]s/var/blobstorage\n"+
		"</filestorage>\n<filestorage second>\npath %[1]s/second.fs\nblob-dir %[1]s/second\n</filestorage>\n</raidstorage>\n", d)
	err := errors.Join(os.MkdirAll("var/filestorage", 0o700), os.Mkdir("etc", 0o700), os.WriteFile("etc/zeoraid.conf", []byte(conf), 0o600))
	if err := errors.Join(err, siteWithDeletedFolder(t, "var/filestorage/Data.fs", "var/blobstorage").Close()); err != nil {
		t.Fatal(err)
	}
	runExpecting(t, 0, "", "backup", "init", "archive", "-key-file", "key")
	mirror, stop := startServer(t, "serve", "-config", "etc/zeoraid.conf", "-admin", "127.0.0.1:0")
	standby, _ := startServer(t, serveArgs("standby")...)
	runExpecting(t, 0, "", "recover", "second", "-wait", "-admin", mirror.admin)
	site := exampleSite{t, []string{"db1:8100", mirror.zeo, "db2:8100", standby.zeo, "/mnt/backup/site", d + "/archive", "10:30", "2025-03-31T10:30Z",
		"10:41", "2025-03-31T10:41Z", "040c5ea0b1d2e3f4", minuteTID(42).String(), "/etc/zeoraid/backup.key", d + "/key",
		"plone.app.contenttypes.content.Folder", "app.Folder", "BTrees.OOBTree.OOBucket", "app.Site"}}
	site.follow(search)
	if out := site.follow(unlinked); !strings.Contains(out, "unlinked 0000000000000001 app.Folder") {
		t.Errorf("the deleted folder is not found:\n%s", out)
	}
	site.follow(toFile)
	site.follow(toArchive)
	site.interrupt(toServer)
	runExpecting(t, 0, "", "pack", "-to", minuteTID(50).String(), "-admin", mirror.admin)
	site.follow(restoreFile)
	stop()
	mirror.exitStatus(t)
	// The server has no <backup>.
	runExpecting(t, 0, "prepared", "restore", "-config", "etc/zeoraid.conf", "-at", "2025-03-31T10:41Z", "-yes", "-from", "archive", "-key-file", "key")
	mirror, stop = startServer(t, "serve", "-config", "etc/zeoraid.conf", "-admin", "127.0.0.1:0")
	runExpecting(t, 0, "", "recover", "second", "-wait", "-admin", mirror.admin)
	stop()
	mirror.exitStatus(t)
	original := siteWithDeletedFolder(t, "original.fs", "original")
	wantCopyOf(t, original, 35, "var/filestorage/Data.fs", "var/blobstorage")
	wantCopyOf(t, original, 35, "restored.fs", "restored-blobs")
	wantCopyOf(t, original, 35, "second.fs", "second")
}
