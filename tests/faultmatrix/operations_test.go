package faultmatrix

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/call/limits"
	"github.com/zeoraid/raidstorage/internal/inspect/past"
	"github.com/zeoraid/raidstorage/internal/replica/health"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// operation is something that a program does with a mirror.
type operation struct {
	name   string
	covers string // the public functions and methods that it tests, separated by spaces
	files  bool   // it needs what only file backends have
	opaque bool   // the database has the object wrapped
	packs  bool   // it makes calls that Timeouts.Pack limits
	idles  bool   // it leaves time for health checks
	// repeats makes it run three times, which together may cost only one timeout.
	repeats bool
	// about, if set, reports whether the operation concerns the named backend itself. An error is then the right result.
	about func(backend string) bool
	// timeouts is the number of timeouts that it is documented to wait for a backend, if that is more than one.
	timeouts int
	// decides is set if its caller has made a decision by the time that a reply is lost, so it cannot try another backend.
	decides bool
	// damaged is the backend that lacks something from the start. Its only peer must not fail too.
	damaged string

	prepare func(*site)
	run     func(*site) (string, error)
}

func anyBackend(string) bool         { return true }
func onlyExtra(name string) bool     { return name == "extra" }
func done(err error) (string, error) { return "done", err }

func operations() []operation {
	return slices.Concat(reads(), feeds(), commits(), maintenance(), changes())
}

func data(rev storage.Revision, err error) (string, error) { return string(rev.Data), err }

// orMissing makes the answer that something does not exist a result.
func orMissing(text string, err error) (string, error) {
	if errtype.Is[*storage.NotFoundError](err) {
		return "missing", nil
	}
	return text, err
}

func reads() []operation {
	all := []operation{
		{name: "Load", covers: "Load Mirror.LoadBefore", run: func(s *site) (string, error) { return data(raidstorage.Load(s.ctx, s.m, page)) }},
		{name: "Load of a missing object", run: func(s *site) (string, error) { return orMissing(data(raidstorage.Load(s.ctx, s.m, absent))) }},
		{name: "LoadSerial", covers: "LoadSerial", run: func(s *site) (string, error) {
			record, err := raidstorage.LoadSerial(s.ctx, s.m, page, s.tids[0])
			return string(record), err
		}},
		{name: "optional load", run: func(s *site) (string, error) {
			return data(s.m.LoadBefore(loadhint.Optional(s.ctx), page, storage.MaxTID))
		}},
		{name: "StartLoad", covers: "Mirror.StartLoad", run: func(s *site) (string, error) { return startLoad(s, page) }},
		{name: "StartLoad of a missing object", run: func(s *site) (string, error) { return orMissing(startLoad(s, absent)) }},
		{name: "History", covers: "Mirror.History", run: func(s *site) (string, error) {
			history, err := s.m.History(s.ctx, page, 5)
			return fmt.Sprint(history), err
		}},
		{name: "UndoLog", covers: "Mirror.UndoLog", run: func(s *site) (string, error) {
			log, err := s.m.UndoLog(s.ctx, 0, 5, func(info storage.TxnInfo) bool { return info.TID != s.tids[1] })
			return fmt.Sprint(log), err
		}},
		{name: "Size", covers: "Mirror.Size", run: func(s *site) (string, error) {
			objects, bytes, err := s.m.Size(s.ctx)
			return fmt.Sprint(objects, bytes), err
		}},
		{name: "Room", covers: "Mirror.Room", files: true, run: func(s *site) (string, error) {
			room, err := s.m.Room(s.ctx, false)
			return fmt.Sprint(room.Data), err
		}},
		{name: "OpenBlob", covers: "Mirror.OpenBlob", run: func(s *site) (string, error) { return blobText(s.m.OpenBlob(s.ctx, file, s.tids[1])) }},
		{name: "OpenBlob without a blob", run: func(s *site) (string, error) { return orMissing(blobText(s.m.OpenBlob(s.ctx, page, s.tids[0]))) }},
		{name: "OpenBlob of a lost file", files: true, damaged: "diskA", prepare: loseBlobs, run: func(s *site) (string, error) {
			return blobText(s.m.OpenBlob(s.ctx, file, s.tids[1]))
		}},
		{name: "View", covers: "View Tx.Get Tx.OpenBlob", run: func(s *site) (text string, err error) {
			err = raidstorage.View(s.ctx, s.m, func(tx *storage.Tx) error { return readAll(tx, &text) })
			return text, err
		}},
		{name: "Stat and History of a view", covers: "Tx.Stat", run: func(s *site) (text string, err error) {
			err = raidstorage.View(s.ctx, s.m, func(tx *storage.Tx) error { return describeFile(tx, &text) })
			return text, err
		}},
		{name: "range of a blob", run: func(s *site) (text string, err error) {
			err = raidstorage.View(s.ctx, s.m, func(tx *storage.Tx) error { return readEnd(tx, &text) })
			return text, err
		}},
		{name: "ViewAt", covers: "ViewAt", run: func(s *site) (text string, err error) {
			err = raidstorage.ViewAt(s.ctx, s.m, s.tids[0], func(tx *storage.Tx) error { return readAll(tx, &text) })
			return text, err
		}},
	}
	for i := range all {
		all[i].repeats = true
	}
	return all
}

func readAll(tx *storage.Tx, text *string) error {
	record, _ := tx.Get(page)
	_, missing := tx.Get(absent)
	blob, err := blobText(tx.OpenBlob(file))
	*text = fmt.Sprint(record, missing, blob)
	return err
}

func describeFile(tx *storage.Tx, text *string) error {
	info, err := tx.Stat(file)
	if err != nil {
		return err
	}
	*text = fmt.Sprint(info)
	for revision, err := range tx.History(file) {
		if err != nil {
			return err
		}
		*text += " " + revision.TID.String()
	}
	return nil
}

func readEnd(tx *storage.Tx, text *string) error {
	blob, err := tx.OpenBlob(file)
	if err != nil {
		return err
	}
	_, err = blob.Seek(-4, io.SeekEnd)
	if err != nil {
		return errors.Join(err, blob.Close())
	}
	*text, err = blobText(blob, nil)
	return err
}

type answer chan func() (string, error)

func (a answer) Loaded(rev storage.Revision, err error) {
	a <- func() (string, error) { return data(rev, err) }
}
func (a answer) Flush() {}

func startLoad(s *site, oid storage.OID) (string, error) {
	to := make(answer, 1)
	if _, begun := s.m.StartLoad(oid, storage.MaxTID, to); !begun {
		return data(s.m.LoadBefore(s.ctx, oid, storage.MaxTID))
	}
	select {
	case result := <-to:
		return result()
	case <-s.ctx.Done():
		return "", s.ctx.Err()
	}
}

// loseBlobs removes the blob files of the first backend.
func loseBlobs(s *site) {
	s.must(filepath.WalkDir(s.disks[0].blobDir(), func(path string, _ os.DirEntry, err error) error {
		if err == nil && strings.HasSuffix(path, ".blob") {
			err = os.Remove(path)
		}
		return err
	}))
}

func feeds() []operation {
	last := storage.MaxTID
	all := []operation{
		{name: "Iterate", covers: "Mirror.Iterate", run: func(s *site) (string, error) { return logText(s.ctx, s.m.Iterate(s.ctx, 0, last), last) }},
		{name: "IterateVerified", covers: "Mirror.IterateVerified", run: func(s *site) (string, error) {
			return logText(s.ctx, s.m.IterateVerified(s.ctx, 0, last), last)
		}},
		{name: "IterateVerified on files", files: true, run: func(s *site) (string, error) {
			return logText(s.ctx, s.m.IterateVerified(s.ctx, 0, last), last)
		}},
		{name: "CurrentRecords", covers: "Mirror.CurrentRecords", run: func(s *site) (string, error) { return recordsText(s.ctx, s.m.CurrentRecords(s.ctx, 0)) }},
		{name: "CurrentRecords during a commit", run: func(s *site) (text string, _ error) {
			for r, err := range s.m.CurrentRecords(s.ctx, 0) {
				if err == nil && r.OID == root {
					_, err = put(s, wrapped, "rewritten")
				}
				if err != nil {
					return "", err
				}
				text += r.OID.String()
			}
			return text, nil
		}},
		{name: "Follow", covers: "Follow", run: func(s *site) (string, error) { return logText(s.ctx, raidstorage.Follow(s.ctx, s.m, 0), s.tids[2]) }},
		{name: "FollowSince", covers: "FollowSince", run: func(s *site) (string, error) {
			return logText(s.ctx, raidstorage.FollowSince(s.ctx, s.m, s.tids[0].Time().Add(-time.Second)), s.tids[2])
		}},
		{name: "Follow from a position", run: func(s *site) (string, error) {
			return logText(s.ctx, raidstorage.Follow(s.ctx, s.m, s.tids[0]), s.tids[2])
		}},
		{name: "Copy", covers: "Copy", run: func(s *site) (string, error) {
			copied := memstorage.New("copy")
			if _, err := raidstorage.Copy(s.ctx, copied, s.m, raidstorage.CopyOptions{}); err != nil {
				return "", err
			}
			return logText(s.ctx, copied.Iterate(s.ctx, 0, last), last)
		}},
		{name: "Stale", covers: "Mirror.Stale", about: onlyExtra, prepare: addFollower, run: func(s *site) (string, error) {
			stale, err := s.m.Stale("extra")
			if err == nil {
				_, err = stale.LoadBefore(s.ctx, page, last)
			}
			if err == nil {
				_, err = blobText(stale.(storage.BlobLoader).OpenBlob(s.ctx, file, s.tids[1]))
			}
			if err != nil {
				return "", err
			}
			return logText(s.ctx, stale.Iterate(s.ctx, 0, last), last)
		}},
	}
	for i := range all {
		all[i].opaque, all[i].repeats = true, all[i].about == nil
	}
	return all
}

func transact(s *site, write func(*storage.Tx) error) (string, error) {
	_, err := raidstorage.Transact(s.ctx, s.m, storage.Meta{}, write)
	return done(err)
}

func put(s *site, oid storage.OID, text string) (string, error) {
	return transact(s, func(tx *storage.Tx) error { return tx.Put(oid, []byte(storagetest.Pickled(text))) })
}

func update(s *site, write func(storage.Txn) error) (string, error) {
	_, err := raidstorage.Update(s.ctx, s.m, storage.Meta{}, write)
	return done(err)
}

// commit runs the steps of a transaction one by one, so that nothing retries them.
func commit(s *site, meta storage.Meta, write func(storage.Txn) error) (string, error) {
	txn, err := s.m.Begin(s.ctx, meta)
	if err == nil {
		err = write(txn)
	}
	if err == nil {
		_, err = txn.Vote(s.ctx)
	}
	if err == nil {
		_, err = txn.Finish(s.ctx)
	}
	return done(err)
}

func commits() []operation {
	newPage := []byte(storagetest.Pickled("third"))
	return []operation{
		{name: "Transact with Put", covers: "Transact Tx.Put", repeats: true, run: func(s *site) (string, error) { return put(s, page, "third") }},
		{name: "Transact that keeps a blob", run: func(s *site) (string, error) {
			return transact(s, func(tx *storage.Tx) error { return tx.Put(file, []byte(blobRecord)) })
		}},
		{name: "Transact with PutBlob", covers: "Tx.PutBlob", files: true, timeouts: 2, run: func(s *site) (string, error) {
			return transact(s, func(tx *storage.Tx) error { return putBlob(tx, file, blobRecord, "the third contents") })
		}},
		{name: "Transact with an upload", covers: "Spool", files: true, timeouts: 2, run: func(s *site) (string, error) {
			upload, err := raidstorage.Spool(s.ctx, s.m, strings.NewReader("the third contents"))
			if err != nil {
				return "", err
			}
			defer upload.Close()
			return transact(s, func(tx *storage.Tx) error { return tx.PutBlob(file, []byte(blobRecord), upload, upload.Size()) })
		}},
		{name: "Revert", covers: "Revert", run: func(s *site) (string, error) {
			_, err := raidstorage.Revert(s.ctx, s.m, storage.Meta{}, s.tids[1])
			return done(err)
		}},
		{name: "Transact with Create and Delete", covers: "Tx.Create Tx.Delete Mirror.NewOIDs", run: func(s *site) (string, error) {
			return transact(s, func(tx *storage.Tx) error {
				oid, _ := tx.Create(newPage)
				tx.Delete(oid)
				return tx.Delete(page)
			})
		}},
		{name: "Update with an undo", covers: "Update Undo Txn.Undo", run: func(s *site) (string, error) {
			return update(s, func(txn storage.Txn) error { return raidstorage.Undo(s.ctx, txn, s.tids[1]) })
		}},
		{name: "commit", covers: "Mirror.Begin Txn.Store Txn.StoreBlob StoreBlob Txn.Delete Txn.CheckCurrent Txn.Vote Txn.Finish", run: func(s *site) (string, error) {
			return commit(s, storage.Meta{}, func(txn storage.Txn) error {
				return errors.Join(txn.Store(s.ctx, page, s.tids[2], newPage), txn.Delete(s.ctx, garbage, s.tids[0]), txn.CheckCurrent(s.ctx, root, s.tids[2]),
					raidstorage.StoreBlob(s.ctx, txn, file, s.tids[1], []byte(blobRecord), strings.NewReader("the third contents")))
			})
		}},
		{name: "commit with a given tid", covers: "Txn.Restore", run: func(s *site) (string, error) {
			tid := storage.TIDFromTime(time.Now().Add(time.Minute))
			return commit(s, storage.Meta{TID: tid}, func(txn storage.Txn) error {
				return txn.Restore(s.ctx, storage.Record{OID: page, TID: tid, Data: newPage})
			})
		}},
		{name: "prepared commit", covers: "Txn.Prepare", run: func(s *site) (string, error) {
			return commit(s, storage.Meta{}, func(txn storage.Txn) error {
				stored := txn.Store(s.ctx, page, s.tids[2], newPage)
				_, err := txn.(storage.PrepareTxn).Prepare(s.ctx)
				return errors.Join(stored, err)
			})
		}},
		{name: "conflict", repeats: true, run: func(s *site) (string, error) {
			_, err := commit(s, storage.Meta{}, func(txn storage.Txn) error { return txn.Store(s.ctx, page, s.tids[0], newPage) })
			if errtype.Is[*storage.ConflictError](err) {
				return "conflict", nil
			}
			return "", err
		}},
		{name: "abort", covers: "Txn.Abort", repeats: true, run: func(s *site) (string, error) {
			txn, err := s.m.Begin(s.ctx, storage.Meta{})
			if err != nil {
				return "", err
			}
			stored := txn.Store(s.ctx, page, s.tids[2], newPage)
			_, err = txn.Vote(s.ctx)
			return done(errors.Join(stored, err, txn.Abort(s.ctx)))
		}},
		{name: "TakeBlobs", covers: "Mirror.TakeBlobs", files: true, timeouts: 2, run: commitTakenBlob},
		{name: "MoveBlob", covers: "Txn.MoveBlob", run: func(s *site) (string, error) {
			path := filepath.Join(s.t.TempDir(), "upload")
			s.must(os.WriteFile(path, []byte("the third contents"), 0o600))
			return commit(s, storage.Meta{}, func(txn storage.Txn) error {
				return txn.(filestorage.BlobMover).MoveBlob(s.ctx, file, s.tids[1], []byte(blobRecord), path)
			})
		}},
		{name: "commit after health checks", files: true, idles: true, run: func(s *site) (string, error) {
			if err := backoff.Sleep(s.ctx, timeout/2); err != nil {
				return "", err
			}
			return put(s, page, "third")
		}},
		{name: "commit with a follower", prepare: addFollower, run: func(s *site) (string, error) { return put(s, page, "third") }},
		{name: "replication to a follower", about: onlyExtra, prepare: addFollower, run: replicate},
		{name: "rewind", run: func(s *site) (string, error) {
			_, err := health.Of(s.m).(past.Mirror).Rewind(s.ctx, past.RewindOptions{To: s.tids[0]})
			return done(err)
		}},
	}
}

func commitTakenBlob(s *site) (string, error) {
	const contents = "the third contents"
	taken, err := s.m.TakeBlobs(s.ctx, []storage.NewBlob{{OID: file, Bytes: io.NewSectionReader(strings.NewReader(contents), 0, int64(len(contents)))}})
	if err != nil {
		return "", err
	}
	defer taken[0].Release()
	blob, err := taken[0].Open(s.ctx)
	if err != nil {
		return "", err
	}
	return commit(s, storage.Meta{}, func(txn storage.Txn) error {
		return raidstorage.StoreBlob(s.ctx, txn, file, s.tids[1], []byte(blobRecord), blob)
	})
}

func addFollower(s *site) {
	follower := s.extra.backend()
	follower.Role = raidstorage.RoleAsync
	s.must(s.m.Add(s.ctx, follower))
	s.must(s.m.WaitForBackend(s.ctx, "extra", raidstorage.StateFollowing))
}

// replicate commits, and waits until the follower has the commit or has failed.
func replicate(s *site) (string, error) {
	_, err := put(s, page, "third")
	for ; err == nil; err = backoff.Sleep(s.ctx, slack/4) {
		status := s.m.Status()
		switch follower := status.Backends[len(status.Backends)-1]; {
		case follower.State != raidstorage.StateFollowing:
			return "", errors.New(follower.Reason)
		case follower.LastTID == status.LastTID:
			return done(nil)
		}
	}
	return "", err
}

func addExtra(s *site) {
	s.must(s.m.Add(s.ctx, s.extra.backend()))
	s.must(s.m.WaitFor(s.ctx, raidstorage.Optimal))
}

func verify(opts raidstorage.VerifyOptions) func(*site) (string, error) {
	return func(s *site) (string, error) {
		report, err := s.m.Verify(s.ctx, opts)
		for name, reason := range report.Unread {
			err = errors.Join(err, fmt.Errorf("%s was not read: %s", name, reason))
		}
		for _, finding := range report.Listed {
			if !finding.Repaired {
				err = errors.Join(err, errors.New(finding.String()))
			}
		}
		return done(err)
	}
}

func maintenance() []operation {
	pack := storage.PackOptions{Through: storage.MaxTID, GC: true}
	proceed := func(context.Context) error { return nil }
	return []operation{
		{name: "Pack", packs: true, covers: "Mirror.Pack", about: anyBackend, run: func(s *site) (string, error) { return done(s.m.Pack(s.ctx, pack)) }},
		{name: "Pack to an earlier time", packs: true, files: true, about: anyBackend, run: func(s *site) (string, error) {
			return done(s.m.Pack(s.ctx, storage.PackOptions{Through: s.tids[1], GC: true}))
		}},
		{name: "Pack by sums", packs: true, files: true, about: anyBackend, prepare: func(s *site) {
			for _, d := range s.disks {
				d.digests.Store(true)
			}
		}, run: func(s *site) (string, error) { return done(s.m.Pack(s.ctx, pack)) }},
		{name: "Pack without staging", packs: true, about: anyBackend, prepare: func(s *site) {
			for _, d := range s.disks {
				d.unstaged.Store(true)
			}
		}, run: func(s *site) (string, error) { return done(s.m.Pack(s.ctx, pack)) }},
		{name: "EstimatePack", packs: true, covers: "Mirror.EstimatePack", timeouts: 2, run: func(s *site) (string, error) {
			estimate, err := s.m.EstimatePack(s.ctx, pack)
			return fmt.Sprint(estimate), err
		}},
		{name: "FindGarbage", packs: true, covers: "Mirror.FindGarbage", decides: true, timeouts: 2, run: func(s *site) (string, error) {
			oids, err := s.m.FindGarbage(s.ctx, storage.MaxTID, proceed)
			return fmt.Sprint(oids), err
		}},
		{name: "FindKept", packs: true, covers: "Mirror.FindKept", decides: true, timeouts: 2, run: func(s *site) (string, error) {
			oids, kept, err := s.m.FindKept(s.ctx, storage.MaxTID, proceed)
			return fmt.Sprint(oids, kept), err
		}},
		{name: "AskRoom", packs: true, covers: "Mirror.AskRoom", files: true, about: anyBackend, run: func(s *site) (string, error) {
			if _, err := s.m.AskRoom(s.ctx, "diskA", false); err != nil {
				return "", err
			}
			room, err := s.m.AskRoom(s.ctx, "diskA", true)
			return fmt.Sprint(room.Data, room.Blobs), err
		}},
		{name: "Verify", covers: "Mirror.Verify", about: anyBackend, timeouts: 6, run: verify(raidstorage.VerifyOptions{Blobs: true})},
		{name: "Verify on files", files: true, about: anyBackend, timeouts: 6, run: verify(raidstorage.VerifyOptions{})},
		{name: "Verify by digests", files: true, about: anyBackend, timeouts: 6, prepare: func(s *site) {
			for _, d := range s.disks {
				d.digests.Store(true)
			}
		}, run: verify(raidstorage.VerifyOptions{})},
		{name: "Verify with a repair", files: true, damaged: "diskA", about: anyBackend, timeouts: 6, prepare: loseBlobs,
			run: verify(raidstorage.VerifyOptions{Blobs: true, Repair: true})},
	}
}

// changes are the operations on the backends. They concern the extra one, so that a quorum remains if another fails.
func changes() []operation {
	disableExtra := func(s *site) {
		addExtra(s)
		s.must(s.m.Disable(s.ctx, "extra", "for a test"))
		s.commit(func(tx *storage.Tx) { putBlob(tx, file, blobRecord, "the third contents") })
	}
	return []operation{
		{name: "Open", covers: "Open", prepare: func(s *site) { s.must(s.m.Close()) }, run: func(s *site) (string, error) {
			if err := s.open(); err != nil {
				return "", err
			}
			return put(s, page, "third")
		}},
		{name: "commit while Open recovers a backend", prepare: func(s *site) { s.must(s.m.Close()) }, run: func(s *site) (string, error) {
			if err := s.open(); err != nil {
				return "", err
			}
			synctest.Wait() // the recovery of a backend that the start has faulted comes first
			return put(s, page, "third")
		}},
		{name: "Close", covers: "Mirror.Close", about: anyBackend, run: func(s *site) (string, error) { return done(s.m.Close()) }},
		{name: "Disable", covers: "Mirror.Disable", prepare: addExtra, run: func(s *site) (string, error) { return done(s.m.Disable(s.ctx, "extra", "for a test")) }},
		{name: "Remove", covers: "Mirror.Remove Mirror.Change", prepare: addExtra, run: func(s *site) (string, error) { return done(s.m.Remove(s.ctx, "extra")) }},
		{name: "Demote", covers: "Mirror.Demote", prepare: addExtra, run: func(s *site) (string, error) { return done(s.m.Demote(s.ctx, "extra")) }},
		{name: "SetQuorum", covers: "Mirror.SetQuorum", prepare: addExtra, run: func(s *site) (string, error) {
			return done(s.m.SetQuorum(s.ctx, len(s.disks)-1, 1))
		}},
		{name: "Add", covers: "Mirror.Add", run: func(s *site) (string, error) { return done(s.m.Add(s.ctx, s.extra.backend())) }},
		{name: "Replace", covers: "Mirror.Replace", prepare: addFollower, run: func(s *site) (string, error) {
			replacement := newDisk("extra", "", true).backend()
			replacement.Identity, replacement.Role = "another", raidstorage.RoleAsync
			return done(s.m.Replace(s.ctx, "extra", replacement))
		}},
		{name: "Promote", covers: "Mirror.Promote", about: onlyExtra, prepare: addFollower, run: func(s *site) (string, error) { return done(s.m.Promote(s.ctx, "extra")) }},
		{name: "Recover", covers: "Mirror.Recover", about: onlyExtra, prepare: disableExtra, run: func(s *site) (string, error) { return done(s.m.Recover(s.ctx, "extra")) }},
		{name: "Recover with a byte copy", files: true, about: onlyExtra, prepare: func(s *site) {
			disableExtra(s)
			synctest.Wait()
			s.must(os.Remove(s.extra.path()))
			s.commit(func(tx *storage.Tx) { tx.Put(garbage, make([]byte, limits.MinByteCopy)) })
		}, run: func(s *site) (string, error) { return done(s.m.Recover(s.ctx, "extra")) }},
		{name: "Recover after a pack", packs: true, about: onlyExtra, timeouts: 2, prepare: func(s *site) {
			disableExtra(s)
			s.must(s.m.Pack(s.ctx, storage.PackOptions{Through: s.tids[2], GC: true}))
		}, run: func(s *site) (string, error) { return done(s.m.Recover(s.ctx, "extra")) }},
		{name: "RecoverWith a rollback", packs: true, covers: "Mirror.RecoverWith", about: onlyExtra, prepare: func(s *site) {
			disableExtra(s)
			storagetest.Transact(s.t, s.extra.memory, storage.Meta{}, func(txn storage.Txn) error { return txn.Store(s.ctx, absent, 0, []byte("foreign")) })
		}, run: func(s *site) (string, error) {
			return done(s.m.RecoverWith(s.ctx, "extra", raidstorage.RecoverOptions{Full: true, Rollback: true}))
		}},
	}
}
