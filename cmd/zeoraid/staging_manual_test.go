//go:build long && linux

package main

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/manual"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
)

// writesBelow returns what any write below dir would change, even one that was taken back: the size and time of each file
// and directory.
func writesBelow(t *testing.T, dir string) map[string]string {
	t.Helper()
	all := make(map[string]string)
	testutil.Must(t, filepath.Walk(dir, func(path string, info fs.FileInfo, err error) error {
		if err == nil {
			all[path] = fmt.Sprint(info.Size(), info.ModTime())
		}
		return err
	}))
	return all
}

// The archive is writable, and its owner is down and cannot object to a takeover.
func TestManualRefreshesStagingWithoutTouchingTheArchive(t *testing.T) {
	production := newArchivedExample(t, "key-file /etc/zeoraid/backup.key")
	root := production.root
	staging := &exampleServer{t: t, root: root, conf: root + "/srv/staging/zeoraid.conf"}
	staging.replace = []string{"127.0.0.1:8110", root + "/zeo", "127.0.0.1:8190", root + "/admin"}
	testutil.Must(t, os.Mkdir(root+"/srv/staging", 0o700))
	writeText(t, staging.conf, staging.localize(manual.Find(t, "setups/staging.md", "<raidstorage 1>").Text))
	refresh := manual.Find(t, "setups/staging.md", "-from /mnt/backup/site")

	for i, title := range []string{"first copy", "refreshed", "refreshed again"} {
		production.publish(title)
		awaitArchived(t, production.admin, commitOne(t, production.zeo, 0x7000+storage.OID(i)))
		production.stop()
		before := writesBelow(t, root+"/mnt/backup/site")
		if staging.server == nil {
			if status, out := staging.terminal(refresh.Text); status != exitClean || !strings.Contains(out, "\nprepared") {
				t.Fatalf("exit status %d:\n%s", status, out)
			}
			staging.start()
			staging.zeo = root + "/zeo"
		} else {
			staging.follow(refresh, exitClean)
			staging.follow(manual.Find(t, "setups/staging.md", "Data.fs.tr*"), exitClean)
		}
		staging.wantNews(title)
		staging.publish("a trial")
		staging.do("status")
		if details := staging.do("details"); strings.Contains(details, "old data") {
			t.Errorf("the previous copy stays:\n%s", details)
		}
		if !maps.Equal(before, writesBelow(t, root+"/mnt/backup/site")) {
			t.Fatalf("%s: staging has written to the archive", title)
		}
		production.start()
	}
}

func TestManualMakesADevelopmentCopyWithoutBlobs(t *testing.T) {
	e := newArchivedExample(t, "key-file /etc/zeoraid/backup.key")
	e.follow(manual.Find(t, "setups/staging.md", "-no-blobs"), exitClean)
	dev, err := filestorage.Open(t.Context(), e.root+"/srv/dev/Data.fs", filestorage.Options{BlobDir: e.root + "/srv/dev/blobs"})
	testutil.Must(t, err)
	defer dev.Close()
	if _, err := dev.OpenBlob(t.Context(), exampleLogo, minuteTID(0)); !errors.As(err, new(*storage.NotFoundError)) {
		t.Errorf("opening a blob that was left out: %v", err)
	}
	commitRecords(t, dev, 59, "", "", map[storage.OID]string{exampleLogo: blobClassRecord})
}
