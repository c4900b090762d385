package zeoclient_test

import (
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
	"github.com/zeoraid/raidstorage/zeoclient"
)

// TestNoRoomHereForABlobCostsNoCopy: blobs of ZEO servers wait in a temporary directory of this
// machine. If that is full, or gone, the servers are as good as before.
func TestNoRoomHereForABlobCostsNoCopy(t *testing.T) {
	t.Parallel()
	temp := filepath.Join(t.TempDir(), "temp")
	if err := os.Mkdir(temp, 0o700); err != nil {
		t.Fatal(err)
	}
	cfg := raidstorage.Config{StateDir: t.TempDir(), TempDir: t.TempDir(), AutoRecover: raidstorage.AutoRecoverOff}
	for _, name := range []string{"1", "2"} {
		opts := startZeoserver(t, false)
		opts.TempDir = temp
		cfg.Backends = append(cfg.Backends, storage.Backend{Name: name, Open: func(ctx context.Context) (storage.Storage, error) {
			return zeoclient.Open(ctx, opts)
		}})
	}
	m, err := raidstorage.Open(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer m.Close()
	const record = "\x80\x03cZODB.blob\nBlob\n.\x80\x03N."
	store := func(oid storage.OID) (storage.TID, error) {
		txn, err := m.Begin(t.Context(), storage.Meta{})
		if err != nil {
			return 0, err
		}
		defer txn.Abort(t.Context())
		for n := range storage.OID(2) { // servers take the last one before the vote
			if err := storage.StoreBlob(t.Context(), txn, oid+n, 0, []byte(record), strings.NewReader("content")); err != nil {
				return 0, err
			}
		}
		if _, err := txn.Vote(t.Context()); err != nil {
			return 0, err
		}
		return txn.Finish(t.Context())
	}
	tid, err := store(1)
	if err != nil {
		t.Fatal(err)
	}
	if err := os.Remove(temp); err != nil {
		t.Fatal(err)
	}
	if _, err := m.OpenBlob(t.Context(), 1, tid); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("opening the blob: %v", err)
	}
	if _, err := store(10); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("storing another one: %v", err)
	}
	if s := m.Status(); s.Condition != raidstorage.Optimal {
		t.Errorf("the mirror is %v: %s", s.Condition, s.Reason)
	}
	if err := os.Mkdir(temp, 0o700); err != nil {
		t.Fatal(err)
	}
	blob, err := m.OpenBlob(t.Context(), 1, tid)
	if err != nil {
		t.Fatal(err)
	}
	defer blob.Close()
	if got, err := io.ReadAll(blob); string(got) != "content" || err != nil {
		t.Errorf("the blob is %q, %v", got, err)
	}
	storagetest.Commit(t, m, map[storage.OID]string{20: storagetest.Pickled("goes on")})
}
