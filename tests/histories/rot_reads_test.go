package histories_test

import (
	"bytes"
	"context"
	"errors"
	"iter"
	"os"
	"reflect"
	"slices"

	"github.com/google/go-cmp/cmp"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// readAll runs the readers in random order, because the first that meets the damage repairs it.
func (r *rotRun) readAll() {
	if r.oneIn(10) { // it costs more than all other readers together
		r.readBackup()
	}
	readers := []func(raidstorage.Storage){r.readRevisions, r.readCurrent, r.readHistories, r.readLog, r.readFeed, r.readCopy}
	for _, i := range r.rng.Perm(len(readers)) {
		readers[i](r.m)
	}
}

// rotSame checks that read has the same result for s and for the model.
func rotSame[T any](r *rotRun, what string, s raidstorage.Storage, read func(raidstorage.Storage) (T, error)) {
	r.note("read %s", what)
	want, err := read(r.model)
	r.must(what+" of the model", err)
	got, err := read(s)
	r.must(what, err)
	if !reflect.DeepEqual(want, got) {
		r.fatalf("wrong %s (-want +got):\n%.3000s", what, cmp.Diff(want, got))
	}
}

func rotIsAbsent(err error) bool {
	_, absent := errors.AsType[*raidstorage.NotFoundError](err)
	return absent
}

// readRevisions loads each object from its current revision backwards, with its blobs.
func (r *rotRun) readRevisions(s raidstorage.Storage) {
	type revision struct {
		Serial, Next raidstorage.TID
		Data, Blob   string
	}
	oids := r.rng.Perm(rotObjects)
	rotSame(r, "revisions", s, func(s raidstorage.Storage) (all []revision, _ error) {
		for _, oid := range oids {
			for before := raidstorage.MaxTID; before > r.tids[0]; {
				rev, err := s.LoadBefore(r.ctx, raidstorage.OID(oid), before)
				if rotIsAbsent(err) {
					break
				}
				blob := ""
				if string(rev.Data) == rotBlobRecord {
					blob, err = mirrorfixture.ReadBlob(s.(storage.BlobLoader).OpenBlob(r.ctx, raidstorage.OID(oid), rev.Serial))
				}
				if err != nil {
					return nil, err
				}
				all, before = append(all, revision{rev.Serial, rev.Next, string(rev.Data), blob}), rev.Serial
			}
		}
		return all, nil
	})
}

func (r *rotRun) readCurrent(s raidstorage.Storage) {
	rotSame(r, "current records", s, func(s raidstorage.Storage) (all []raidstorage.Record, _ error) {
		for rec, err := range s.(storage.RecordIterator).CurrentRecords(r.ctx, 0) {
			if err != nil {
				return nil, err
			}
			all = append(all, raidstorage.Record{OID: rec.OID, TID: rec.TID, Data: bytes.Clone(rec.Data)})
		}
		return all, nil
	})
}

// readHistories reads the metadata of the transactions since the last pack time.
func (r *rotRun) readHistories(s raidstorage.Storage) {
	order := r.rng.Perm(rotObjects + 1)
	rotSame(r, "histories and undo log", s, func(s raidstorage.Storage) (all []string, err error) {
		for _, oid := range order {
			var infos []storage.TxnInfo
			if oid == rotObjects {
				infos, err = s.(storage.Undoer).UndoLog(r.ctx, 0, 1000, nil)
			} else {
				infos, err = s.(storage.Historian).History(r.ctx, raidstorage.OID(oid), 1000)
			}
			if err != nil && !rotIsAbsent(err) {
				return nil, err
			}
			for _, info := range slices.DeleteFunc(infos, func(i storage.TxnInfo) bool { return i.TID <= r.tids[0] }) {
				all = append(all, info.TID.String(), string(info.User), string(info.Description), string(info.Extension))
			}
		}
		return all, nil
	})
}

func (r *rotRun) log(s raidstorage.Storage) ([]storagetest.LogTransaction, error) {
	if s != r.model {
		return r.comparableLog(s)
	}
	var err error
	if r.modelLog == nil {
		r.modelLog, err = r.comparableLog(s)
	}
	return r.modelLog, err
}

// comparableLog omits packed deletions. A pack keeps one that points back to another, but not its copy.
func (r *rotRun) comparableLog(s raidstorage.Storage) ([]storagetest.LogTransaction, error) {
	txns, err := storagetest.Log(r.ctx, s)
	for i, t := range txns {
		if t.Status == "p" {
			txns[i].Records = slices.DeleteFunc(t.Records, func(rec storagetest.LogRecord) bool { return rec.Deleted })
		}
	}
	return slices.DeleteFunc(txns, func(t storagetest.LogTransaction) bool { return t.Status == "p" && len(t.Records) == 0 }), err
}

func (r *rotRun) readLog(s raidstorage.Storage) { rotSame(r, "log", s, r.log) }

// rotFeed iterates with Follow.
type rotFeed struct{ raidstorage.Storage }

func (f rotFeed) Iterate(ctx context.Context, from, through raidstorage.TID) iter.Seq2[*raidstorage.Transaction, error] {
	return func(yield func(*raidstorage.Transaction, error) bool) {
		for txn, err := range raidstorage.Follow(ctx, f.Storage, from-1) {
			if !yield(txn, err) || err != nil || txn.TID >= through {
				return
			}
		}
	}
}

func (r *rotRun) readFeed(s raidstorage.Storage) {
	last := len(r.tids) - 1
	if last < 2 {
		return
	}
	after := rotPick(r, r.tids[1:last]...)
	rotSame(r, "feed", s, func(s raidstorage.Storage) ([]storagetest.LogTransaction, error) {
		return storagetest.LogRange(r.ctx, rotFeed{s}, after+1, r.tids[last])
	})
}

func (r *rotRun) readCopy(s raidstorage.Storage) {
	dst := memstorage.New("copy")
	_, err := raidstorage.Copy(r.ctx, dst, s, raidstorage.CopyOptions{})
	r.must("copy", err)
	rotSame(r, "copy", dst, r.log)
}

func (r *rotRun) readBackup() {
	dir, err := os.MkdirTemp(r.dir, "archive")
	r.must("mkdir", err)
	opts := archive.Options{TempDir: r.dir}
	a, err := archive.Init(r.ctx, archive.Dir(dir), opts)
	r.must("create an archive", err)
	archiver, err := archive.NewArchiver(archive.Dir(dir), archive.Config{Options: opts})
	r.must("create an archiver", err)
	r.must("backup", archiver.Sync(r.ctx, archive.Source{Storage: r.m}))
	dst := memstorage.New("restored")
	_, err = a.Restore(r.ctx, dst, archive.Target{})
	r.must("restore", err)
	rotSame(r, "backup", dst, r.log)
}

// checkAlone reads the files of a backend with a read-only storage, which repairs nothing.
func (r *rotRun) checkAlone(name string) {
	r.note("open %s alone", name)
	s, err := filestorage.Open(r.ctx, r.file(name), filestorage.Options{BlobDir: r.blobDir(name), ReadOnly: true})
	r.must("open alone", err)
	defer s.Close()
	rotSame(r, "log of "+name, s, r.log)
	report, err := filestorage.Check(r.ctx, r.file(name), filestorage.InspectOptions{})
	if err != nil || report.Findings > 0 {
		r.fatalf("check of %s: %+v, %v", name, report, err)
	}
}
