package mirrortests

import (
	"errors"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// onEveryStorage runs test on an empty storage of each kind.
func onEveryStorage(t *testing.T, test func(*testing.T, storage.Storage)) {
	t.Helper()
	client, _ := serverWithoutGC(t, "client")
	file := filestorage.Backend("file", filepath.Join(t.TempDir(), "Data.fs"), filestorage.Options{})
	for _, b := range []storage.Backend{client, file, memstorage.Backend("memory")} {
		s, err := b.Open(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		t.Run(b.Name, func(t *testing.T) { test(t, s) })
		wantSame(t, "close", s.Close(), nil)
	}
	t.Run("mirror", func(t *testing.T) { test(t, storagetest.NewMirror(t, "a", "b")) })
}

func TestMissingObjectMatchesErrNotFound(t *testing.T) {
	t.Parallel()
	onEveryStorage(t, func(t *testing.T, s storage.Storage) {
		storagetest.Commit(t, s, map[storage.OID]string{0: storagetest.Pickled("root")})
		err := storage.View(t.Context(), s, func(tx *storage.Tx) error {
			_, err := tx.Get(7)
			return err
		})
		if !errors.Is(err, raidstorage.ErrNotFound) || errors.Is(err, raidstorage.ErrClosed) {
			t.Errorf("Get returned %v", err)
		}
	})
}

func TestHistoryWithoutALimitIsRefused(t *testing.T) {
	t.Parallel()
	onEveryStorage(t, func(t *testing.T, s storage.Storage) {
		storagetest.Commit(t, s, map[storage.OID]string{0: storagetest.Pickled("root")})
		_, err := s.(storage.Historian).History(t.Context(), 0, 0)
		mirrorfixture.WantErr[*storage.InvalidError](t, "History", err)
	})
}

func TestLongDescriptionIsRefusedWithItsLimit(t *testing.T) {
	t.Parallel()
	onEveryStorage(t, func(t *testing.T, s storage.Storage) {
		_, err := s.Begin(t.Context(), storage.Meta{Description: make([]byte, 70000)})
		if err == nil || !strings.Contains(err.Error(), "description of 70000 bytes is too long: at most 65535") {
			t.Errorf("Begin returned %v", err)
		}
	})
}

func TestUndoOfAnUnknownTransactionNamesNoObject(t *testing.T) {
	t.Parallel()
	onEveryStorage(t, func(t *testing.T, s storage.Storage) {
		tid := storagetest.Commit(t, s, map[storage.OID]string{0: storagetest.Pickled("root")})
		_, err := storage.Revert(t.Context(), s, storage.Meta{}, tid-1)
		if text := mirrorfixture.WantErr[*storage.UndoError](t, "Revert", err).Error(); strings.Contains(text, "object") {
			t.Errorf("Revert returned %v", err)
		}
	})
}

func TestViewAtThePresentTimeNamesView(t *testing.T) {
	t.Parallel()
	err := storage.ViewAt(t.Context(), memstorage.New("memory"), storage.TIDFromTime(time.Now()), nil)
	if err == nil || !strings.Contains(err.Error(), "use View") {
		t.Errorf("ViewAt returned %v", err)
	}
}
