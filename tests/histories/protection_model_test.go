package histories_test

// This file keeps the model up to date, and compares the mirror with it.

import (
	"cmp"
	"context"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storagetest"
)

// protModel is the name under which the model has its files.
const protModel = "model"

// openAlone opens the files of a backend, or others in that layout, without a mirror.
func (r *protRun) openAlone(name string, durability filestorage.Durability) *filestorage.Storage {
	r.must("mkdir", os.MkdirAll(r.home(name), 0o700))
	s, err := filestorage.Open(r.ctx, r.file(name), filestorage.Options{BlobDir: r.blobDir(name), Durability: durability, PackDropOld: true})
	r.must("open "+name, err)
	return s
}

func (r *protRun) openModel() {
	r.model, r.modelLog = r.openAlone(protModel, filestorage.NoSync), nil
}

// editModel lets edit change the files of the model.
func (r *protRun) editModel(edit func()) {
	r.must("close the model", r.model.Close())
	edit()
	r.remove(r.file(protModel) + ".*")
	r.openModel()
}

// catchUp gives the model the transactions that the mirror has made itself.
func (r *protRun) catchUp() {
	last, err := raidstorage.Copy(r.ctx, r.model, r.m, raidstorage.CopyOptions{})
	r.must("extend the model", err)
	if last > r.tids[len(r.tids)-1] {
		r.tids, r.modelLog = append(r.tids, last), nil
	}
}

// protBlob is a revision of a blob, with its contents in the model.
type protBlob struct {
	oid  raidstorage.OID
	tid  raidstorage.TID
	data string
}

// blobs lists the blobs of the model, oldest first.
func (r *protRun) blobs() (all []protBlob) {
	txns, err := r.log(r.model)
	r.must("read the model", err)
	for _, txn := range txns {
		for _, rec := range txn.Records {
			if rec.HasBlob {
				all = append(all, protBlob{rec.OID, rec.TID, rec.Blob})
			}
		}
	}
	return all
}

func (r *protRun) blobFile(name string, b protBlob) string {
	return filepath.Join(r.blobDir(name), blobdir.File(blobdir.Bushy, b.oid, b.tid))
}

// protClient commits as a ZEO server does, which pickles an extension without a memo. A backend on another host
// would drop that memo, so that its log could not repair the others in place.
type protClient struct{ raidstorage.Storage }

func (c protClient) Begin(ctx context.Context, meta raidstorage.Meta) (raidstorage.Txn, error) {
	meta.Extension = []byte(protWithoutMemo(string(meta.Extension)))
	return c.Storage.Begin(ctx, meta)
}

func protWithoutMemo(extension string) string {
	return strings.ReplaceAll(strings.ReplaceAll(extension, "q\x00", ""), "q\x01", "")
}

// commit makes n commits or undos, each in all the storages.
func (r *protRun) commit(n int, to ...raidstorage.Storage) {
	var clients []raidstorage.Storage
	for _, s := range to {
		clients = append(clients, protClient{s})
	}
	r.rotRun.commit(n, clients...)
}

func (r *protRun) work() { r.commit(1+r.rng.IntN(5), r.m) }

func (r *protRun) commitTxn(txn *rotTxn) {
	r.must("commit", r.apply(txn, protClient{r.m}))
	r.acknowledge(txn)
}

// commitText gives an object a record of at least size bytes.
func (r *protRun) commitText(oid, size int) {
	txn := r.newTxn(oid)
	txn.writes[0].data = []byte(storagetest.Pickled(strings.Repeat("x", size)))
	r.commitTxn(txn)
}

// commitBlobs commits a new revision of each blob, and of an object that follows them in the transaction.
func (r *protRun) commitBlobs() { r.commitTxn(r.newTxn(1, rotBlobs, rotReachable)) }

// wantBlob reads a blob as often as it takes to use every backend.
func (r *protRun) wantBlob(b protBlob) {
	for range r.full() {
		r.wantBlobIn(r.m, b)
	}
}

func (r *protRun) wantBlobIn(s raidstorage.BlobLoader, b protBlob) {
	if got, err := mirrorfixture.ReadBlob(s.OpenBlob(r.ctx, b.oid, b.tid)); err != nil || got != b.data {
		r.fatalf("the blob of %v at %v is %.30q (%d bytes), %v; want %.30q (%d bytes)", b.oid, b.tid, got, len(got), err, b.data, len(b.data))
	}
}

// readAll compares the mirror with the model. The order of the readers is random, because the first that
// meets damage repairs it.
func (r *protRun) readAll() {
	readers := []func(raidstorage.Storage){r.readRevisions, r.readCurrent, r.readSortedLog}
	for _, i := range r.rng.Perm(len(readers)) {
		readers[i](r.m)
	}
}

// readSortedLog ignores the order of the records in a transaction, which a conversion changes.
func (r *protRun) readSortedLog(s raidstorage.Storage) {
	rotSame(&r.rotRun, "log", s, func(s raidstorage.Storage) ([]storagetest.LogTransaction, error) {
		txns, err := r.log(s)
		for i, txn := range txns {
			txns[i].Extension = protWithoutMemo(txn.Extension)
			slices.SortFunc(txn.Records, func(a, b storagetest.LogRecord) int { return cmp.Compare(a.OID, b.OID) })
		}
		return txns, err
	})
}
