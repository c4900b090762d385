//go:build long && linux

package main

import (
	"context"
	"crypto/sha256"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/server/restoring/location"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
)

// replaceLogo follows "Replace a blob" for the first revision of the logo.
func (e *exampleServer) replaceLogo(contents string) {
	e.stop()
	for _, disk := range []int{1, 2} {
		testutil.Must(e.t, os.Remove(e.logoFile(disk, 0)))
		writeText(e.t, e.logoFile(disk, 0), contents)
	}
	e.start()
	e.do("verify", "-blobs", "-accept-damage")
}

// restoredLogo returns the first revision of the logo in the latest state of an archive.
func restoredLogo(t *testing.T, dir string, flags ...string) string {
	t.Helper()
	d := t.TempDir()
	runExpecting(t, exitClean, "", append([]string{"restore", dir, d + "/Data.fs", "-blob-dir", d + "/blobs"}, flags...)...)
	return readText(t, filepath.Join(d, "blobs", blobdir.File(blobdir.Bushy, exampleLogo, minuteTID(0))))
}

func countBases(t *testing.T, dir string) int {
	t.Helper()
	bases, err := filepath.Glob(dir + "/base/*/manifest.json")
	testutil.Must(t, err)
	return len(bases)
}

// Otherwise a restore from the second archive brings back what an operator has redacted.
func TestRepeatedCopyBetweenEncryptedArchivesTakesReplacedBlobs(t *testing.T) {
	e := newArchivedExample(t, "key-file /etc/zeoraid/backup.key")
	source, dest, key := e.root+"/mnt/backup/site", e.root+"/offsite", e.root+"/etc/zeoraid/backup.key"
	runExpecting(t, exitClean, "", "backup", "init", dest, "-key-file", key)
	copyArgs := []string{"copy", source, dest, "-key-file", key, "-dest-key-file", key}
	runExpecting(t, exitClean, "", copyArgs...)

	e.replaceLogo("[redacted]")
	awaitArchived(t, e.admin, commitOne(t, e.zeo, 0x7000))
	if out := runExpecting(t, exitClean, "earlier bases keep the old contents", copyArgs...); !strings.Contains(out, " 1 transaction") {
		t.Errorf("the copy has added one transaction, but says: %s", out)
	}
	if got := restoredLogo(t, dest, "-key-file", key); got != "[redacted]" {
		t.Errorf("the copy restores the blob %q", got)
	}

	e.replaceLogo("[withheld]") // of the same length, and without a new transaction
	runExpecting(t, exitClean, "earlier bases keep the old contents", copyArgs...)
	if got := restoredLogo(t, dest, "-key-file", key); got != "[withheld]" {
		t.Errorf("after the second replacement, the copy restores the blob %q", got)
	}

	wantNone(t, runExpecting(t, exitClean, "up to date", copyArgs...), "warning")
	if n := countBases(t, dest); n != 3 {
		t.Errorf("the copy has %d bases, want the first and one for each replacement", n)
	}
	runExpecting(t, exitClean, "", "backup", "verify", "-full", dest, "-key-file", key)
}

func TestFollowingCopyOfAnIdleArchiveTakesReplacedBlobs(t *testing.T) {
	e := newArchivedExample(t, "")
	dest := emptyArchive(t, e.root+"/offsite", nil)
	ctx, interrupt := context.WithCancel(t.Context())
	ended := make(chan int)
	go func() {
		ended <- run(ctx, []string{"copy", "-follow", e.root + "/mnt/backup/site", dest}, io.Discard, io.Discard)
	}()
	defer func() {
		interrupt()
		<-ended
	}()
	testutil.Eventually(t, time.Minute, 50*time.Millisecond, "the first copy", func() bool { return countBases(t, dest) == 1 })

	e.replaceLogo("[redacted]")
	testutil.Eventually(t, time.Minute, 50*time.Millisecond, "a second base", func() bool { return countBases(t, dest) == 2 })
	if got := restoredLogo(t, dest); got != "[redacted]" {
		t.Errorf("the copy restores the blob %q", got)
	}
}

// A copy is how an operator rescues a damaged archive.
func TestCopyContinuesWithoutAReplacedBlobThatTheSourceHasLost(t *testing.T) {
	e := newArchivedExample(t, "")
	source, older := e.root+"/mnt/backup/site", emptyArchive(t, e.root+"/older", nil)
	runExpecting(t, exitClean, "", "copy", source, older)
	e.replaceLogo("[redacted]")
	e.stop()
	current := emptyArchive(t, e.root+"/current", nil)
	runExpecting(t, exitClean, "", "copy", source, current)
	files, err := filepath.Glob(fmt.Sprintf("%s/blobs/*/%x.*", source, sha256.Sum256([]byte("[redacted]"))))
	testutil.Must(t, err, os.Remove(files[0]))

	runExpecting(t, exitClean, "may have its old contents", "copy", source, older, "-allow-missing-blobs")
	wantNone(t, runExpecting(t, exitClean, "up to date", "copy", source, current, "-allow-missing-blobs"), "warning")
	fresh := emptyArchive(t, e.root+"/fresh", nil)
	runExpecting(t, exitRecovering, "1 blob is missing", "copy", source, fresh, "-allow-missing-blobs")
	wantNone(t, runExpecting(t, exitClean, "up to date", "copy", source, fresh, "-allow-missing-blobs"), "warning")
	for _, dest := range []string{older, current, fresh} {
		if n := countBases(t, dest); n != 1 {
			t.Errorf("%s has %d bases, want 1", dest, n)
		}
	}
}

// A base cannot remove the damage mark of a copy, so each run would write another.
func TestCopyWritesNoBaseForDamageThatIsAcceptedAsItIs(t *testing.T) {
	e := newExampleServer(t)
	e.do("verify", "-blobs")
	e.stop()
	for _, disk := range []int{1, 2} {
		testutil.Must(t, os.Remove(e.logoFile(disk, 0)))
		writeText(t, e.logoFile(disk, 0), "blob X")
	}
	e.start()
	e.edit("</raidstorage>", e.localize("<backup offsite>\nurl /mnt/backup/site\n"+shortClaim+"\n</backup>\n</raidstorage>"))
	e.do("backup", "init", "offsite")
	e.do("reload")
	awaitArchived(t, e.admin, minuteTID(12))
	dest, key := e.root+"/offsite", e.root+"/offsite.key"
	runExpecting(t, exitClean, "", "backup", "init", dest, "-key-file", key)
	copyArgs := []string{"copy", e.root + "/mnt/backup/site", dest, "-dest-key-file", key}
	runExpecting(t, exitRecovering, "1 blob is damaged", copyArgs...)

	e.do("verify", "-blobs", "-accept-damage")
	runExpecting(t, exitClean, "", copyArgs...)
	if n := countBases(t, dest); n != 1 {
		t.Errorf("the copy has %d bases, want 1", n)
	}
}

func TestCopyBringsBackNoReplacedBlobThatItHasPackedAway(t *testing.T) {
	e := newArchivedExample(t, "")
	c := client(t, e.zeo)
	commitRecords(t, c, 20, "editor", "", map[storage.OID]string{exampleLogo: blobClassRecord})
	testutil.Must(t, c.Close())
	awaitArchived(t, e.admin, minuteTID(20))
	e.replaceLogo("[redacted]")
	e.do("pack")
	dest := emptyArchive(t, e.root+"/offsite", nil)
	runExpecting(t, exitClean, "", "copy", e.zeo, dest)

	awaitArchived(t, e.admin, commitOne(t, e.zeo, 0x7000))
	runExpecting(t, exitClean, " 1 transaction", "copy", e.root+"/mnt/backup/site", dest)
	if n := countBases(t, dest); n != 1 {
		t.Errorf("the copy has %d bases, want 1", n)
	}
}

// Otherwise a copy with -follow lists and indexes its destination at each poll.
func TestCopyComparesReplacedBlobsOnlyOnce(t *testing.T) {
	e := newArchivedExample(t, "")
	e.replaceLogo("[redacted]")
	ctx, private := t.Context(), opening.Private[*archive.Archiver]()
	source, err := location.Location{Kind: location.Archive, Target: e.root + "/mnt/backup/site"}.Read(ctx, archive.Target{})
	testutil.Must(t, err)
	point := source.(*location.Archived).Point
	ar, err := archive.NewArchiver(archive.Dir(emptyArchive(t, e.root+"/offsite", nil)), archive.Config{})
	testutil.Must(t, err)
	testutil.Must(t, ar.Sync(ctx, archive.Source{Storage: source}))

	copied, err := private.CopyReplaced(ctx, ar, source, 0, func(compare.BlobID, error) { t.Error("the source is reported as damaged") })
	testutil.Must(t, err)
	if !copied.Covers(point) {
		t.Error("the next poll would compare the replaced blobs again")
	}
}
