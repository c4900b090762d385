//go:build long

package main

import (
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/manual"
	"github.com/zeoraid/raidstorage/storage"
)

func TestBackupManual(t *testing.T) {
	if ranInChild(t) {
		return
	}
	program, dir := executable(t), t.TempDir()
	site := exampleSite{t, []string{"/mnt/backup", dir, "/etc/zeoraid", dir}}
	section := "<backup offsite>\nurl " + dir + "/site\nkey-file " + dir + "/backup.key\n</backup>"
	conf := filepath.Join(dir, "zeoraid.conf")
	configure := func(backup string) {
		text := "<zeo>\naddress 127.0.0.1:0\n</zeo>\n<raidstorage 1>\n<filestorage a>\npath " + dir + "/a.fs\nblob-dir " + dir + "/a\n</filestorage>\n" + backup + "\n</raidstorage>\n"
		if err := os.WriteFile(conf, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	var s *server
	serve := func() (stop func(syscall.Signal)) {
		cmd, out, log := start(t, program, "serve", "-config", conf, "-admin", "127.0.0.1:0")
		s = &server{log: log, exit: make(chan int, 1)}
		s.await(t, out)
		return func(signal syscall.Signal) { signalAndWait(t, cmd, signal) }
	}
	expect := func(want int, wantText, command string, extra ...string) {
		t.Helper()
		status, out, errs := runCommand(t, append(strings.Fields(command)[1:], extra...)...)
		if status != want || !strings.Contains(out+errs, wantText) {
			t.Fatalf("%s: status %d, want %d with %q\n%s%s", command, status, want, wantText, out, errs)
		}
	}
	archived := func(tid storage.TID) admin.Backup {
		return awaitBackupStatus(t, s.admin, func(b admin.Backup) bool { return b.RestorableThrough == admin.TID(tid) && !b.Verified.IsZero() })
	}

	// A missing archive does not stop the server, and a reload removes the backup with its warning.
	configure(section)
	stop := serve()
	tids := []storage.TID{commitOne(t, s.zeo, 1)}
	awaitBackupStatus(t, s.admin, func(b admin.Backup) bool { return b.State == admin.BackupFailing })
	expect(exitRecovering, "warning: backup offsite: ", "zeoraid status -admin", s.admin)
	expect(exitFindings, "backup-refused", "zeoraid backup status", "-admin", s.admin)
	configure("")
	expect(exitClean, "remove backup offsite", "zeoraid reload", "-admin", s.admin)
	expect(exitClean, "optimal", "zeoraid status -admin", s.admin)
	expect(exitUnknown, "no backup", "zeoraid backup status", "-admin", s.admin)

	add := manual.Find(t, "guide/backup.md", "zeoraid add backup")
	site.with("-name offsite", "-name offsite -admin "+s.admin+" -config "+conf).follow(add)
	expect(exitFindings, "already exists", "zeoraid backup init", dir+"/site")
	stop(syscall.SIGTERM)
	// The right key replaces a wrong one without a reload.
	rename := func(from, to string) {
		if err := os.Rename(filepath.Join(dir, from), filepath.Join(dir, to)); err != nil {
			t.Fatal(err)
		}
	}
	rename("backup.key", "right.key")
	expect(exitClean, "generated the key", "zeoraid backup init", dir+"/other", "-key-file", dir+"/backup.key")
	stop = serve()
	running := site.with("-config /etc/zeoraid/zeoraid.conf", "-admin "+s.admin) // the port is not in the file
	awaitBackupStatus(t, s.admin, func(b admin.Backup) bool { return strings.Contains(b.Reason, "wrong key") })
	rename("right.key", "backup.key")
	archived(tids[0])
	running.repeat(manual.Find(t, "guide/backup.md", "zeoraid backup status -config"))
	tids = append(tids, commitOne(t, s.zeo, 2))
	stop(syscall.SIGKILL)
	stop = serve()
	before := archived(tids[1])
	expect(exitClean, "packed", "zeoraid pack -no-gc -admin", s.admin)
	if after := archived(tids[1]); after.UploadedBytes != before.UploadedBytes {
		t.Errorf("the pack uploaded %d bytes", after.UploadedBytes-before.UploadedBytes)
	}
	for path, want := range map[string]string{"/": "Verified restore", "/metrics": `zeoraid_backup_failing{backup="offsite",mirror="1"} 0`} {
		r, err := http.Get(s.admin + path)
		if err != nil {
			t.Fatal(err)
		}
		body, _ := io.ReadAll(r.Body)
		if r.Body.Close(); !strings.Contains(string(body), want) {
			t.Errorf("%s lacks %q:\n%s", path, want, body)
		}
	}
	tids = append(tids, commitOne(t, s.zeo, 3), commitOne(t, s.zeo, 4))
	stop(syscall.SIGTERM) // within the interval, so only the final upload archives these

	site.follow(manual.Find(t, "setups/archives.md", "-dry-run"))
	site.follow(manual.Find(t, "setups/archives.md", "-retention 30d -yes").WithoutOutput())
	site.follow(manual.Find(t, "setups/archives.md", "zeoraid backup status /mnt/backup"))
	site.follow(manual.Find(t, "setups/archives.md", "zeoraid backup verify"))
	expect(exitClean, "copied", "zeoraid restore offsite", dir+"/Data.fs", "-blob-dir", dir+"/blobs", "-config", conf)
	site.follow(manual.Find(t, "guide/backup.md", "Ownership > zeoraid backup adopt"))
	expect(exitClean, "restorable", "zeoraid backup status offsite -config", conf)
	expect(exitUnknown, "needs the name", "zeoraid backup status -config", conf)
	expect(exitFindings, "encrypted", "zeoraid backup verify", dir+"/site")
	expect(exitUnknown, "-retention is missing", "zeoraid backup expire", dir+"/site")
	restored, err := filestorage.Open(t.Context(), dir+"/Data.fs", filestorage.Options{ReadOnly: true, BlobDir: dir + "/blobs"})
	if err != nil {
		t.Fatal(err)
	}
	defer restored.Close()
	for i, tid := range tids {
		if blob, err := restored.OpenBlob(t.Context(), storage.OID(i+1), tid); err != nil {
			t.Error(err)
		} else {
			blob.Close()
		}
	}
}
