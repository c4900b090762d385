//go:build interop && compare

package interop_test

import (
	"bytes"
	"io"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
)

// txFeatures are the libraryFeatures that an HTTP service uses.
func txFeatures() []feature {
	file := func(work string) peer { return peer{"`FileStorage`", wholeWork(work, "file:$copy")} }
	return []feature{
		{"`Stat`", onMirror(statAll), peer{}, []sized{{scatteredOIDs, 5000}, {smallBlobs, 500}}},
		{"`Tx.History`", onMirror(rangeOverHistory), file("history"), []sized{{manyRevisions, 20000}}},
		{"`Revert`", onMirror(revertLast), file("undo"), []sized{{hugeChange, 50000}}},
		{"100 ranges with `OpenBlob`", onMirror(readRanges), peer{}, []sized{{largeBlob, 200}}},
		{"`Spool` and `PutBlob`", spoolAll, peer{}, []sized{{largeBlob, 200}}},
		{"`Transact` with a waiting feed", transactWithFeed, file("commit"), []sized{{tinyTransactions, 1000}}},
	}
}

func statAll(r *trial, s storage.Storage) time.Duration {
	return viewEach(r, s, func(tx *storage.Tx, oid storage.OID) error {
		_, err := tx.Stat(oid)
		return err
	})
}

func rangeOverHistory(r *trial, s storage.Storage) time.Duration {
	return viewEach(r, s, func(tx *storage.Tx, oid storage.OID) error {
		for _, err := range tx.History(oid) {
			if err != nil {
				return err
			}
		}
		return nil
	})
}

func revertLast(r *trial, s storage.Storage) time.Duration {
	return r.timed(func() error {
		_, err := storage.Revert(r.ctx, s, storage.Meta{}, r.layout.after(r.layout.Revisions))
		return err
	})
}

// readRanges opens the blob for each range, as a service does for each request.
func readRanges(r *trial, s storage.Storage) time.Duration {
	const ranges, length = 100, 4096
	return viewEach(r, s, func(tx *storage.Tx, oid storage.OID) error {
		for i := range ranges {
			if err := readRange(tx, oid, int64(i*(r.layout.BlobBytes/ranges)), length); err != nil {
				return err
			}
		}
		return nil
	})
}

func readRange(tx *storage.Tx, oid storage.OID, offset, length int64) error {
	blob, err := tx.OpenBlob(oid)
	if err != nil {
		return err
	}
	defer blob.Close()
	if _, err := blob.Seek(offset, io.SeekStart); err != nil {
		return err
	}
	_, err = io.CopyN(io.Discard, blob, length)
	return err
}

func spoolAll(r *trial) time.Duration {
	r.empty = true
	mirror := r.openMirror(nil)
	body := bytes.NewReader(bytes.Repeat([]byte{1}, r.layout.BlobBytes))
	return r.timed(func() error {
		upload, err := raidstorage.Spool(r.ctx, mirror, body)
		if err != nil {
			return err
		}
		defer upload.Close()
		_, err = storage.Transact(r.ctx, mirror, storage.Meta{}, func(tx *storage.Tx) error {
			return tx.PutBlob(1, []byte("record"), upload, upload.Size())
		})
		return err
	})
}

// transactWithFeed is transactAll beside a consumer that each commit wakes.
func transactWithFeed(r *trial) time.Duration {
	r.empty = true
	mirror := r.openMirror(nil)
	commits := r.layout.Revisions * r.layout.Objects / r.layout.PerTransaction
	return r.timed(func() error {
		received := make(chan error, 1)
		go func() { received <- followCommits(r, mirror, commits) }()
		testutil.Must(r.t, commitLayout(r, mirror))
		return <-received
	})
}

func followCommits(r *trial, s storage.Storage, commits int) error {
	for _, err := range storage.Follow(r.ctx, s, 0) {
		if commits--; err != nil || commits == 0 {
			return err
		}
	}
	return io.ErrUnexpectedEOF
}
