//go:build interop && compare

package interop_test

import (
	"bytes"
	"io"
	"iter"
	"runtime"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zeoclient"
)

// libraryFeatures compare a mirror of two files with Python's FileStorage, each in the process of its caller.
func libraryFeatures() []feature {
	file := func(work string) peer { return peer{"`FileStorage`", wholeWork(work, "file:$copy")} }
	client := peer{"ZEO's client, `runzeo`", wholeWork("load", "zeo:$runzeo")}
	return append([]feature{
		{"`Get`", onMirror(getAll), file("load"), []sized{{scatteredOIDs, 50000}, {largeRecords, 100}}},
		{"`Get` with `zeoclient`", getOverZEO, client, []sized{{scatteredOIDs, 5000}}},
		{"`OpenBlob`", onMirror(readBlobs), file("download"), []sized{{smallBlobs, 500}}},
		{"`Transact`", transactAll, file("commit"), []sized{{tinyTransactions, 1000}, {hugeTransaction, 20000}}},
		{"`Iterate`", onMirror(iterateAll), file("iterate"), []sized{{tinyTransactions, 20000}}},
		{"`Follow`", onMirror(followAll), file("iterate"), []sized{{tinyTransactions, 20000}}},
		{"`History`", onMirror(listHistory), file("history"), []sized{{manyRevisions, 20000}}},
		{"`History` below `WithCodec`", historyBelowCodec, file("history"), []sized{{manyRevisions, 2000}}},
		{"`Undo`", onMirror(undoLast), file("undo"), []sized{{hugeChange, 50000}}},
	}, txFeatures()...)
}

// timed returns the CPU time of this process and of the servers during work.
func (r *trial) timed(work func() error) time.Duration {
	runtime.GC()
	before := processCPU(r.t, 0) + r.serverCPU()
	testutil.Must(r.t, work())
	return processCPU(r.t, 0) + r.serverCPU() - before
}

// openMirror returns a verified mirror of two copies of the database. codec may be nil.
func (r *trial) openMirror(codec raidstorage.Codec) *raidstorage.Mirror {
	cfg := raidstorage.Config{StateDir: r.t.TempDir()}
	for _, name := range []string{"a", "b"} {
		dir := r.copyDatabase()
		backend := filestorage.Backend(name, dir+"/Data.fs", filestorage.Options{BlobDir: dir + "/blobs"})
		if codec != nil {
			backend = raidstorage.WithCodec(backend, codec)
		}
		cfg.Backends = append(cfg.Backends, backend)
	}
	mirror, err := raidstorage.Open(r.ctx, cfg)
	testutil.Must(r.t, err)
	r.t.Cleanup(func() { testutil.Must(r.t, mirror.Close()) })
	_, err = mirror.Verify(r.ctx, raidstorage.VerifyOptions{Blobs: true})
	testutil.Must(r.t, err)
	return mirror
}

func onMirror(work func(*trial, storage.Storage) time.Duration) action {
	return func(r *trial) time.Duration { return work(r, r.openMirror(nil)) }
}

// viewEach times a view that calls read for each object.
func viewEach(r *trial, s storage.Storage, read func(*storage.Tx, storage.OID) error) time.Duration {
	return r.timed(func() error {
		return storage.View(r.ctx, s, func(tx *storage.Tx) error {
			for i := range r.layout.Objects {
				if err := read(tx, r.layout.oid(i)); err != nil {
					return err
				}
			}
			return nil
		})
	})
}

// oid is the same as Layout.oids in features.py.
func (l layout) oid(index int) storage.OID {
	if l.Scattered {
		return storage.OID(uint32(index+1) * 2654435761)
	}
	return storage.OID(index + 1)
}

func getAll(r *trial, s storage.Storage) time.Duration {
	return viewEach(r, s, func(tx *storage.Tx, oid storage.OID) error {
		_, err := tx.Get(oid)
		return err
	})
}

func getOverZEO(r *trial) time.Duration {
	client, err := zeoclient.Open(r.ctx, zeoclient.Options{Addresses: []string{r.expand("$mirror")}})
	testutil.Must(r.t, err)
	defer client.Close()
	return getAll(r, client)
}

func readBlobs(r *trial, s storage.Storage) time.Duration {
	return viewEach(r, s, func(tx *storage.Tx, oid storage.OID) error {
		blob, err := tx.OpenBlob(oid)
		if err != nil {
			return err
		}
		defer blob.Close()
		_, err = io.Copy(io.Discard, blob)
		return err
	})
}

// transactAll times the commits of the layout to an empty mirror.
func transactAll(r *trial) time.Duration {
	r.empty = true
	mirror := r.openMirror(nil)
	return r.timed(func() error { return commitLayout(r, mirror) })
}

func commitLayout(r *trial, s storage.Storage) error {
	const classBytes = 68 // what features.py adds to a record
	oids, err := s.NewOIDs(r.ctx, r.layout.Objects)
	if err != nil {
		return err
	}
	for revision := range r.layout.Revisions {
		record := bytes.Repeat([]byte{byte(revision)}, classBytes+r.layout.RecordBytes)
		for batch := range slices.Chunk(oids, r.layout.PerTransaction) {
			_, err := storage.Transact(r.ctx, s, storage.Meta{}, func(tx *storage.Tx) error {
				for _, oid := range batch {
					if err := tx.Put(oid, record); err != nil {
						return err
					}
				}
				return nil
			})
			if err != nil {
				return err
			}
		}
	}
	return nil
}

func iterateAll(r *trial, s storage.Storage) time.Duration {
	return readLog(r, s.Iterate(r.ctx, 0, storage.MaxTID))
}

func followAll(r *trial, s storage.Storage) time.Duration {
	return readLog(r, storage.Follow(r.ctx, s, 0))
}

// readLog times reading all records of log, up to the last transaction of the layout.
func readLog(r *trial, log iter.Seq2[*storage.Transaction, error]) time.Duration {
	last := r.layout.after(r.layout.Revisions)
	return r.timed(func() error {
		for transaction, err := range log {
			if err != nil {
				return err
			}
			for _, err := range transaction.Records {
				if err != nil {
					return err
				}
			}
			if transaction.TID == last {
				return nil
			}
		}
		return io.ErrUnexpectedEOF
	})
}

func listHistory(r *trial, s storage.Storage) time.Duration {
	historian, err := storage.Can[storage.Historian](s)
	testutil.Must(r.t, err)
	return r.timed(func() error {
		_, err := historian.History(r.ctx, 1, r.layout.Revisions)
		return err
	})
}

// unchangedRecords is a codec without a cost of its own.
type unchangedRecords struct{}

func (unchangedRecords) Encode(data []byte) ([]byte, error)    { return data, nil }
func (unchangedRecords) Decode(encoded []byte) ([]byte, error) { return encoded, nil }

func historyBelowCodec(r *trial) time.Duration {
	r.empty = true
	mirror := r.openMirror(unchangedRecords{})
	source, err := filestorage.Open(r.ctx, r.expand("$file"), filestorage.Options{ReadOnly: true})
	testutil.Must(r.t, err)
	defer source.Close()
	_, err = raidstorage.Copy(r.ctx, mirror, source, raidstorage.CopyOptions{})
	testutil.Must(r.t, err)
	return listHistory(r, mirror)
}

func undoLast(r *trial, s storage.Storage) time.Duration {
	last := r.layout.after(r.layout.Revisions)
	return r.timed(func() error {
		_, err := storage.Update(r.ctx, s, storage.Meta{}, func(txn storage.Txn) error { return storage.Undo(r.ctx, txn, last) })
		return err
	})
}
