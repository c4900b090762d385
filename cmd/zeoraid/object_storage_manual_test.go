//go:build long

package main

import (
	"net/http/httptest"
	"os"
	"testing"

	"github.com/zeoraid/raidstorage/internal/testkit/manual"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

func TestManualBacksUpToABucket(t *testing.T) {
	d, bucket := t.TempDir(), httptest.NewServer(new(testutil.Bucket))
	t.Cleanup(bucket.Close)
	credentials := manual.Find(t, "setups/object-storage.md", "[default]")
	section := manual.Find(t, "setups/object-storage.md", "<backup offsite>")
	create := manual.Find(t, "setups/object-storage.md", "zeoraid backup init")
	restore := manual.Find(t, "setups/object-storage.md", "zeoraid restore").WithoutOutput()
	t.Chdir(d)
	for _, name := range []string{"AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN", "AWS_PROFILE"} {
		t.Setenv(name, "")
	}
	t.Setenv("AWS_SHARED_CREDENTIALS_FILE", d+"/s3.credentials")
	site := exampleSite{t, []string{"/etc/zeoraid/zeoraid.conf", d + "/zeo.conf", "/etc/zeoraid", d,
		"https://objects.example.org", bucket.URL, "s3://backups", "s3://bucket", "= KEY", "= testkey"}}
	writeBackupConfig(t, d, "")
	testutil.Must(t, siteWithDeletedFolder(t, "disk/Data.fs", "disk/blobs").Close())
	s, _ := serveMachine(t, d)

	testutil.Must(t, os.WriteFile("s3.credentials", []byte(site.local(credentials.Text)), 0o600))
	writeBackupConfig(t, d, site.local(section.Text))
	site.follow(create)
	runExpecting(t, exitClean, "add backup offsite", "reload", "-admin", s.admin)
	awaitArchived(t, s.admin, minuteTID(50))
	site.follow(restore)
	wantCopyOf(t, siteWithDeletedFolder(t, "original.fs", "original"), 50, "restored.fs", "restored-blobs")
}
