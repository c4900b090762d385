package commitqueue_test

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage/internal/commitqueue"
	"github.com/zeoraid/raidstorage/filestorage/internal/logfile"
	"github.com/zeoraid/raidstorage/filestorage/internal/vfs"
	"github.com/zeoraid/raidstorage/internal/disk/diskguard"
	"github.com/zeoraid/raidstorage/internal/format/oidindex"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
)

const txnLen = 32

// site is a queue on a real file, which records the status writes, fsyncs and publications.
type site struct {
	vfs.File
	*commitqueue.Queue
	t       *testing.T
	path    string
	file    *logfile.File
	events  []string
	syncErr error
}

func (s *site) Close() error { return s.File.Close() }

func (s *site) WriteAt(b []byte, off int64) (int, error) {
	if len(b) == 1 {
		s.events = append(s.events, fmt.Sprint("status", off/txnLen+1))
	}
	return s.File.WriteAt(b, off)
}

func (s *site) Sync() error {
	s.events = append(s.events, "fsync")
	return s.syncErr
}

func newSite(t *testing.T) *site {
	s := &site{t: t, path: filepath.Join(t.TempDir(), "Data.fs")}
	log := logfile.New(s.path, false, diskguard.NoTimeout)
	var err error
	s.file, _, err = log.Open(logfile.OpenOptions{Create: 0o600, Wrap: func(f vfs.File) vfs.File { s.File = f; return s }})
	s.must(err)
	t.Cleanup(func() { s.must(log.Close()) })
	s.Queue = commitqueue.New(commitqueue.Config{
		Log: slog.New(slog.DiscardHandler), Sync: true,
		Publish: func(txns []*commitqueue.Txn) {
			for _, txn := range txns {
				s.events = append(s.events, fmt.Sprint("publish", uint64(txn.TID)))
			}
		},
		SyncBlobs:     func() error { s.events = append(s.events, "blobs"); return nil },
		UnsyncedBlobs: func() int64 { return 0 },
		Describe:      func(_ string, err error) error { return err },
	})
	s.Reset(s.file, commitqueue.Position{}, 0)
	return s
}

func (s *site) must(err error) {
	s.t.Helper()
	testutil.Must(s.t, err)
}

func (s *site) vote() *commitqueue.Txn {
	s.must(s.Lock(s.t.Context()))
	tail := s.Tail()
	txn := &commitqueue.Txn{
		Txn: logfile.Txn{Pos: tail.End, End: tail.End + txnLen, Status: storage.StatusNormal}, TID: tail.TID + 1,
		Records: []oidindex.Entry{{OID: 7, Pos: tail.End + 1}}, Checksummed: true, SingleSync: tail.AllowsSingleSync(),
	}
	s.must(s.Vote(s.t.Context(), func() error {
		w := s.file.Append(s.t.Context(), txn.Txn)
		_, _ = w.WriteString(strings.Repeat("c", txnLen))
		return w.Flush()
	}))
	return txn
}

func (s *site) finish(txn *commitqueue.Txn) *commitqueue.Txn {
	defer s.Unlock()
	wait, err := s.Enqueue(txn)
	s.must(err)
	return wait
}

func (s *site) commit() { s.must(s.Await(s.t.Context(), s.finish(s.vote()))) }

func (s *site) want(events string) {
	s.t.Helper()
	if got := strings.Join(s.events, " "); got != events {
		s.t.Errorf("got %q, want %q", got, events)
	}
	s.events = nil
}

func TestCommitsShareAnFsyncAndArePublishedAfterIt(t *testing.T) {
	s := newSite(t)
	s.commit() // its predecessor has no checksum
	s.want("blobs fsync blobs status1 fsync publish1")
	s.finish(s.vote())
	if pos, _ := s.PositionOf(7); pos != txnLen+1 {
		t.Errorf("the next vote finds the object at %d, not in the queued transaction", pos)
	}
	s.commit()
	s.want("blobs status2 status3 fsync publish2 publish3")
}

func TestStatusAfterARollbackWaitsForAnFsync(t *testing.T) {
	s := newSite(t)
	s.commit()
	s.vote()
	s.must(s.RollBack())
	s.Unlock()
	s.events = nil
	s.commit()
	s.want("blobs fsync blobs status2 fsync publish2")
}

func TestDeferredTransactionIsPublishedFirstAndCompletedByClose(t *testing.T) {
	s := newSite(t)
	txn := s.vote()
	txn.Deferred = true
	if wait := s.finish(txn); wait != nil || len(s.Deferred()) != 1 {
		t.Errorf("the committer waits for %v, and %v is deferred", wait, s.Deferred())
	}
	s.Queue.Close()
	s.want("publish1 blobs fsync blobs status1 fsync")
}

func TestFailedFsyncFailsAllQueuedTransactions(t *testing.T) {
	s := newSite(t)
	s.commit()
	s.events, s.syncErr = nil, syscall.EIO
	for _, txn := range []*commitqueue.Txn{s.finish(s.vote()), s.finish(s.vote())} {
		if err := s.Await(t.Context(), txn); !errors.Is(err, syscall.EIO) {
			t.Errorf("transaction %v: %v", txn.TID, err)
		}
	}
	s.want("blobs status2 status3 fsync")
	if b, _ := os.ReadFile(s.path); len(b) != txnLen || s.MarkVoted() == nil {
		t.Errorf("the file has %d bytes, and the next vote gets %v", len(b), s.Err())
	}
}
