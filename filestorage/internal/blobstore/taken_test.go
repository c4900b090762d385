package blobstore

import (
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/base/readers"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
)

// summedUpload returns a blob that arrived as the given text, and whose file now has other contents.
func summedUpload(t *testing.T, arrived, contents string) storage.NewBlob {
	path := filepath.Join(t.TempDir(), "upload")
	testutil.Must(t, os.WriteFile(path, []byte(contents), 0o600))
	sums := new(readers.Sums)
	sums.Add([]byte(arrived))
	return storage.NewBlob{OID: one.OID, Path: path, Bytes: readers.WithSums(strings.NewReader(contents), sums)}
}

func takeBlob(t *testing.T, s *Store, blob storage.NewBlob) *prestagedBlob {
	t.Helper()
	taken, err := s.Take(t.Context(), []storage.NewBlob{blob})
	testutil.Must(t, err)
	return taken[0].(*prestagedBlob)
}

func stageTaken(t *testing.T, s *Store, taken storage.TakenBlob) (staged *Staged) {
	t.Helper()
	r, err := taken.Open(t.Context())
	testutil.Must(t, err)
	testutil.Must(t, s.Stage(t.Context(), Upload{OID: one.OID}, r, func(b *Staged) error {
		staged = b
		return nil
	}))
	testutil.Must(t, r.Close())
	return staged
}

func wantNoTemps(t *testing.T, s *Store) {
	t.Helper()
	if left, err := os.ReadDir(s.dir.temp()); err != nil || len(left) > 0 {
		t.Errorf("tmp has %v: %v", left, err)
	}
}

// Damage to the upload's file must not get valid sums on any backend.
func TestLinkedBlobKeepsTheSumsOfItsArrival(t *testing.T) {
	var want sums
	want.add([]byte("good"))
	s := openStore(t, t.TempDir())
	finish(t, s, stageTaken(t, s, takeBlob(t, s, summedUpload(t, "good", "gXod"))), one, false)
	if got := s.dir.table.get(one); !want.equal(got) {
		t.Errorf("the sums are %v, want %v", got, want)
	}
}

func TestUploadWhoseFileHasChangedIsNotCopied(t *testing.T) {
	s, blob := openStore(t, t.TempDir()), summedUpload(t, "good", "gXod")
	blob.Path = ""
	if _, err := s.Take(t.Context(), []storage.NewBlob{blob}); !readers.IsLocal(err) {
		t.Errorf("got %v, want an error of the temporary file", err)
	}
	wantNoTemps(t, s)
}

func TestUploadWhoseFileWasCutIsNotTaken(t *testing.T) {
	s := openStore(t, t.TempDir())
	if _, err := s.Take(t.Context(), []storage.NewBlob{summedUpload(t, "good", "go")}); err == nil {
		t.Error("the blob was taken")
	}
	wantNoTemps(t, s)
}

func TestTakenBlobStaysUntilItsLastUserIsDone(t *testing.T) {
	s := openStore(t, t.TempDir())
	taken := takeBlob(t, s, summedUpload(t, "good", "good"))
	dropped, aborted, committed := stageTaken(t, s, taken), stageTaken(t, s, taken), stageTaken(t, s, taken)
	taken.Release()
	taken.Release()
	s.Drop(t.Context(), []*Staged{dropped})
	_, err := s.Install(t.Context(), aborted, one, false)
	testutil.Must(t, err)
	s.RemoveAborted(t.Context(), []Name{one})
	s.Drop(t.Context(), []*Staged{aborted})
	finish(t, s, committed, one, false)
	wantBlob(t, s, one, "good")
	wantNoTemps(t, s)
}

// The caller then sends the blob again, whereas a failed vote would cost a mirror its backend.
func TestTakenBlobThatACleanupHasRemovedDoesNotOpen(t *testing.T) {
	s := openStore(t, t.TempDir())
	taken := takeBlob(t, s, summedUpload(t, "good", "good"))
	testutil.Must(t, os.RemoveAll(s.dir.temp()))
	if _, err := taken.Open(t.Context()); err == nil {
		t.Error("the blob has opened")
	}
}

func TestTakenBlobGetsItsNameWhereItCannotBeLinked(t *testing.T) {
	for name, copied := range map[string]bool{"an orphan has the name": false, "no link can be made": true} {
		t.Run(name, func(t *testing.T) {
			s, blob := openStore(t, t.TempDir()), summedUpload(t, "good", "good")
			taken := takeBlob(t, s, blob)
			staged := stageTaken(t, s, taken)
			testutil.Must(t, os.WriteFile(s.Path(one.OID, one.TID), []byte("orphan"), 0o400))
			if copied { // Store.link rejects a symbolic link
				testutil.Must(t, os.Remove(taken.path))
				testutil.Must(t, os.Symlink(blob.Path, taken.path))
			}
			finish(t, s, staged, one, false)
			wantBlob(t, s, one, "good")
			taken.Release()
			wantNoTemps(t, s)
		})
	}
}

func TestPartOfAnUploadDoesNotGetTheSumsOfTheWhole(t *testing.T) {
	s, whole := openStore(t, t.TempDir()), summedUpload(t, "good day", "good day")
	part := storage.NewBlob{OID: one.OID, Bytes: io.NewSectionReader(whole.Bytes, 0, 4)}
	finish(t, s, stageTaken(t, s, takeBlob(t, s, part)), one, false)
	wantBlob(t, s, one, "good")
}
