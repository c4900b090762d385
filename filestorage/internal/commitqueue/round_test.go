package commitqueue_test

import (
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"syscall"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage/internal/commitqueue"
	"github.com/zeoraid/raidstorage/storage"
)

func TestDeferredTransactionIsNotPublishedBeforeItsPredecessor(t *testing.T) {
	s := newSite(t)
	s.finish(s.vote())
	txn := s.vote()
	txn.Deferred = true
	s.finish(txn)
	s.Queue.Close()
	s.want("blobs fsync blobs status1 status2 fsync publish1 publish2")
}

// The next vote would otherwise miss a conflict with the second.
func TestObjectStaysQueuedUntilItsLastChangeIsPublished(t *testing.T) {
	s := newSite(t)
	s.commit()
	first := s.finish(s.vote())
	second := s.vote()
	second.SingleSync = false
	s.finish(second)
	s.must(s.Await(t.Context(), first))
	if pos, _ := s.PositionOf(7); pos != second.Records[0].Pos {
		t.Errorf("the next vote finds the object at %d, want %d", pos, second.Records[0].Pos)
	}
}

// Open gives the undecided transactions of a round the status of a finished one, and takes a longer run for damage (rule G3).
func TestRoundWritesOneKindOfStatusAndAtMostMaxBatch(t *testing.T) {
	for name, c := range map[string]struct{ txns, packed, inFirstRound int }{
		"packed and normal": {3, 2, 2},
		"many":              {commitqueue.MaxBatch + 1, 0, commitqueue.MaxBatch},
	} {
		s := newSite(t)
		s.commit()
		s.events = nil
		for i := range c.txns {
			txn := s.vote()
			if i < c.packed {
				txn.Status = storage.StatusPacked
			}
			s.finish(txn)
		}
		s.Queue.Close()
		first, _, _ := strings.Cut(fmt.Sprint(s.events), "fsync")
		if got := strings.Count(first, "status"); got != c.inFirstRound {
			t.Errorf("%s: the first round writes %d statuses, want %d", name, got, c.inFirstRound)
		}
	}
}

// Rule G9.
func TestTransactionGetsNoStatusIfItsBlobsCannotBeSynced(t *testing.T) {
	s := newSite(t)
	s.Queue = commitqueue.New(commitqueue.Config{
		Log: slog.New(slog.DiscardHandler), Sync: true, Publish: func([]*commitqueue.Txn) {},
		SyncBlobs: func() error { return syscall.EIO }, UnsyncedBlobs: func() int64 { return 0 },
		Describe: func(_ string, err error) error { return err },
	})
	s.Reset(s.file, commitqueue.Position{}, 0)
	if err := s.Await(t.Context(), s.finish(s.vote())); !errors.Is(err, syscall.EIO) {
		t.Errorf("the commit returns %v", err)
	}
	s.want("")
}

// The failed round has truncated the file, so the status would be written after a hole.
func TestTransactionThatVotedBeforeAFailedRoundIsNotQueued(t *testing.T) {
	s := newSite(t)
	first := s.finish(s.vote())
	second := s.vote()
	s.syncErr = syscall.EIO
	_ = s.Await(t.Context(), first)
	s.syncErr = nil
	if _, err := s.Enqueue(second); err == nil {
		t.Error("the transaction was queued")
	}
}
