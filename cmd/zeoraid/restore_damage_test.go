//go:build long || interop

package main

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
)

// newMigratedSite is newBlobSite with transactions as Python writes them, so that only the sums beside a log protect it.
func newMigratedSite(t *testing.T) *twoDatabases {
	d := newBlobSite(t)
	testutil.Must(t, os.Rename(d.dir+"/a", d.dir+"/old"))
	old, err := filestorage.Open(t.Context(), d.file("old"), filestorage.Options{BlobDir: d.blobDir("old")})
	testutil.Must(t, err)
	defer old.Close()
	for _, name := range []string{"a", "b"} {
		testutil.Must(t, os.RemoveAll(d.dir+"/"+name), os.Mkdir(d.dir+"/"+name, 0o700))
		s, err := filestorage.Open(t.Context(), d.file(name), filestorage.Options{BlobDir: d.blobDir(name), Durability: filestorage.NoSync})
		testutil.Must(t, err)
		for from, err := range old.Iterate(t.Context(), 0, storage.MaxTID) {
			testutil.Must(t, err)
			_, err = storage.Update(t.Context(), s, from.Meta, func(txn storage.Txn) error {
				for rec, err := range from.Records {
					testutil.Must(t, err, txn.Restore(t.Context(), rec))
				}
				return nil
			})
			testutil.Must(t, err)
		}
		testutil.Must(t, s.Close())
	}
	return d
}

func (d *twoDatabases) blobDir(backend string) string { return filepath.Join(d.dir, backend, "blobs") }

// rotBlob changes the blob that object 2 got at minute 35.
func (d *twoDatabases) rotBlob(backends ...string) {
	for _, backend := range backends {
		path := filepath.Join(d.blobDir(backend), blobdir.File(blobdir.Bushy, 2, minuteTID(35)))
		testutil.Must(d.t, os.Chmod(path, 0o600), os.WriteFile(path, []byte("blob 34"), 0o600))
	}
}

// rotRecord changes a record of the first transaction, which has no checksum of its own.
func (d *twoDatabases) rotRecord(backends ...string) {
	for _, backend := range backends {
		data, err := os.ReadFile(d.file(backend))
		testutil.Must(d.t, err, os.WriteFile(d.file(backend), bytes.Replace(data, []byte("Folder"), []byte("Golder"), 1), 0o600))
	}
}

// snapshot copies backend a, and returns the flags that restore the copy.
func (d *twoDatabases) snapshot(name string) []string {
	testutil.Must(d.t, os.CopyFS(filepath.Join(d.dir, name), os.DirFS(d.dir+"/a")))
	return []string{"-from", d.file(name), "-blob-dir", d.blobDir(name), "-yes"}
}

func (d *twoDatabases) emptyArchive() {
	testutil.Must(d.t, os.RemoveAll(d.archives))
	expectOutput(d.t, exitClean, "created", "backup", "init", d.archives)
}

// applyRestore runs the server until both backends are in sync.
func (d *twoDatabases) applyRestore() {
	s, stop := serveMachine(d.t, d.dir)
	defer stop()
	for _, backend := range []string{"a", "b"} {
		runExpecting(d.t, exitClean, "", "recover", backend, "-wait", "-admin", s.admin)
	}
}

// wantIntact applies a restore, and checks the files of a backend, which no client has read.
func (d *twoDatabases) wantIntact(backend string) {
	d.t.Helper()
	d.applyRestore()
	log, _ := os.ReadFile(d.file(backend))
	blob, _ := os.ReadFile(filepath.Join(d.blobDir(backend), blobdir.File(blobdir.Bushy, 2, minuteTID(35))))
	if intact := bytes.Contains(log, []byte("Folder")); !intact || string(blob) != "blob 35" {
		d.t.Errorf("the blob is %q; the record is intact: %v", blob, intact)
	}
	runExpecting(d.t, exitClean, "clean", "fs", "check", d.file(backend), "-blob-dir", d.blobDir(backend))
}

// A bit flips on one disk after a restore. Taking that back must not copy the disk with new sums, because the
// resync would then overwrite the intact backend.
func TestWayBackSpreadsNoDamage(t *testing.T) {
	t.Parallel()
	for intact, damaged := range map[string][]string{"backend": {"a"}, "backup": {"a", "b"}} {
		t.Run(intact, func(t *testing.T) {
			t.Parallel()
			d := newMigratedSite(t)
			back := wayBack(t, d.restoreSite(exitClean, "prepared", "-at", minuteTID(42).String(), "-yes"))
			d.applyRestore()
			d.rotRecord(damaged...)
			d.rotBlob(damaged...)
			d.restoreSite(exitClean, "checksum", append(back, "-yes")...)
			d.wantIntact("a")
		})
	}
}

func TestRefusedWayBackOffersToAcceptTheDamage(t *testing.T) {
	t.Parallel()
	d := newMigratedSite(t)
	back := wayBack(t, d.restoreSite(exitClean, "prepared", "-at", minuteTID(42).String(), "-yes"))
	d.applyRestore()
	d.emptyArchive()
	d.rotRecord("a", "b")
	_, command, _ := strings.Cut(d.restoreSite(exitUnknown, "no source is intact", append(back, "-yes")...), "to accept the damage, run: zeoraid restore ")
	command, _, _ = strings.Cut(command, "\n")
	d.restoreSite(exitRecovering, "damaged transactions", append(strings.Fields(command), "-yes")...)
}

func TestRestoreOfARottenSnapshotTakesIntactDataFromTheBackends(t *testing.T) {
	t.Parallel()
	d := newMigratedSite(t)
	d.emptyArchive()
	from := d.snapshot("snapshot")
	d.rotRecord("snapshot", "b")
	d.rotBlob("snapshot", "a")
	d.restoreSite(exitClean, "intact data was read from", from...)
	d.wantIntact("a")
}

func TestRestoreOfTheOnlyCopyKeepsItsDamageKnown(t *testing.T) {
	t.Parallel()
	for want, rot := range map[string]func(*twoDatabases, ...string){"damaged transactions": (*twoDatabases).rotRecord, "damaged blob": (*twoDatabases).rotBlob} {
		t.Run(want, func(t *testing.T) {
			t.Parallel()
			d := newMigratedSite(t)
			from := d.snapshot("snapshot")
			rot(d, "snapshot")
			d.emptyArchive()
			testutil.Must(t, os.RemoveAll(d.dir+"/a"), os.RemoveAll(d.dir+"/b"))
			d.restoreSite(exitRecovering, want, from...)
			d.restoreSite(exitRecovering, want, from...)
			d.applyRestore()
			s, stop := serveMachine(t, d.dir)
			defer stop()
			runExpecting(t, exitFindings, "", "verify", "-blobs", "-admin", s.admin)
		})
	}
}

// The manual restores a salvaged log with the blob directory of the damaged one.
func TestRestoreOfASalvagedLogChecksTheOldBlobs(t *testing.T) {
	t.Parallel()
	d := newMigratedSite(t)
	d.rotBlob("a")
	runExpecting(t, exitClean, "copied", "fs", "recover", d.file("a"), d.dir+"/fresh.fs")
	d.restoreSite(exitClean, "1 of the blobs are damaged", "-from", d.dir+"/fresh.fs", "-blob-dir", d.blobDir("a"), "-yes")
	d.wantIntact("a")
}

func TestRestoreReusesNoDataStagedFromAnotherSource(t *testing.T) {
	t.Parallel()
	d := newMigratedSite(t)
	wrong, right := d.snapshot("wrong"), d.snapshot("right")
	testutil.Must(t, os.Remove(d.file("wrong")+blobdir.SumsSuffix))
	d.rotBlob("wrong")
	d.restoreSite(exitClean, "prepared", append(wrong, "-converted-blobs")...)
	d.restoreSite(exitClean, "prepared", append(right, "-converted-blobs")...)
	d.wantIntact("a")
}

func TestRestoreFillsTheGapsOfAnArchiveFromABackendWithoutALog(t *testing.T) {
	t.Parallel()
	archiveAgain := func(d *twoDatabases, status int) {
		d.emptyArchive()
		runExpecting(d.t, status, "1 blob is", "copy", d.file("a"), d.archives, "-blob-dir", d.blobDir("a"), "-allow-missing-blobs")
	}
	for name, makeGap := range map[string]func(*twoDatabases){
		"lost":   func(d *twoDatabases) { d.loseBlob(35, "a/blobs"); archiveAgain(d, exitRecovering) },
		"marked": func(d *twoDatabases) { d.rotBlob("a"); archiveAgain(d, exitClean) },
		"missing": func(d *twoDatabases) {
			d.rotBlob("a")
			testutil.Must(d.t, os.Rename(d.archives+"/blobs", d.dir+"/gone"))
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			d := newMigratedSite(t)
			makeGap(d)
			testutil.Must(t, os.Remove(d.file("b")))
			preview := d.restoreSite(exitClean, "nothing was changed", "-from", "offsite")
			if warns := strings.Contains(preview, "backup offsite lacks"); warns != (name != "marked") {
				t.Errorf("the preview is wrong about absent blobs:\n%s", preview)
			}
			d.restoreSite(exitClean, "prepared", "-from", "offsite", "-yes")
			d.wantIntact("a")
		})
	}
}

func TestCopiesKeepDamageKnown(t *testing.T) {
	t.Parallel()
	d := newMigratedSite(t)
	d.rotBlob("a")
	d.rotRecord("a")
	d.emptyArchive()
	file, blobs := d.file("a"), d.blobDir("a")
	runExpecting(t, exitRecovering, "1 blob is damaged; some transactions are damaged", "copy", file, d.archives, "-blob-dir", blobs)
	for _, c := range []struct {
		status int
		args   []string
	}{
		{exitRecovering, []string{"copy", file, "-blob-dir", blobs, "-dest-blob-dir"}},
		{exitRecovering, []string{"copy", file, "-reuse-blobs", blobs, "-blob-dir", blobs, "-dest-blob-dir"}},
		{exitRecovering, []string{"copy", d.archives, "-reuse-blobs", blobs, "-blob-dir"}},
		{exitFindings, []string{"fs", "recover", "-blob-dir", blobs, "-fresh-blob-dir"}},
	} {
		dir := t.TempDir()
		args := append(c.args, dir+"/blobs")
		if args[0] == "fs" {
			args = append(args, file)
		}
		runExpecting(t, c.status, "and so does the copy", append(args, dir+"/Data.fs")...)
		for _, want := range []string{".blob fails its checksum", "copied from one with a checksum mismatch"} {
			runExpecting(t, exitFindings, want, "fs", "check", dir+"/Data.fs", "-blob-dir", dir+"/blobs")
		}
	}
	runExpecting(t, exitFindings, "fails its checksum", "show", file, "0x1")
}

func TestContinuedCopyIsNotBlamedForADamagedBlobOfItsSource(t *testing.T) {
	t.Parallel()
	d := newMigratedSite(t)
	d.rotBlob("a")
	runExpecting(t, exitClean, "fails its checksum", "copy", d.file("a"), d.file("b"), "-blob-dir", d.blobDir("a"), "-dest-blob-dir", d.blobDir("b"))
}

func TestDamageReachesNoDestinationThatCannotRecordIt(t *testing.T) {
	t.Parallel()
	d := newMigratedSite(t)
	d.snapshot("source")
	d.rotBlob("source")
	d.emptyArchive()
	testutil.Must(t, os.RemoveAll(d.dir+"/a"), os.RemoveAll(d.dir+"/b"), os.Mkdir(d.dir+"/a", 0o700), os.Mkdir(d.dir+"/b", 0o700))
	s, stop := serveMachine(t, d.dir)
	defer stop()
	export := []string{"export", d.file("source"), "-blob-dir", d.blobDir("source"), "-oid", "1", "-before", minuteTID(42).String(), "-o", d.dir + "/out"}
	for _, args := range [][]string{export, {"copy", d.file("source"), s.zeo, "-storage", "main", "-blob-dir", d.blobDir("source")}} {
		runExpecting(t, exitUnknown, "-allow-missing-blobs", args...)
		runExpecting(t, exitRecovering, "blob", append(args, "-allow-missing-blobs")...)
	}
	d.rotRecord("source")
	runExpecting(t, exitUnknown, "the block fails its checksum", append(export, "-o", d.dir+"/other")...)
}
