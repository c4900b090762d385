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

// maxTaking is how many transactions may have blobs in a storage that are not committed. Those of
// others are copied in their turn.
const maxTaking = 8

// takenBlobs are those of a transaction, by their index in its log.
type takenBlobs struct {
	of   map[int]storage.TakenBlob
	slot chan struct{} // nil: it has none
}

// takeBlobs has the storage take the blobs, if it can. The transaction has not had the turn: who
// has it must not wait for the others' slots.
func (t *txn) takeBlobs(ctx context.Context) {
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
	case t.c.store.taking <- struct{}{}:
	default: // to wait for one behind this in the turn would be for ever
		return
	}
	taken := &t.log.taken
	taken.slot = t.c.store.taking
	all, err := taker.TakeBlobs(ctx, blobs)
	if err != nil {
		return
	}
	taken.of = make(map[int]storage.TakenBlob, len(all))
	for i, blob := range all {
		if blob != nil {
			taken.of[indexes[i]] = blob
		}
	}
}

// newBlobs returns the blobs that replay stores, in its order, and their indexes.
func (l *opLog) newBlobs() (blobs []storage.NewBlob, indexes []int, err error) {
	final, err := l.final()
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
func (b *takenBlobs) release() {
	for _, taken := range b.of {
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
	if err := isOwnFile(string(path)); err != nil { // a shared one may have been exchanged since
		return 0, err
	}
	f, err := os.Open(string(path))
	if err != nil {
		return 0, err
	}
	defer f.Close()
	return f.ReadAt(p, off)
}
