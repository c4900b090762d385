package remote_test

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/server/hosts/remote"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// slowDisk is a database with a single writer, like a file. Its finishes are decided immediately,
// and complete when the test allows it.
type slowDisk struct {
	db      *memstorage.Storage
	syncing chan struct{} // receives a value for each finish that waits for fsync
	synced  chan struct{} // closed when all data is durable
	failing atomic.Bool   // the next finish fails without effect
	noticed chan struct{} // closed to unblock LastTID
}

func newSlowDisk() *slowDisk {
	return &slowDisk{db: memstorage.New("disk"), syncing: make(chan struct{}, 100), synced: make(chan struct{}), noticed: make(chan struct{})}
}

func (d *slowDisk) open(context.Context) (raidstorage.Storage, error) {
	return slowFile{d.db.Another("disk"), d}, nil
}

// slowFile is one open handle of a slowDisk.
type slowFile struct {
	raidstorage.Storage
	d *slowDisk
}

func (f slowFile) Begin(ctx context.Context, meta raidstorage.Meta) (raidstorage.Txn, error) {
	txn, err := f.Storage.Begin(ctx, meta)
	if err != nil {
		return nil, err
	}
	return slowTxn{txn.(storage.FinishStarter), f.d}, nil
}

// LastTID blocks after a failed finish, which delays a server that checks the outcome.
func (f slowFile) LastTID(ctx context.Context) (raidstorage.TID, error) {
	if f.d.failing.Load() {
		<-f.d.noticed
	}
	return f.Storage.LastTID(ctx)
}

type slowTxn struct {
	storage.FinishStarter
	d *slowDisk
}

func (t slowTxn) Finish(ctx context.Context) (raidstorage.TID, error) {
	if t.d.failing.Load() {
		return 0, errors.Join(errors.New("the disk has no room"), t.Abort(ctx))
	}
	tid, err := t.FinishStarter.Finish(ctx)
	t.d.syncing <- struct{}{}
	<-t.d.synced
	return tid, err
}

// startCommit votes on a transaction with the given tid, and starts its finish.
func startCommit(t *testing.T, s raidstorage.Storage, tid raidstorage.TID) (wait func(context.Context) error, last raidstorage.TID, err error) {
	t.Helper()
	txn, err := s.Begin(t.Context(), raidstorage.Meta{TID: tid})
	if err != nil {
		return nil, 0, err
	}
	if err := txn.Store(t.Context(), raidstorage.OID(tid), 0, []byte("x")); err != nil {
		return nil, 0, err
	}
	vote, err := txn.Vote(t.Context())
	if err != nil {
		return nil, 0, err
	}
	wait, err = txn.(storage.FinishStarter).StartFinish(t.Context())
	return wait, vote.Last, err
}

// Three commits wait for the remote disk at the same time.
func TestRemoteCommitsArePipelined(t *testing.T) {
	t.Parallel()
	disk := newSlowDisk()
	address := serve(t, nil, map[string]*remote.Exporter{"main/a": newExporter(t, disk.open)})
	m := mirrorOf(t, inMemory(memstorage.New("own")), func(ctx context.Context) (raidstorage.Storage, error) {
		return remote.Dial(ctx, dialOptions(t, address, 1))
	})
	const writers = 3
	done := make(chan error, writers)
	for i := range writers {
		go func() {
			_, err := mirrorfixture.Commit(m, raidstorage.OID(i+1), "x")
			done <- err
		}()
	}
	for range writers {
		<-disk.syncing
	}
	select {
	case err := <-done:
		t.Errorf("a commit ended before the disk had it: %v", err)
	default:
	}
	close(disk.synced)
	for range writers {
		if err := <-done; err != nil {
			t.Error(err)
		}
	}
}

// Finishes are started in order, and Close waits for them.
func TestPipelinedFinishes(t *testing.T) {
	t.Parallel()
	disk := newSlowDisk()
	s, err := remote.Dial(t.Context(), dialOptions(t, serve(t, nil, map[string]*remote.Exporter{"main/a": newExporter(t, disk.open)}), 1))
	if err != nil {
		t.Fatal(err)
	}
	var waits []func(context.Context) error
	for tid := raidstorage.TID(10); tid < 15; tid++ {
		wait, last, err := startCommit(t, s, tid)
		if err != nil {
			t.Fatal(err)
		}
		if want := tid - 1; tid > 10 && last != want {
			t.Errorf("the vote on %v is after %v, want %v", tid, last, want)
		}
		waits = append(waits, wait)
	}
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	if err := waits[1](ended); !errors.Is(err, context.Canceled) {
		t.Errorf("the canceled wait returned %v, want context.Canceled", err)
	}
	closed := make(chan error, 1)
	go func() { closed <- s.Close() }()
	for range waits {
		<-disk.syncing
	}
	select {
	case <-closed:
		t.Error("Close returned while finishes were in progress")
	default:
	}
	close(disk.synced)
	if err := <-closed; err != nil {
		t.Error(err)
	}
	for _, i := range []int{4, 0, 2, 3} {
		if err := waits[i](t.Context()); err != nil {
			t.Errorf("finish %d: %v", i, err)
		}
	}
	log, err := storagetest.Log(t.Context(), disk.db)
	if err != nil || len(log) != len(waits) {
		t.Errorf("the log has %d transactions, %v", len(log), err)
	}
}

// The leader sends a finish and votes on the next transaction before it learns that the finish
// failed. Nothing commits until it opens a new session.
//
// Without rule L1: T1 and T2 are in flight. B1 keeps only T2, and B2 keeps both.
func TestNothingFollowsAFinishThatFailed(t *testing.T) {
	t.Parallel()
	disk := newSlowDisk()
	close(disk.synced)
	address := serve(t, nil, map[string]*remote.Exporter{"main/a": newExporter(t, disk.open)})
	s := dial(t, dialOptions(t, address, 1))
	first, _, err := startCommit(t, s, 10)
	if err != nil {
		t.Fatal(err)
	}
	if err := first(t.Context()); err != nil {
		t.Fatal(err)
	}
	disk.failing.Store(true)
	second, _, err := startCommit(t, s, 11)
	if err != nil {
		t.Fatal(err)
	}
	if _, last, err := startCommit(t, s, 12); err == nil {
		t.Errorf("another one votes after %v, and is finished", last)
	}
	disk.failing.Store(false)
	close(disk.noticed)
	if err := second(t.Context()); err == nil {
		t.Error("waiting for the failed finish returned no error")
	}
	for tid := raidstorage.TID(13); tid < 16; tid++ {
		if _, _, err := startCommit(t, s, tid); err == nil {
			t.Errorf("%v is committed", tid)
		}
	}
	again := dial(t, dialOptions(t, address, 2))
	wait, last, err := startCommit(t, again, 20)
	if err == nil {
		err = wait(t.Context())
	}
	if err != nil || last != 10 {
		t.Errorf("after that: %v, last %v", err, last)
	}
	var tids []raidstorage.TID
	for txn, err := range again.Iterate(t.Context(), 0, raidstorage.MaxTID) {
		if err != nil {
			t.Fatal(err)
		}
		tids = append(tids, txn.TID)
	}
	if !slices.Equal(tids, []raidstorage.TID{10, 20}) {
		t.Errorf("the log has %v", tids)
	}
}

// With other writers, the leader must query the last tid for each vote.
func TestNoPipeliningWithOtherWriters(t *testing.T) {
	t.Parallel()
	db := memstorage.New("shared")
	s := dial(t, dialOptions(t, serve(t, nil, map[string]*remote.Exporter{"main/a": newExporter(t, inMemory(db))}), 1))
	txn, err := s.Begin(t.Context(), raidstorage.Meta{})
	if err != nil {
		t.Fatal(err)
	}
	defer txn.Abort(t.Context())
	if _, ok := txn.(storage.FinishStarter); ok {
		t.Error("its finish can be started")
	}
}
