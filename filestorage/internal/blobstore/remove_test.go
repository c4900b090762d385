package blobstore

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage/internal/setaside"
	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/replica/sumkeeper"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
)

func wantContents(t *testing.T, path, want string) {
	t.Helper()
	if got, err := os.ReadFile(path); string(got) != want || err != nil {
		t.Errorf("%s has %.20q, %v; want %.20q", path, got, err, want)
	}
}

func placeFile(t *testing.T, path, contents string) {
	t.Helper()
	testutil.Must(t, errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, []byte(contents), 0o600)))
}

func TestOrphanStaysIfItsRecordCannotBeRead(t *testing.T) {
	a, _ := pair(t, "good")
	if err := a.RemoveOrphan(one, func() (bool, error) { return false, syscall.EIO }); !errors.Is(err, syscall.EIO) {
		t.Errorf("got %v", err)
	}
	a.want(t, "good")
}

func TestTruncatedBlobStaysWhileALinkMayNeedIt(t *testing.T) {
	a, w := watchedReplica(t)
	testutil.Must(t, os.Symlink(a.path(), a.Path(1, 2)))
	w.failing = 1
	a.RemoveTruncated(t.Context(), []Name{one})
	wantContents(t, a.path(), "good")
}

func TestBlobThatIsNeededAgainKeepsItsFileAndItsSums(t *testing.T) {
	for _, keep := range []bool{false, true} {
		a, _ := pair(t, "good")
		sweep, err := a.BeginSweep(t.Context(), []Name{one}, keep)
		testutil.Must(t, err)
		testutil.Must(t, sweep.Remove(one, true))
		a.want(t, "good")
		a.wantSums(t, "good")
	}
}

func TestRemovalOfABlobKeepsTheLinkToItsDirectory(t *testing.T) {
	a, _ := pair(t, "good")
	commit(t, a.Store, Name{1, 2}, "truncated")
	dir, elsewhere := filepath.Dir(a.path()), filepath.Join(t.TempDir(), "moved")
	testutil.Must(t, errors.Join(os.Rename(dir, elsewhere), os.Symlink(elsewhere, dir)))
	a.RemoveTruncated(t.Context(), []Name{{1, 2}})
	wantBlob(t, a.Store, one, "good")
}

func TestListingRemovesOnlyTemporaryFilesOfEarlierSessions(t *testing.T) {
	a, _ := pair(t, "good")
	dir := filepath.Dir(a.path())
	files := map[string]bool{
		a.dir.tempName(dir):                          true,
		filepath.Join(dir, "python.tmp"):             true,
		filepath.Join(dir, "raidstorage-notes"):      true,
		filepath.Join(dir, "raidstorage-killed.tmp"): false,
	}
	for path := range files {
		placeFile(t, path, "staged")
	}
	_, err := a.List(t.Context())
	testutil.Must(t, err)
	for path, stays := range files {
		if osfile.Exists(path) != stays {
			t.Errorf("%s stays: %t", path, !stays)
		}
	}
}

func TestBlobThatCannotBeSavedFailsTheSave(t *testing.T) {
	a, _ := pair(t, "good")
	testutil.Must(t, errors.Join(os.Remove(a.path()), os.Mkdir(a.path(), 0o700))) // it can be neither linked nor copied
	if err := a.Save(t.Context(), a.opts.DataFile+".tr0", []Name{one}); err == nil {
		t.Error("the truncation would continue")
	}
}

func TestBlobInTheOtherLayoutOverwritesNone(t *testing.T) {
	a, _ := pair(t, "good")
	lawn := a.dir.otherLayout().file(one.OID, one.TID)
	a.reopen(t, func() { placeFile(t, lawn, "other") })
	wantContents(t, a.path(), "good")
	wantContents(t, lawn, "other")
}

func TestUnmountedDirectoryDoesNotPassForAnEmptyOne(t *testing.T) {
	for name, id := range map[string]string{"unmounted": "", "another disk": "of another directory"} {
		t.Run(name, func(t *testing.T) {
			a, _ := pair(t, "good")
			away, filter := a.Dir()+".away", a.NewFilter()
			testutil.Must(t, errors.Join(os.Rename(a.Dir(), away), os.Mkdir(a.Dir(), 0o700)))
			if id != "" {
				placeFile(t, filepath.Join(a.Dir(), blobdir.IDFile), id)
			}
			if page, err := a.Digests(t.Context(), sumkeeper.BlobDigest{}, storage.MaxTID); err == nil {
				t.Errorf("a comparison gets %+v", page)
			}
			if _, err := a.Stamp(t.Context(), one.OID, one.TID); err == nil {
				t.Error("a repair takes the blob for missing")
			}
			if err := a.Stage(t.Context(), Upload{OID: 2}, strings.NewReader("new"), func(*Staged) error { return nil }); err == nil {
				t.Error("a blob was stored in the mount point")
			}
			filter.mayHave(one.OID)
			testutil.Must(t, a.PruneSums(nil, t.Context().Err))

			testutil.Must(t, errors.Join(os.RemoveAll(a.Dir()), os.Rename(away, a.Dir())))
			if a.wantSums(t, "good"); !filter.mayHave(one.OID) {
				t.Error("a copy would omit the blob")
			}
		})
	}
}

func TestFilterExcludesNoObjectWhoseDirectoryItCannotList(t *testing.T) {
	a, _ := pair(t, "good")
	parent, filter := filepath.Dir(filepath.Dir(a.path())), a.NewFilter()
	testutil.Must(t, errors.Join(os.RemoveAll(parent), os.Symlink(filepath.Base(parent), parent)))
	if !filter.mayHave(one.OID) {
		t.Error("a copy would omit the blob")
	}
}

func TestPackRescuesTheLastCopyOfABlob(t *testing.T) {
	unsummed := func(a *replica) { testutil.Must(t, os.Remove(a.path())); a.dir.table.free(one) }
	for name, c := range map[string]struct {
		prepare func(a, b *replica)
		rescued bool
	}{
		"with sums":               {func(a, _ *replica) { testutil.Must(t, os.Remove(a.path())) }, true},
		"on an in-sync backend":   {func(a, _ *replica) { unsummed(a) }, false}, // whose file may be newer
		"only on a follower":      {func(a, b *replica) { unsummed(a); b.outside = true }, true},
		"on an absent backend":    {func(a, b *replica) { unsummed(a); b.down = true }, true},
		"damaged on that backend": {func(a, b *replica) { unsummed(a); overwrite(t, b.path(), "evil") }, true},
	} {
		t.Run(name, func(t *testing.T) {
			a, b := pair(t, "good")
			placeFile(t, a.dir.old().file(one.OID, one.TID), "good")
			c.prepare(a, b)
			if testutil.Must(t, removeOldBlobs(t, a)); osfile.Exists(a.path()) != c.rescued || osfile.Exists(a.dir.old().path) {
				t.Errorf("rescued: %t, the old directory is left: %t", osfile.Exists(a.path()), osfile.Exists(a.dir.old().path))
			}
		})
	}
}

func TestRescueDoesNotOverwriteABlobThatHasReturned(t *testing.T) {
	a, b := pair(t, "good")
	placeFile(t, a.dir.old().file(one.OID, one.TID), "outvoted")
	a.RemoveTruncated(t.Context(), []Name{one})
	b.down, b.asked = true, func() { commit(t, a.Store, one, "good") }
	testutil.Must(t, removeOldBlobs(t, a))
	a.want(t, "good")
}

func TestPackKeepsTheIntactOldFileOfABlobThatStaysDamaged(t *testing.T) {
	a, _ := pair(t, "good")
	a.others = nil
	placeFile(t, a.dir.old().file(one.OID, one.TID), "good")
	overwrite(t, a.path(), "[redacted]") // it stays until an operator decides
	testutil.Must(t, removeOldBlobs(t, a))
	kept, _ := filepath.Glob(filepath.Join(a.Dir(), setaside.BlobDir, "*"))
	if len(kept) != 1 {
		t.Fatalf("kept %q", kept)
	}
	wantContents(t, kept[0], "good")
}

func TestOldBlobsStayIfTheLogCannotBeSearched(t *testing.T) {
	a, _ := pair(t, "good")
	old := a.dir.old().file(2, 2)
	placeFile(t, old, "last copy")
	if err := a.RemoveOld(t.Context(), func(Name) (bool, error) { return false, syscall.EIO }, t.Context().Err); err == nil {
		t.Error("the pack would continue")
	}
	wantContents(t, old, "last copy")
}

func TestOldFileIsASourceOnlyIfItIsIntact(t *testing.T) {
	for _, contents := range []string{"evil", "good, and more", "unreadable"} {
		a, _ := pair(t, "good")
		placeFile(t, a.dir.old().file(one.OID, one.TID), contents)
		if contents == "unreadable" {
			a.dir.table.free(one)
			a.Hooks().SetReadAt(func(*os.File, []byte, int64) (int, error) { return 0, syscall.EIO })
		}
		_, err := a.OpenSetAside(t.Context(), one)
		wantError[*storage.NotFoundError](t, err)
	}
}

func TestSavedFileStandsInOnlyForTheSameBytes(t *testing.T) {
	path := filepath.Join(t.TempDir(), "saved")
	placeFile(t, path, "saved")
	f, err := os.Open(path)
	testutil.Must(t, err)
	defer f.Close()
	for _, contents := range []string{"saved", "sav", "saved, and more", "other", ""} {
		for _, end := range []error{io.EOF, syscall.ECONNRESET} {
			_, err := f.Seek(0, io.SeekStart)
			testutil.Must(t, err)
			source := &endingReader{strings.NewReader(contents), end}
			got, err := io.ReadAll(sameOrOther(t.Context(), &blobdir.Existing{File: f, Size: 5}, source))
			if string(got) != contents || (err == nil) != (end == io.EOF) {
				t.Errorf("%q, ending with %v, reads as %q, %v", contents, end, got, err)
			}
		}
	}
}

// endingReader returns end together with its last bytes.
type endingReader struct {
	rest *strings.Reader
	end  error
}

func (r *endingReader) Read(p []byte) (int, error) {
	n, _ := r.rest.Read(p)
	if r.rest.Len() > 0 {
		return n, nil
	}
	return n, r.end
}

func TestFileThatWasReplacedSinceItsOpeningIsNotShared(t *testing.T) {
	a, b := pair(t, "good")
	f, err := os.Open(b.path())
	testutil.Must(t, err)
	defer f.Close()
	commit(t, b.Store, one, "replaced")
	two := Name{2, 2}
	accept := func(staged *Staged) error { finish(t, a.Store, staged, two, false); return nil }
	testutil.Must(t, a.Stage(t.Context(), Upload{OID: two.OID}, &blobdir.Existing{File: f, Size: 4, Own: true}, accept))
	wantBlob(t, a.Store, two, "good")
}

func TestBlobThatCannotMoveToTheOldDirectoryStaysWithItsSums(t *testing.T) {
	a, _ := pair(t, "good")
	sweep, err := a.BeginSweep(t.Context(), []Name{one}, true)
	testutil.Must(t, err)
	placeFile(t, filepath.Join(a.dir.old().file(one.OID, one.TID), "obstacle"), "")
	if err := sweep.Remove(one, false); err == nil {
		t.Error("the failure is not reported")
	}
	a.want(t, "good")
	a.wantSums(t, "good")
}

func TestPackedBlobDoesNotReturnFromTheOldDirectory(t *testing.T) {
	a, _ := pair(t, "good")
	a.others = nil
	placeFile(t, a.dir.old().file(2, 2), "packed")
	testutil.Must(t, a.RemoveOld(t.Context(), func(Name) (bool, error) { return false, nil }, t.Context().Err))
	wantFiles(t, a.Dir(), one)
}

func TestFilterDoesNotMistakeOneRangeOfObjectsForAnother(t *testing.T) {
	a, _ := pair(t, "good")
	if filter := a.NewFilter(); filter.mayHave(one.OID+256) || !filter.mayHave(one.OID) {
		t.Error("a copy would omit the blob")
	}
}

func TestOldBlobsStayWhileAnotherStorageHasTheDirectory(t *testing.T) {
	a, _ := pair(t, "good")
	old, opts := a.dir.old().file(2, 2), a.opts
	placeFile(t, old, "from its pack")
	opts.DataFile = filepath.Join(t.TempDir(), "Data.fs")
	other, err := Open(t.Context(), a.Dir(), opts)
	testutil.Must(t, err)
	defer closeStore(t, other)
	testutil.Must(t, a.RemoveOld(t.Context(), func(Name) (bool, error) { return false, nil }, t.Context().Err))
	wantContents(t, old, "from its pack")
}
