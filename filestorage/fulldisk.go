package filestorage

import (
	"errors"

	"github.com/zeoraid/raidstorage/filestorage/internal/datafs"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
)

// A storage on a full disk must open and serve loads. On a copy-on-write file system, even
// overwriting and truncating need space. Such writes are postponed, and every vote fails until they
// have succeeded, so no commit builds on a state that they have yet to make durable.

// syncTailIfSpace is syncTail, but postpones the rewriting if the disk is full. Statuses that the
// scan has finished cannot wait, because readers need them.
func (s *Storage) syncTailIfSpace(finished []datafs.TxnHeader, durableEnd int64) error {
	err := s.syncTail(finished, durableEnd)
	if !osfile.IsFull(err) || len(finished) > 0 {
		return err
	}
	if s.saver.Saved() != s.end { // a killed process may have left data in the page cache
		if errors.Is(err, errSyncFailed) { // a second fsync could falsely report success
			return err
		}
		if err := s.f.Sync(); err != nil {
			return s.ioError("open: fsync", err)
		}
	}
	s.voter.rewrite.postponed, s.voter.rewrite.durableEnd = true, durableEnd
	s.log.Warn("disk is full; commits fail until there is space", "backend", s.path, "err", err)
	return nil
}

// errSyncFailed marks a failure of syncTail's fsync, as opposed to one of its writes.
var errSyncFailed = errors.New("fsync")

// completePostponed makes the postponed writes. The caller holds the commit lock.
func (s *Storage) completePostponed() error {
	p := &s.voter.rewrite
	var err error
	if s.queue.MustRollBack() {
		err = s.queue.RollBack()
	}
	if err == nil && p.postponed {
		// A pack or a truncation may have shortened the file. Rewriting changes no byte in any case.
		if err = s.syncTail(nil, min(p.durableEnd, s.end)); err != nil && !osfile.IsFull(err) {
			s.queue.Fail("rewriting the last transactions failed", err)
		}
		p.postponed = err != nil
	}
	if err == nil && s.voter.fillJournalLeft {
		if err = s.f.Sync(); err != nil { // the truncation must be durable first (rule V18)
			err = s.ioError("fsync", err)
			s.queue.Fail("removing an unfinished copy failed", err)
			return err
		}
		err = s.removeFillJournal()
		s.voter.fillJournalLeft = err != nil
	}
	return err
}

// isLockProbe reports whether t has no content. A mirror votes and aborts such a transaction to lock
// a backend and read its tail. That must work on a full disk, so the vote then leaves the writing to
// the finish.
func (t *txn) isLockProbe() bool {
	return !t.explicitTID && len(t.changes)+len(t.meta.User)+len(t.meta.Description)+len(t.meta.Extension) == 0
}
