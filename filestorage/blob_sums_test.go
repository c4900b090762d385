package filestorage

import (
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/replica/native"
	"github.com/zeoraid/raidstorage/internal/replica/openargs"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
)

// silentPeers makes a storage keep sums. Its methods must not be called.
type silentPeers struct{ heal.Peers }

func TestTableOfBlobSumsIsMaintainedWhileTheCountRests(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		path := filepath.Join(t.TempDir(), "Data.fs")
		s, err := Open(openargs.WithPeers(t.Context(), silentPeers{}), path, Options{BlobDir: path + ".blobs"})
		testutil.Must(t, err)
		defer s.Close()
		_, err = storage.Update(t.Context(), s, storage.Meta{}, func(txn storage.Txn) error {
			return storage.StoreBlob(t.Context(), txn, 1, 0, []byte("cZODB.blob\nBlob\n.N."), strings.NewReader("contents"))
		})
		testutil.Must(t, err)
		k := native.Of(s).Sums.(*sumKeeper)
		k.refreshCount()
		synctest.Wait()
		count := k.blobs.count.Load()
		k.blobs.rested = time.Now().Add(time.Hour) // as after a slow count
		testutil.Must(t, os.Remove(path+blobdir.SumsSuffix))
		k.refreshCount()
		synctest.Wait()
		_, err = os.Stat(path + blobdir.SumsSuffix)
		testutil.Must(t, err)
		if k.blobs.count.Load() != count || !k.blobs.outdated {
			t.Error("the count has not waited for the end of its rest")
		}
	})
}

func TestDamagedBlobOutsideAMirrorIsRefusedUntilItsSumsAreDeleted(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "Data.fs")
	s, err := Open(t.Context(), path, Options{BlobDir: path + ".blobs"})
	testutil.Must(t, err)
	tid, err := storage.Update(t.Context(), s, storage.Meta{}, func(txn storage.Txn) error {
		return storage.StoreBlob(t.Context(), txn, 1, 0, []byte("cZODB.blob\nBlob\n.N."), strings.NewReader("contents"))
	})
	testutil.Must(t, err)
	file, err := s.BlobPath(t.Context(), 1, tid)
	testutil.Must(t, err)
	testutil.Must(t, s.Close())
	testutil.Must(t, os.Remove(file))
	testutil.Must(t, os.WriteFile(file, []byte("CONTENTS"), 0o400))

	open := func(readOnly bool) error {
		s, err := Open(t.Context(), path, Options{BlobDir: path + ".blobs", ReadOnly: readOnly})
		testutil.Must(t, err)
		defer s.Close()
		blob, err := s.OpenBlob(t.Context(), 1, tid)
		if err != nil {
			return err
		}
		defer blob.Close()
		_, err = io.ReadAll(blob)
		return err
	}
	for _, readOnly := range []bool{true, false} {
		if err := open(readOnly); err == nil || !strings.Contains(err.Error(), "delete "+path+blobdir.SumsSuffix) {
			t.Errorf("read-only %t: got %v", readOnly, err)
		}
	}
	testutil.Must(t, os.Remove(path+blobdir.SumsSuffix))
	testutil.Must(t, open(true))
	testutil.Must(t, open(false))
}

func TestCrashOfANewStorageExcusesNoDamagedBlob(t *testing.T) {
	t.Parallel()
	open := func(dir string) *Storage {
		s, err := Open(t.Context(), filepath.Join(dir, "Data.fs"), Options{BlobDir: filepath.Join(dir, "blobs")})
		testutil.Must(t, err)
		t.Cleanup(func() { testutil.Must(t, s.Close()) })
		return s
	}
	live, crashed := t.TempDir(), t.TempDir()
	tid, err := storage.Update(t.Context(), open(live), storage.Meta{}, func(txn storage.Txn) error {
		return storage.StoreBlob(t.Context(), txn, 1, 0, []byte("cZODB.blob\nBlob\n.N."), strings.NewReader("contents"))
	})
	testutil.Must(t, err)
	testutil.Must(t, os.CopyFS(crashed, os.DirFS(live)))

	s := open(crashed)
	testutil.Must(t, os.WriteFile(s.blobs.Path(1, tid), []byte("CONTENTS"), 0o600))
	if _, err := s.BlobPath(t.Context(), 1, tid); !heal.IsUnreadable(err) {
		t.Errorf("got %v, want a refusal", err)
	}
}
