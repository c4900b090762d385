package zeoserver

import (
	"context"
	"io"
	"os"
	"slices"

	"github.com/zeoraid/raidstorage/storage"
)

// The storage takes the blobs of a transaction before that has the turn: while a large one is
// copied, others commit. What it does not take is copied in the transaction's turn, and shows
// then what is wrong. It is kept from vote to vote.

// maxPrestaged is how many transactions may have blobs in a storage that are not committed. Those of
// others are copied in their turn.
const maxPrestaged = 8

// prestagedBlobs are those of a transaction, by their index in its log.
type prestagedBlobs struct {
	byIndex map[int]storage.TakenBlob
	slot    chan struct{} // nil: it has none
}

// prestageBlobs has the storage take the blobs, if it can. The transaction has not had the turn: who
// has it must not wait for the others' slots.
func (t *txn) prestageBlobs(ctx context.Context) {
	if len(t.log.blobs) == 0 {
		return
	}
	taker, err := storage.Can[storage.BlobTaker](t.c.store.storage)
	if err != nil {
		return
	}
	blobs, indexes, err := t.log.newBlobs()
	if err != nil {
		return
	}
	select {
	case t.c.store.prestageSlots <- struct{}{}:
	default: // to wait for one behind this in the turn would be for ever
		return
	}
	taken := &t.log.prestaged
	taken.slot = t.c.store.prestageSlots
	all, err := taker.TakeBlobs(ctx, blobs)
	if err != nil {
		return
	}
	taken.byIndex = make(map[int]storage.TakenBlob, len(all))
	for i, blob := range all {
		if blob != nil {
			taken.byIndex[indexes[i]] = blob
		}
	}
}

// newBlobs returns the blobs that replay stores, in its order, and their indexes.
func (l *opLog) newBlobs() (blobs []storage.NewBlob, indexes []int, err error) {
	final, err := l.lastStores()
	if err != nil {
		return nil, nil, err
	}
	stores := make([]storage.OID, 0, len(l.blobs))
	for oid, last := range final {
		if last.blob > 0 {
			stores = append(stores, oid)
		}
	}
	slices.SortFunc(stores, func(a, b storage.OID) int { return final[a].index - final[b].index })
	for _, oid := range stores {
		index := int(final[oid].blob - 1)
		file := fileAt(l.blobs[index])
		info, err := os.Lstat(string(file))
		if err != nil {
			return nil, nil, err
		}
		blobs = append(blobs, storage.NewBlob{OID: oid, Bytes: io.NewSectionReader(file, 0, info.Size()), Path: string(file)})
		indexes = append(indexes, index)
	}
	return blobs, indexes, nil
}

// release gives back what the storage has taken.
func (b *prestagedBlobs) release() {
	for _, taken := range b.byIndex {
		taken.Release()
	}
	if b.slot != nil {
		<-b.slot
	}
}

// fileAt reads the file with this name, which is open only then: a transaction may have many.
type fileAt string

// ReadAt implements io.ReaderAt.
func (path fileAt) ReadAt(p []byte, off int64) (int, error) {
	if err := checkRegularFile(string(path)); err != nil { // a shared one may have been exchanged since
		return 0, err
	}
	f, err := os.Open(string(path))
	if err != nil {
		return 0, err
	}
	defer f.Close()
	return f.ReadAt(p, off)
}
