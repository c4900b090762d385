package main

import (
	"errors"
	"os"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/archive"
)

// writeBackupConfig writes DIR/zeo.conf for a mirror in DIR/disk with the given sections.
func writeBackupConfig(t *testing.T, dir, sections string) string {
	t.Helper()
	text := "<zeo>\naddress 127.0.0.1:0\n</zeo>\n<raidstorage 1>\n<filestorage a>\npath DIR/disk/Data.fs\nblob-dir DIR/disk/blobs\n</filestorage>\n" + sections + "\n</raidstorage>\n"
	if err := errors.Join(os.MkdirAll(dir+"/disk", 0o700), os.WriteFile(dir+"/zeo.conf", []byte(strings.ReplaceAll(text, "DIR", dir)), 0o600)); err != nil {
		t.Fatal(err)
	}
	return dir + "/zeo.conf"
}

func expectOutput(t *testing.T, want int, wantText string, args ...string) {
	t.Helper()
	if status, out, errs := runCommand(t, args...); status != want || !strings.Contains(out+errs, wantText) {
		t.Fatalf("%v: status %d, want %d with %q\n%s%s", args, status, want, wantText, out, errs)
	}
}

func TestServeRejectsArchivesThatOverlapThroughLinks(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	if err := errors.Join(os.Symlink("disk", dir+"/link"), os.Symlink(".", dir+"/here")); err != nil {
		t.Fatal(err)
	}
	for sections, want := range map[string]string{
		"<backup x>\nurl DIR/link/x\n</backup>":                                   "belongs to a storage",
		"<backup x>\nurl DIR/x\nkey-file DIR/here/x/key\n</backup>":               "inside the archive",
		"<backup x>\nurl DIR/x\n</backup>\n<backup y>\nurl DIR/here/x\n</backup>": "an archive of its own",
	} {
		expectOutput(t, exitFindings, want, "serve", "-config", writeBackupConfig(t, dir, sections), "-admin", "none")
	}
}

func TestRecipientOpensTheArchive(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	key, public, err := archive.GenerateKey()
	if err == nil {
		err = os.WriteFile(dir+"/escrow", key, 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}
	expectOutput(t, exitFindings, "require a key", "backup", "init", dir+"/x", "-recipient", public)
	expectOutput(t, exitClean, "created", "backup", "init", dir+"/x", "-recipient", public, "-key-file", dir+"/key")
	expectOutput(t, exitRecovering, "incomplete", "backup", "status", dir+"/x", "-key-file", dir+"/escrow")
}
