package storagetest

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"strings"
	"testing/iotest"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/storage"
)

// txRules check what [storage.Tx] and its helpers build on a storage.
func txRules() []rule {
	return subject("tx", needs{},
		rule{name: "Stat describes the revision in the snapshot", run: checkStat},
		rule{name: "Stat has the size of a blob", needs: needs{has: BlobLoader}, run: checkBlobSize},
		rule{name: "History lists the revisions in the snapshot", needs: needs{has: Historian}, run: checkTxHistory},
		rule{name: "Revert undoes a transaction, and History shows it", needs: needs{has: Historian | Undoer}, run: checkRevert},
		rule{name: "a blob can be read in any order", needs: needs{has: BlobLoader}, run: checkSeeking},
		rule{name: "an upload survives a retry", needs: needs{has: BlobLoader}, run: checkUpload},
	)
}

func (e *env) view(fn func(*storage.Tx)) {
	e.Helper()
	e.must("View", storage.View(e.ctx, e.s, func(tx *storage.Tx) error {
		fn(tx)
		return nil
	}))
}

func (e *env) wantStat(tx *storage.Tx, oid storage.OID, want storage.ObjectInfo) {
	e.Helper()
	if got, err := tx.Stat(oid); err != nil || got != want {
		e.Errorf("Stat(%v) = %+v, %v; want %+v", oid, got, err, want)
	}
}

func checkStat(e *env) {
	tid := e.commit(objs(1, "one"))
	e.view(func(tx *storage.Tx) {
		e.commit(map[storage.OID]string{1: "a later one", 2: "two"})
		e.wantStat(tx, 1, storage.ObjectInfo{TID: tid, Size: 3, BlobSize: -1})
		_, err := tx.Stat(2)
		wantErr[*storage.NotFoundError](e, "Stat of a later object", err)
	})
}

func checkBlobSize(e *env) {
	for _, content := range []string{"", "small", strings.Repeat("large", 10000)} {
		tid := e.storeBlob(1, content)
		e.view(func(tx *storage.Tx) {
			e.wantStat(tx, 1, storage.ObjectInfo{TID: tid, Size: int64(len(blobRecord)), BlobSize: int64(len(content))})
		})
	}
}

// wantTxHistory compares the history of object 1 with want, which is oldest first, and has only tids and sizes.
func (e *env) wantTxHistory(tx *storage.Tx, want []storage.ObjectInfo) {
	e.Helper()
	var got []storage.ObjectInfo
	for info, err := range tx.History(1) {
		e.must("History", err)
		got = append(got, storage.ObjectInfo{TID: info.TID, Size: info.Size})
	}
	if slices.Reverse(got); !slices.Equal(got, want) {
		e.Errorf("the history is %v, want %v", got, want)
	}
}

func checkTxHistory(e *env) {
	const revisions = 18 // more than the first request returns
	var want []storage.ObjectInfo
	for i := range revisions {
		data := fmt.Sprint("revision ", i)
		want = append(want, storage.ObjectInfo{TID: e.commit(objs(1, data)), Size: int64(len(data))})
	}
	e.view(func(tx *storage.Tx) {
		e.commit(map[storage.OID]string{1: "later", 2: "later"})
		e.wantTxHistory(tx, want)
		for _, oid := range []storage.OID{2, 3} {
			var last error
			for _, last = range tx.History(oid) {
			}
			wantErr[*storage.NotFoundError](e, "History of a missing object", last)
		}
	})
}

func checkRevert(e *env) {
	revert := func(tid storage.TID) storage.TID {
		e.Helper()
		tid, err := storage.Revert(e.ctx, e.s, storage.Meta{}, tid)
		e.must("Revert", err)
		return tid
	}
	first, second := Pickled("first"), Pickled("the second")
	created := e.commit(objs(1, first))
	changed := e.commit(objs(1, second))
	_, err := storage.Revert(e.ctx, e.s, storage.Meta{}, created)
	wantErr[*storage.UndoError](e, "Revert of an overwritten change", err)
	restored := revert(changed)
	e.wantCurrent(1, first)
	deleted := revert(created)
	e.view(func(tx *storage.Tx) {
		e.wantTxHistory(tx, []storage.ObjectInfo{
			{TID: created, Size: int64(len(first))},
			{TID: changed, Size: int64(len(second))},
			{TID: restored, Size: int64(len(first))},
			{TID: deleted},
		})
	})
}

func checkSeeking(e *env) {
	content := make([]byte, 50000)
	_, _ = rand.NewChaCha8([32]byte{}).Read(content) // it cannot fail
	e.storeBlob(1, string(content))
	e.view(func(tx *storage.Tx) {
		blob, err := tx.OpenBlob(1)
		e.must("OpenBlob", err)
		defer blob.Close()
		want := bytes.NewReader(content)
		for _, step := range []struct {
			offset int64
			whence int
		}{{60000, io.SeekStart}, {30000, io.SeekStart}, {5000, io.SeekCurrent}, {0, io.SeekStart}, {-10, io.SeekEnd}, {-40000, io.SeekCurrent}} {
			wantPos, _ := want.Seek(step.offset, step.whence)
			if pos, err := blob.Seek(step.offset, step.whence); err != nil || pos != wantPos {
				e.Fatalf("Seek%v = %d, %v; want %d", step, pos, err, wantPos)
			}
			wantBytes, _ := io.ReadAll(io.LimitReader(want, 100))
			if got, err := io.ReadAll(io.LimitReader(blob, 100)); err != nil || !bytes.Equal(got, wantBytes) {
				e.Fatalf("at %d, the blob has %x, %v; want %x", wantPos, got, err, wantBytes)
			}
		}
		if size, err := blob.Size(); err != nil || size != want.Size() {
			e.Errorf("Size = %d, %v; want %d", size, err, want.Size())
		}
	})
}

func checkUpload(e *env) {
	const content = "read only once"
	upload, err := raidstorage.Spool(e.ctx, e.s, iotest.OneByteReader(strings.NewReader(content)))
	e.must("Spool", err)
	defer upload.Close()
	e.storeBlob(1, "first")
	attempts := 0
	tid, err := storage.Transact(e.ctx, e.s, storage.Meta{}, func(tx *storage.Tx) error {
		err := tx.PutBlob(1, []byte(blobRecord), upload, upload.Size())
		if attempts++; attempts == 1 {
			e.storeBlob(1, "a conflict")
		}
		return err
	})
	e.must("Transact", errors.Join(err, upload.Close()))
	if attempts < 2 {
		e.Errorf("the transaction has overwritten a concurrent one")
	}
	e.wantBlob(1, tid, content)
}
