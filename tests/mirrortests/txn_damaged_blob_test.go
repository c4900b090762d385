package mirrortests

import (
	"context"
	"io"
	"strings"
	"testing"
	"testing/iotest"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
)

func blobEndingIn(err error) io.ReadCloser {
	return io.NopCloser(io.MultiReader(strings.NewReader("the pho"), iotest.ErrReader(err)))
}

// Rule V16: only a copy may carry a damaged blob, and only one that is final and has no invented bytes.
func TestDamagedBlobIsNotCommittedAsAnIntactOne(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		m, ctx := w.Start(), t.Context()
		tid := w.MustCommit(m, 1, "before") + 1
		upload := func(txn raidstorage.Txn, blob io.ReadCloser) error {
			return raidstorage.StoreBlob(ctx, txn, 2, 0, []byte(blobRecord), blob)
		}
		restore := func(txn raidstorage.Txn, blob io.ReadCloser) error {
			open := func(context.Context) (io.ReadCloser, error) { return blob, nil }
			return txn.Restore(ctx, raidstorage.Record{OID: 2, TID: tid, Data: []byte(blobRecord), OpenBlob: open})
		}
		for name, c := range map[string]struct {
			stage  func(raidstorage.Txn, io.ReadCloser) error
			damage heal.DamagedBlobError
		}{
			"an upload":                        {upload, heal.DamagedBlobError{}},
			"a copy that may yet be repaired":  {restore, heal.DamagedBlobError{Postponed: true}},
			"a copy with zeros for bad blocks": {restore, heal.DamagedBlobError{Padded: true}},
		} {
			txn, err := m.Begin(ctx, raidstorage.Meta{TID: tid})
			wantSame(t, "begin", err, nil)
			mirrorfixture.WantErr[*heal.DamagedBlobError](t, name, c.stage(txn, blobEndingIn(&c.damage)))
			wantSame(t, "abort", txn.Abort(ctx), nil)
		}
	})
}
