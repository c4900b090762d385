package transfer

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/internal/replica/logcopy"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// A vote fails while later transactions are staged.
func TestFailedCommitEndsTheCopyWithoutAGap(t *testing.T) {
	dir := t.TempDir()
	job := newJob(file(dir, "db"), file(dir, "copy"))
	db := create(t, job.Source)
	const total, failing = 20, 12
	var tids []storage.TID
	for oid := range storage.OID(total) {
		tids = append(tids, storagetest.Transact(t, db, storage.Meta{}, func(txn storage.Txn) error {
			return storage.StoreBlob(t.Context(), txn, oid, 0, []byte("cZODB.blob\nBlob\nq\x00.N."), strings.NewReader("blob"))
		}))
	}
	obstacle := filepath.Join(job.Dest.BlobDir, blobdir.File(blobdir.Bushy, failing, tids[failing]))
	job.Progress = func(Result) { testutil.Must(t, os.MkdirAll(obstacle, 0o700)) }
	r, err := Run(t.Context(), job)
	if err == nil || !strings.Contains(err.Error(), tids[failing].String()) || r.Transactions != failing || r.Last != tids[failing-1] {
		t.Fatalf("the copy returned %+v, %v; want an error after %d transactions", r, err, failing)
	}
	if left, err := os.ReadDir(filepath.Join(job.Dest.BlobDir, "tmp")); len(left) > 0 || errors.Join(err, os.Remove(obstacle)) != nil {
		t.Errorf("the staged blobs are %v, with error %v", left, err)
	}
	job.Progress = func(Result) {}
	if r, err := Run(t.Context(), job); err != nil || r.Transactions != total-failing {
		t.Errorf("the resumed copy returned %+v, %v", r, err)
	}
}

// Transactions that share a write are reported only when it has succeeded, or the copy would skip them.
func TestFailedBatchCountsNoneOfItsTransactions(t *testing.T) {
	ctx := t.Context()
	dir := t.TempDir()
	source := create(t, file(dir, "db"))
	dest := create(t, file(dir, "copy"))
	const total, half = 10, 5
	for oid := range storage.OID(total) {
		storagetest.Transact(t, source, storage.Meta{}, func(txn storage.Txn) error { return txn.Store(ctx, oid, 0, []byte("data")) })
	}
	w := logcopy.NewBatchWriter(dest)
	var log []stagedTxn
	for txn, err := range source.Iterate(ctx, 0, storage.MaxTID) {
		testutil.Must(t, err)
		staged, err := w.Stage(ctx, txn)
		testutil.Must(t, err)
		log = append(log, stagedTxn{Staged: staged})
	}
	p := &pipeline{done: make(chan stagedTxn, total)}
	p.commit(ctx, w, log[:half], 0)
	if last, err := dest.LastTID(ctx); err != nil || last != log[half-1].TID {
		t.Fatalf("the copy ends at %v, with error %v; want %v", last, err, log[half-1].TID)
	}
	storagetest.Transact(t, dest, storage.Meta{TID: log[half-1].TID + 1}, func(storage.Txn) error { return nil }) // another writer
	p.commit(ctx, w, log[half:], log[half-1].TID)
	for i := range log {
		if txn := <-p.done; txn.TID != log[i].TID || (txn.err == nil) != (i < half) {
			t.Errorf("transaction %d is reported as %v, with error %v", i, txn.TID, txn.err)
		}
	}
}
