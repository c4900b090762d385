package main

import (
	"os"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/internal/testkit/manual"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

func TestManualCreatesAnArchiveThatASecondKeyOpens(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	key, public, err := archive.GenerateKey()
	testutil.Must(t, err, os.WriteFile(dir+"/escrow", key, 0o600))
	step := manual.Find(t, "setups/archives.md", "-recipient").WithoutOutput()
	exampleSite{t, []string{"/mnt/backup", dir, "/etc/zeoraid", dir, "AGE-PUBLIC-KEY", public}}.follow(step)
	expectOutput(t, exitRecovering, "incomplete", "backup", "status", dir+"/site", "-key-file", dir+"/escrow")
}

func TestGeneratedKeySuitsAPostQuantumRecipient(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	key, public, err := archive.GenerateKeyFor([]string{"age1pq1"})
	testutil.Must(t, err, os.WriteFile(dir+"/escrow", key, 0o600))
	_, classic, err := archive.GenerateKey()
	testutil.Must(t, err)
	for want, args := range map[string][]string{
		"mix post-quantum":      {dir + "/site", "-recipient", public, "-recipient", classic},
		"not an age public key": {dir + "/site", "-recipient", "age1"},
		"not empty":             {dir},
	} {
		expectOutput(t, exitFindings, want, append([]string{"backup", "init", "-key-file", dir + "/key"}, args...)...)
		if _, err := os.Stat(dir + "/key"); err == nil {
			t.Fatalf("the refusal %q has left a key", want)
		}
	}
	expectOutput(t, exitClean, "created", "backup", "init", dir+"/site", "-recipient", public, "-key-file", dir+"/key")
	expectOutput(t, exitRecovering, "incomplete", "backup", "status", dir+"/site", "-key-file", dir+"/escrow")
}

func TestServeRejectsBadBackupSections(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	for section, want := range map[string]string{
		"<backup>\nurl DIR/x\n</backup>":                                             "must have a name",
		"<backup x>\n</backup>":                                                      "needs the key url",
		"<backup x>\nurl DIR/disk/x\n</backup>":                                      "belongs to a storage",
		"<backup x>\nurl DIR/x\nretention 30\n</backup>":                             "too short",
		"<backup x>\nurl DIR/x\nregion r\n</backup>":                                 "keys for S3",
		"<backup x>\nurl DIR/x\nkey-file DIR/x/key\n</backup>":                       "inside the archive",
		"<backup x>\nurl DIR/x\n</backup>\n<backup y>\nurl file://DIR/x/\n</backup>": "an archive of its own",
	} {
		text := "<zeo>\naddress 127.0.0.1:0\n</zeo>\n<raidstorage 1>\n<filestorage a>\npath DIR/disk/Data.fs\n</filestorage>\n" + section + "\n</raidstorage>\n"
		if err := os.WriteFile(dir+"/zeo.conf", []byte(strings.ReplaceAll(text, "DIR", dir)), 0o600); err != nil {
			t.Fatal(err)
		}
		if status, _, errs := runCommand(t, "serve", "-config", dir+"/zeo.conf", "-admin", "none"); status != exitUnknown || !strings.Contains(errs, want) {
			t.Errorf("%s: status %d, want %q\n%s", section, status, want, errs)
		}
	}
}
