package blobstore

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
)

func TestFailedWriteFailsTheCopyOfABlob(t *testing.T) {
	a, _ := pair(t, "good")
	readOnly, err := os.Open(a.path())
	testutil.Must(t, err)
	defer readOnly.Close()
	if err := a.copyBlob(t.Context(), one.OID, readOnly, strings.NewReader("new"), new(sums)); err == nil {
		t.Error("an incomplete file would be committed")
	}
}

func TestRefusedFileOfAnotherFileSystemIsNotRemoved(t *testing.T) {
	s, upload := openStore(t, t.TempDir()), filepath.Join(t.TempDir(), "upload")
	placeFile(t, upload, "new")
	if err := s.copyAndRemove(t.Context(), Upload{OID: 1}, upload, func(*Staged) error { return syscall.EINVAL }); err == nil {
		t.Error("the refusal is not reported")
	}
	wantContents(t, upload, "new")
}

func TestBulkBlobThatALaterStoreReplacesIsNotNamed(t *testing.T) {
	s := openStore(t, t.TempDir())
	s.Hooks().SetUnwritten(0)
	s.Hooks().SetBulk(0, func(*os.File) error { return nil })
	u := Upload{OID: one.OID, Deferred: true}
	both := []*Staged{stage(t, s, u, "first"), stage(t, s, u, "last")}
	_, err := s.Install(t.Context(), both[1], one, true)
	testutil.Must(t, err)
	s.Finish(both)
	s.Drop(t.Context(), both)
	wantBlob(t, s, one, "last")
}

func TestBlobSharesNoFileThatAnotherOwnerMayChange(t *testing.T) {
	existing := func(mode os.FileMode) func(*replica, *replica) (io.ReadCloser, error) {
		return func(_, b *replica) (io.ReadCloser, error) {
			f, err := os.Open(b.path())
			return &blobdir.Existing{File: f, Size: 4}, errors.Join(err, os.Chmod(b.path(), mode))
		}
	}
	take := func(s *replica, path string) (io.ReadCloser, error) {
		taken, err := s.Take(t.Context(), []storage.NewBlob{{OID: 2, Path: path, Bytes: io.NewSectionReader(strings.NewReader("good"), 0, 4)}})
		testutil.Must(t, err)
		return taken[0].Open(t.Context())
	}
	for name, open := range map[string]func(a, b *replica) (io.ReadCloser, error){
		"writable file":             existing(0o666),
		"staged by another backend": func(_, b *replica) (io.ReadCloser, error) { return take(b, b.path()) },
		"symbolic link of a client": func(a, b *replica) (io.ReadCloser, error) {
			link := filepath.Join(t.TempDir(), "upload")
			testutil.Must(t, os.Symlink(b.path(), link))
			return take(a, link)
		},
	} {
		t.Run(name, func(t *testing.T) {
			a, b := pair(t, "good")
			blob, err := open(a, b)
			testutil.Must(t, err)
			defer blob.Close()
			testutil.Must(t, a.Stage(t.Context(), Upload{OID: 2}, blob, func(staged *Staged) error {
				finish(t, a.Store, staged, Name{2, 2}, false)
				return nil
			}))
			overwrite(t, b.path(), "evil")
			wantContents(t, a.Path(2, 2), "good")
		})
	}
}

func TestFailedMoveToAnotherFileSystemKeepsTheStagedBlob(t *testing.T) {
	s := openStore(t, t.TempDir())
	staged, to := stage(t, s, Upload{OID: one.OID}, "good"), filepath.Join(testutil.MemoryDir(t), "blob")
	s.Hooks().SetSync(func(*os.File) error { return syscall.EIO })
	if err := s.dir.move(staged.temp, to); err != nil {
		wantContents(t, staged.temp, "good")
	} else { // both are on one file system
		wantContents(t, to, "good")
	}
}

func TestBulkWorkSyncsWhatLiesOnAnotherFileSystem(t *testing.T) {
	s, other := openStore(t, t.TempDir()), testutil.MemoryDir(t)
	far, w := Name{1 << 56, 1}, &syncedFiles{names: make(map[string]os.FileInfo)}
	link := filepath.Join(s.Dir(), "0x01")
	testutil.Must(t, os.Symlink(other, link))
	s.Hooks().SetSync(w.sync)
	s.Hooks().SetUnwritten(0)
	s.Hooks().SetBulk(0, func(*os.File) error { return nil })
	for _, name := range []Name{one, far} {
		finish(t, s, stage(t, s, Upload{OID: name.OID, Deferred: true}, "bulk"), name, true)
	}
	testutil.Must(t, s.SyncDeferred())
	here, errHere := os.Stat(s.Dir())
	there, errThere := os.Stat(other)
	if testutil.Must(t, errors.Join(errHere, errThere)); !osfile.SameDevice(here, there) {
		w.wantDurable(t, link, s.Path(far.OID, far.TID))
	}
}
