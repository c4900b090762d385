//go:build long

package archive_test

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storage"
)

// The places that have the wrong contents.
const (
	onOne     = "on one backend"
	onAll     = "on all backends"
	inArchive = "in the archive"
)

// The sums that the backends have for the right contents.
const (
	withSums    = "with sums"
	adoptedSums = "with adopted sums"
	withoutSums = "without sums"
	afterMove   = "after a move" // the logs have lost theirs too, so a generation begins
)

// shapeRow is a mirror in which some copies of a blob are wrong.
type shapeRow struct {
	*backedUp
	shape, place, sums string
	right              string
}

// TestWrongCopyOfABlobNeverDisplacesTheRightOneUnnoticed passes each kind of difference through everything that copies blobs.
func TestWrongCopyOfABlobNeverDisplacesTheRightOneUnnoticed(t *testing.T) {
	t.Parallel()
	for shape, wrong := range map[string]string{
		"flipped": "personal dXta", "cut": "personal", "padded": original + "\x00\x00", "extended": original + " and more", "rewritten": redacted,
	} {
		for _, place := range []string{onOne, onAll, inArchive} {
			for _, sums := range []string{withSums, adoptedSums, withoutSums, afterMove} {
				t.Run(shape+" "+place+" "+sums, func(t *testing.T) {
					withBackedUp(t, "ab", func(s *backedUp) {
						r := &shapeRow{backedUp: s, shape: shape, place: place, sums: sums, right: original}
						r.spoil(wrong)
						r.read()
						for _, step := range []func(){r.verifyAndRepair, r.resync, r.backUp, r.restoreRightCopy} {
							step()
							r.check()
						}
					})
				})
			}
		}
	}
}

func (r *shapeRow) removeAll(pattern string) {
	for _, path := range r.glob(pattern) {
		r.ok(os.RemoveAll(path))
	}
}

func (r *shapeRow) openFiles(name string) *filestorage.Storage {
	dir := filepath.Join(r.dir, name)
	files, err := filestorage.Open(r.Context(), filepath.Join(dir, "Data.fs"), filestorage.Options{BlobDir: filepath.Join(dir, "blobs")})
	r.ok(err)
	return files
}

// spoil brings about the situation of the row.
func (r *shapeRow) spoil(wrong string) {
	if r.place == inArchive {
		r.tid = r.storeBlob(wrong)
		pass(2 * r.cfg.Interval)
	}
	if r.stopServer(); r.place == inArchive {
		r.rewriteWithSums("a", original)
		r.rewriteWithSums("b", original)
	}
	if r.sums != withSums {
		r.removeAll("*/Data.fs.blobsums")
	}
	switch r.sums {
	case adoptedSums:
		r.startServer()
		r.verify(raidstorage.VerifyOptions{})
		r.stopServer()
	case afterMove:
		r.removeAll("*/Data.fs.sums")
	}
	if r.place != inArchive {
		r.replace(map[string]string{onOne: "a", onAll: "ab"}[r.place], wrong)
	}
	// Such files are a completed copy or a conversion, as far as anything can show.
	if isNewer := r.shape == "extended" || r.shape == "rewritten" && r.place == onAll; isNewer && r.sums == afterMove && r.place != inArchive {
		r.right = wrong
	}
	r.startServer()
}

// rewriteWithSums gives a stopped backend other contents, with their sums.
func (r *shapeRow) rewriteWithSums(name, contents string) {
	files := r.openFiles(name)
	sum, err := storage.SumBlob(r.Context(), strings.NewReader(contents))
	r.ok(err)
	stamp, err := files.BlobStamp(r.Context(), 0, r.tid)
	r.ok(err)
	staged, err := files.StageBlob(r.Context(), 0, r.tid, sum, strings.NewReader(contents))
	r.ok(err)
	_, err = staged.Place(r.Context(), stamp)
	staged.Discard()
	r.ok(errors.Join(err, files.Close()))
}

func (r *shapeRow) hasSums() bool { return r.sums == withSums || r.sums == adoptedSums }

func (r *shapeRow) verify(opts raidstorage.VerifyOptions) {
	opts.Blobs, opts.NoReferences = true, true
	_, err := r.m.Verify(r.Context(), opts)
	r.ok(err)
	pass(2 * r.cfg.Interval)
}

func (r *shapeRow) isRightIn(s storage.BlobLoader) bool {
	got, err := mirrorfixture.ReadBlob(s.OpenBlob(r.Context(), 0, r.tid))
	return got == r.right && err == nil
}

// servesRight reads once from each backend.
func (r *shapeRow) servesRight() bool {
	for range 3 {
		if !r.isRightIn(r.m) {
			return false
		}
	}
	return true
}

func (r *shapeRow) archivesRight() bool {
	restored, err := r.restore(archive.Target{})
	r.ok(err)
	return r.isRightIn(restored.(storage.BlobLoader))
}

// read checks the first readers, which precede any warning.
func (r *shapeRow) read() {
	isKnown := r.hasSums() || r.place == inArchive || r.place == onOne && r.shape == "cut"
	if !r.servesRight() && isKnown {
		r.Fatal("the first readers get wrong contents")
	}
}

func (r *shapeRow) verifyAndRepair() {
	r.verify(raidstorage.VerifyOptions{})
	r.check()
	r.verify(raidstorage.VerifyOptions{Repair: true})
	isDecay := r.shape == "flipped" || r.shape == "cut" || r.shape == "padded"
	if r.place == onOne && isDecay && (!r.servesRight() || r.isNamedInAWarning()) {
		r.Fatalf("the decay of one backend is not repaired: %+v", r.m.Status().Warnings)
	}
}

// resync fills a third backend, and then lets it vote.
func (r *shapeRow) resync() {
	dir := filepath.Join(r.dir, "c")
	c := filestorage.Backend("c", filepath.Join(dir, "Data.fs"), filestorage.Options{BlobDir: filepath.Join(dir, "blobs")})
	r.ok(errors.Join(os.Mkdir(dir, 0o700), r.m.Add(r.Context(), c)))
	pass(5 * time.Second)
	r.mirrorCfg.Backends = append(r.mirrorCfg.Backends, c)
	r.count("in-sync backends", len(r.m.Status().Membership.InSync), 3)
	r.verify(raidstorage.VerifyOptions{Repair: true})
}

// backUp lets a pack and two days cause a base and its verification.
func (r *shapeRow) backUp() {
	bases := r.store.keys("manifest")
	r.commitOther()
	r.pack(r.m, r.commitOther())
	r.stopServer()
	r.cfg.Retention = day
	pass(2 * day)
	r.startServer()
	pass(10 * time.Second)
	if slices.Equal(r.store.keys("manifest"), bases) {
		r.Fatal("there is no new base")
	}
}

// restoreRightCopy empties the first backend, gives it the backup or else a copy of the database, and forces it.
func (r *shapeRow) restoreRightCopy() {
	source := r.clone(storage.MaxTID)
	if r.place != inArchive {
		var err error
		source, err = r.restore(archive.Target{})
		r.ok(err)
	}
	r.stopServer()
	r.removeAll("a/*")
	files := r.openFiles("a")
	_, err := raidstorage.Copy(r.Context(), files, source, raidstorage.CopyOptions{})
	r.ok(errors.Join(err, files.Close()))
	r.mirrorCfg.Force = []string{"a"}
	r.startServer()
	pass(10 * time.Second)
	r.verify(raidstorage.VerifyOptions{})
}

func (r *shapeRow) isNamedInAWarning() bool {
	return strings.Contains(fmt.Sprint(r.m.Status().Warnings, r.ar.Load().Status().Alerts), "transaction "+r.tid.String()) ||
		strings.Contains(fmt.Sprint(r.m.Status().Warnings), r.tid.String()+".blob")
}

// check demands that clients and the backup have the right contents, or that those still exist and a warning names the blob.
func (r *shapeRow) check() {
	r.Helper()
	served, archived := r.servesRight(), r.archivesRight()
	isOnADisk := slices.ContainsFunc(r.glob("*/blobs/"+strings.Repeat("0x00/", 8)+"0x"+r.tid.String()+".blob"), func(path string) bool {
		contents, err := os.ReadFile(path)
		return string(contents) == r.right && err == nil
	})
	if !(served && archived) && !((archived || isOnADisk) && r.isNamedInAWarning()) {
		r.Fatalf("the right contents are served: %v, archived: %v, on a disk: %v; warnings: %+v, %+v",
			served, archived, isOnADisk, r.m.Status().Warnings, r.ar.Load().Status().Alerts)
	}
}
