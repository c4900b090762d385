package admin_test

import (
	"context"
	"encoding/json"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/config"
	"github.com/zeoraid/raidstorage/storagetest"
)

// The monitor polls every 30 s and counts blobs hourly. The status must not show a backend that was
// filled in between as empty.
func TestStatusReportsCurrentSizes(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		cfg, err := config.Default(t.TempDir(), "127.0.0.1:0", "", "1")
		if err != nil {
			t.Fatal(err)
		}
		opened, err := cfg.Open(ctx, nil)
		if err != nil {
			t.Fatal(err)
		}
		defer opened.Close()
		server, err := admin.New(admin.Config{Mirrors: opened.Mirrors, Monitors: opened.Monitors})
		if err != nil {
			t.Fatal(err)
		}
		defer server.Shutdown(context.Background())
		synctest.Wait() // the monitor has measured the empty files

		const size = 100_000
		filler := strings.Repeat("x", size)
		txn, err := opened.Mirrors["1"].Begin(ctx, raidstorage.Meta{})
		if err == nil {
			err = txn.(raidstorage.BlobTxn).StoreBlob(ctx, 0, 0, []byte(storagetest.Pickled(filler)), strings.NewReader(filler))
		}
		if err == nil {
			_, err = txn.Vote(ctx)
		}
		if err == nil {
			_, err = txn.Finish(ctx)
		}
		if err != nil {
			t.Fatal(err)
		}

		w := httptest.NewRecorder()
		server.Handler().ServeHTTP(w, httptest.NewRequestWithContext(ctx, "GET", "http://127.0.0.1:8180/status", nil))
		var st admin.Status
		if err := json.Unmarshal(w.Body.Bytes(), &st); err != nil {
			t.Fatal(err)
		}
		for _, b := range st.Mirrors[0].Backends {
			if b.SizeBytes < 2*size {
				t.Errorf("backend %s: %d bytes, want at least %d", b.Name, b.SizeBytes, 2*size)
			}
		}
	})
}
