//go:build interop

package zeoclient_test

import (
	"context"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
	"github.com/zeoraid/raidstorage/zeoclient"
)

func TestSampleFindsTheLostBlobsOfAServerWithoutErrorsInItsLog(t *testing.T) {
	t.Parallel()
	ctx, dir := t.Context(), testutil.ShortDir(t)
	server := startRunzeo(t, dir, 1, "")
	open := func(ctx context.Context) (storage.Storage, error) {
		return zeoclient.Open(ctx, zeoclient.Options{Addresses: []string{server.address}, TempDir: dir})
	}
	client, err := open(ctx)
	if err != nil {
		t.Fatal(err)
	}
	storagetest.Transact(t, client, storage.Meta{}, func(txn storage.Txn) error {
		return storage.StoreBlob(ctx, txn, 101, 0, []byte("\x80\x03cZODB.blob\nBlob\n.\x80\x03N."), strings.NewReader("contents"))
	})
	for range 20 { // a start reads the last transactions
		storagetest.Commit(t, client, map[storage.OID]string{0: storagetest.Pickled("root", 101)})
	}
	client.Close()
	err = filepath.WalkDir(dir, func(path string, _ fs.DirEntry, err error) error {
		if strings.HasSuffix(path, ".blob") {
			return os.Remove(path)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	m, err := raidstorage.Open(ctx, raidstorage.Config{StateDir: t.TempDir(), Backends: []storage.Backend{{Name: "server", Open: open}}})
	if err != nil {
		t.Fatal(err)
	}
	defer m.Close()
	testutil.Eventually(t, 2*time.Minute, 50*time.Millisecond, "the warning", func() bool {
		return slices.ContainsFunc(m.Status().Warnings, func(w raidstorage.Warning) bool { return w.Kind == raidstorage.WarningBlobsMissing })
	})
	server.wantQuiet(t)
}
