package filestorage_test

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/seeded"
	"github.com/zeoraid/raidstorage/storage"
)

// gate is a file whose fsyncs block, and may fail.
type gate struct {
	filestorage.File
	open    atomic.Bool
	reached chan struct{} // receives a value for each blocked fsync
	pass    chan error    // delivers the result of an fsync
	syncs   atomic.Int64
}

func (g *gate) Sync() error {
	g.syncs.Add(1)
	if g.open.Load() {
		return g.File.Sync()
	}
	g.reached <- struct{}{}
	if err := <-g.pass; err != nil {
		return err
	}
	return g.File.Sync()
}

// gated returns a storage that holds object 1, and whose further fsyncs block.
func gated(t *testing.T) (*filestorage.Storage, *gate, storage.TID) {
	t.Helper()
	return gatedWith(t, filestorage.Options{})
}

func gatedWith(t *testing.T, opts filestorage.Options) (*filestorage.Storage, *gate, storage.TID) {
	t.Helper()
	g := &gate{reached: make(chan struct{}), pass: make(chan error)}
	g.open.Store(true)
	s, err := filestorage.OpenWith(t.Context(), filepath.Join(t.TempDir(), "Data.fs"), opts, func(f filestorage.File) filestorage.File {
		g.File = f
		return g
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		g.open.Store(true)
		_ = s.Close() // it may have been closed
	})
	tid := put(t, s, 1, "one")
	g.open.Store(false)
	return s, g, tid
}

func voted(t *testing.T, s storage.Storage, oid storage.OID, serial storage.TID, data string) (storage.Txn, storage.Vote) {
	t.Helper()
	txn := begin(t, s, storage.Meta{})
	if err := txn.Store(t.Context(), oid, serial, []byte(data)); err != nil {
		t.Fatal(err)
	}
	vote, err := txn.Vote(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	return txn, vote
}

// finished is the result of Finish.
type finished struct {
	tid storage.TID
	err error
}

func finishLater(t *testing.T, txn storage.Txn) <-chan finished {
	t.Helper()
	c := make(chan finished, 1)
	go func() {
		tid, err := txn.Finish(context.Background())
		c <- finished{tid, err}
	}()
	return c
}

func TestAVoteOverlapsTheSyncBefore(t *testing.T) {
	t.Parallel()
	s, g, first := gated(t)
	a, _ := voted(t, s, 1, first, "a")
	aDone := finishLater(t, a)
	<-g.reached
	b, vote := voted(t, s, 2, 0, "b")
	if got := current(t, s, 1); got != "one" {
		t.Errorf("object 1 is %q before it is durable", got)
	}
	// LastTID must not change while b holds the lock, so it waits for a.
	last := make(chan storage.TID, 1)
	go func() {
		tid, err := s.LastTID(context.Background())
		if err != nil {
			t.Error(err)
		}
		last <- tid
	}()
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := s.LastTID(ctx); !errors.Is(err, context.Canceled) {
		t.Errorf("LastTID = %v, want Canceled", err)
	}
	select {
	case <-aDone:
		t.Error("a is finished before it is durable")
	default:
	}
	g.open.Store(true)
	g.pass <- nil
	got := <-aDone
	if got.err != nil || got.tid != vote.Last {
		t.Errorf("a is %v (%v), b's Vote.Last %v", got.tid, got.err, vote.Last)
	}
	if tid := <-last; tid != vote.Last {
		t.Errorf("LastTID = %v, want Vote.Last %v", tid, vote.Last)
	}
	if _, err := b.Finish(t.Context()); err != nil {
		t.Error(err)
	}
	if a, b := current(t, s, 1), current(t, s, 2); a != "a" || b != "b" {
		t.Errorf("objects are %q and %q", a, b)
	}
}

func TestAQueuedTransactionIsCurrentForTheNextVote(t *testing.T) {
	t.Parallel()
	s, g, first := gated(t)
	a, _ := voted(t, s, 1, first, "a")
	aDone := finishLater(t, a)
	<-g.reached
	late := begin(t, s, storage.Meta{})
	if err := late.Store(t.Context(), 1, first, []byte("late")); err != nil {
		t.Fatal(err)
	}
	_, err := late.Vote(t.Context())
	conflict := wantErr[*storage.ConflictError](t, err)
	c, vote := voted(t, s, 1, conflict.Committed, "c")
	if vote.Last != conflict.Committed {
		t.Errorf("Vote.Last is %v, the conflict was with %v", vote.Last, conflict.Committed)
	}
	if err := c.Abort(t.Context()); err != nil {
		t.Fatal(err)
	}
	d, _ := voted(t, s, 1, conflict.Committed, "d")
	dDone := finishLater(t, d)
	g.open.Store(true)
	g.pass <- nil
	if got := <-aDone; got.err != nil || got.tid != conflict.Committed {
		t.Errorf("a is %v (%v)", got.tid, got.err)
	}
	if got := <-dDone; got.err != nil {
		t.Error(got.err)
	}
	if got := current(t, s, 1); got != "d" {
		t.Errorf("object 1 is %q", got)
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	if r := openFor(t, s.Name(), filestorage.Options{}); r.Repaired() != nil || current(t, r, 1) != "d" {
		t.Errorf("after reopening: %q, repaired %+v", current(t, r, 1), r.Repaired())
	}
}

// A failed fsync of data or status fails all queued transactions and the voted one. The file is
// left with only the durable transactions.
func TestFailedSyncFailsAllQueuedTransactions(t *testing.T) {
	t.Parallel()
	for rounds := range 2 {
		s, g, first := gated(t)
		want, size := mustDump(t, s), len(read(t, s.Name()))
		if rounds > 0 { // makes the data be synced before the status
			abortVoted(t, s)
		}
		a, _ := voted(t, s, 1, first, "a")
		done := []<-chan finished{finishLater(t, a)}
		<-g.reached
		if rounds > 0 {
			g.pass <- nil
			<-g.reached
		}
		for oid := storage.OID(2); oid < 5; oid++ {
			txn, _ := voted(t, s, oid, 0, "b")
			done = append(done, finishLater(t, txn))
			wantQueued(t, s, len(done))
		}
		last, _ := voted(t, s, 9, 0, "voted")
		g.open.Store(true)
		g.pass <- syscall.EIO
		for _, c := range done {
			unknown := wantErr[*storage.OutcomeUnknownError](t, (<-c).err)
			if !errors.Is(unknown, syscall.EIO) {
				t.Errorf("%v does not wrap EIO", unknown)
			}
		}
		_, err := last.Finish(t.Context())
		wantErr[*storage.OutcomeUnknownError](t, err)
		_, err = s.Begin(t.Context(), storage.Meta{})
		if refused := wantErr[*storage.ReadOnlyError](t, err); !strings.Contains(refused.Reason, "input/output") {
			t.Errorf("%v does not include the cause", refused)
		}
		if got := mustDump(t, s); got != want {
			t.Errorf("what failed shows:\n%s", got)
		}
		if got := len(read(t, s.Name())); got != size {
			t.Errorf("the file has %d bytes, want %d", got, size)
		}
		_ = s.Close()
		r := openFor(t, s.Name(), filestorage.Options{})
		if got := mustDump(t, r); got != want || r.Repaired() != nil {
			t.Errorf("after reopening, repaired %+v:\n%s", r.Repaired(), got)
		}
		put(t, r, 1, "it goes on")
	}
}

// abortVoted votes and aborts, which truncates the transaction.
func abortVoted(t *testing.T, s storage.Storage) {
	t.Helper()
	txn, _ := voted(t, s, 99, 0, "aborted")
	if err := txn.Abort(t.Context()); err != nil {
		t.Fatal(err)
	}
}

// wantQueued waits until n transactions are in the queue.
func wantQueued(t *testing.T, s *filestorage.Storage, n int) {
	t.Helper()
	for filestorage.Queued(s) < n {
		runtime.Gosched()
		if t.Context().Err() != nil {
			t.Fatal("they do not come")
		}
	}
}

func TestManyCommittersShareSyncs(t *testing.T) {
	t.Parallel()
	s, g, _ := gated(t)
	g.open.Store(true)
	before := g.syncs.Load()
	const committers, each = 16, 20
	var wg sync.WaitGroup
	for i := range committers {
		wg.Go(func() {
			var serial storage.TID
			for n := range each {
				txn, err := s.Begin(context.Background(), storage.Meta{})
				if err == nil {
					err = txn.Store(context.Background(), storage.OID(100+i), serial, fmt.Append(nil, n))
				}
				if err == nil {
					_, err = txn.Vote(context.Background())
				}
				if err == nil {
					serial, err = txn.Finish(context.Background())
				}
				if err != nil {
					t.Error(err)
					return
				}
				rev, err := s.LoadBefore(context.Background(), storage.OID(100+i), storage.MaxTID)
				if err != nil || rev.Serial != serial {
					t.Errorf("%v is read as %v (%v)", serial, rev.Serial, err)
				}
			}
		})
	}
	wg.Wait()
	if syncs := g.syncs.Load() - before; syncs >= committers*each {
		t.Errorf("%d syncs for %d transactions", syncs, committers*each)
	}
	n := 0
	for _, err := range s.Iterate(t.Context(), 0, storage.MaxTID) {
		if err != nil {
			t.Fatal(err)
		}
		n++
	}
	if n != committers*each+1 {
		t.Errorf("%d transactions", n)
	}
}

// Deferred transactions are readable before they are durable, with their own status.
func TestDeferredTransactionsAreDurableAfterFlush(t *testing.T) {
	t.Parallel()
	s, g, _ := gated(t)
	tid := storage.TID(1) << 60
	for i := range storage.TID(5) {
		status := storage.StatusPacked
		if i > 2 {
			status = storage.StatusNormal
		}
		meta := storage.Meta{TID: tid + i, Status: status, Deferred: true}
		commit(t, s, meta, func(txn storage.Txn) error { // does not wait for an fsync
			return txn.Restore(t.Context(), storage.Record{OID: 5, TID: tid + i, Data: fmt.Append(nil, i)})
		})
	}
	want := mustDump(t, s)
	if last, err := s.LastTID(t.Context()); err != nil || last != tid+4 {
		t.Errorf("the last is %v (%v)", last, err)
	}
	infos, err := s.History(t.Context(), 5, 10)
	if err != nil || len(infos) != 5 || infos[0].Status != storage.StatusNormal || infos[4].Status != storage.StatusPacked {
		t.Errorf("the history is %+v (%v)", infos, err)
	}
	g.open.Store(true)
	if err := s.Flush(t.Context()); err != nil {
		t.Fatal(err)
	}
	crashed := filepath.Join(t.TempDir(), "Data.fs")
	write(t, crashed, read(t, s.Name()))
	r := openFor(t, crashed, filestorage.Options{})
	if got := mustDump(t, r); got != want || r.Repaired() != nil {
		t.Errorf("after Flush there is, repaired %+v,\n%s\nwant\n%s", r.Repaired(), got, want)
	}
}

// deferOne commits a deferred transaction with one object.
func deferOne(t testing.TB, s storage.Storage, n int) {
	t.Helper()
	tid := storage.TID(1)<<62 + storage.TID(n)
	commit(t, s, storage.Meta{TID: tid, Deferred: true}, func(txn storage.Txn) error {
		return txn.Restore(context.Background(), storage.Record{OID: storage.OID(n), TID: tid, Data: fmt.Append(nil, "object ", n)})
	})
}

// A record can repeat data of an unsynced deferred transaction. Otherwise each undo that a recovery
// copies would wait for the disk.
func TestBackPointerToADeferredTransactionNeedsNoSync(t *testing.T) {
	t.Parallel()
	s, _, first := gated(t)
	one, two := first+10, first+20
	restore := func(tid, of storage.TID, data string) {
		t.Helper()
		commit(t, s, storage.Meta{TID: tid, Deferred: true}, func(txn storage.Txn) error {
			return txn.Restore(t.Context(), storage.Record{OID: 9, TID: tid, Data: []byte(data), DataTID: of})
		})
	}
	restore(one, 0, "nine")
	restore(one+1, 0, "other")
	restore(two, one, "nine")
	var repeated []storage.TID
	for txn, err := range s.Iterate(t.Context(), one, two) {
		if err != nil {
			t.Fatal(err)
		}
		for rec, err := range txn.Records {
			if err != nil {
				t.Fatal(err)
			}
			repeated = append(repeated, rec.DataTID)
		}
	}
	if diff := cmp.Diff(repeated, []storage.TID{0, 0, one}); diff != "" {
		t.Error(diff)
	}
}

// Deferred transactions are synced in the background. Commits wait only if too many are queued.
func TestDeferredTransactionsAreSyncedInTheBackground(t *testing.T) {
	t.Parallel()
	s, g, _ := gated(t)
	n := 0
	for ; n < filestorage.MaxDeferred-1; n++ {
		deferOne(t, s, n) // does not wait for the running fsync
	}
	<-g.reached // without Flush
	waited := make(chan struct{})
	go func() {
		defer close(waited)
		deferOne(t, s, n)
	}()
	for filestorage.Queued(s) < filestorage.MaxDeferred {
		runtime.Gosched()
	}
	select {
	case <-waited:
		t.Error("the queue is not bounded")
	default:
	}
	g.open.Store(true)
	g.pass <- nil
	<-waited
	for filestorage.Queued(s) > filestorage.MaxDeferred/2 { // still without Flush
		runtime.Gosched()
	}
	if err := s.Flush(t.Context()); err != nil {
		t.Fatal(err)
	}
	if left := filestorage.Queued(s); left != 0 {
		t.Errorf("%d are left after Flush", left)
	}
}

// A failed background fsync fails the next caller that waits, and all later ones.
func TestFailedBackgroundSyncIsReported(t *testing.T) {
	t.Parallel()
	s, g, _ := gated(t)
	for n := range filestorage.MaxDeferred / 2 {
		deferOne(t, s, n)
	}
	<-g.reached
	g.pass <- errors.New("the disk is gone")
	wantErr[*storage.ReadOnlyError](t, s.Flush(t.Context()))
	_, err := s.Begin(t.Context(), storage.Meta{})
	wantErr[*storage.ReadOnlyError](t, err)
}

// In the last round, a status byte that has decayed to 'c' looks unwritten and is repaired. In an
// earlier round, it is reported as damage.
func TestCorruptStatusIsRepairedOnlyInTheLastGroupCommit(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "Data.fs")
	s := openFor(t, path, filestorage.Options{Durability: filestorage.NoSync, SaveIndexAfter: -1})
	const transactions = filestorage.MaxBatch + 10
	var starts []int64
	for n := range transactions {
		_, size, err := s.Size(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		starts = append(starts, size)
		deferOne(t, s, n)
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	whole, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	for following, damage := range map[int]bool{1: false, filestorage.MaxBatch - 1: false, filestorage.MaxBatch: true, transactions - 1: true} {
		path := filepath.Join(t.TempDir(), "Data.fs") // without its index
		rotten := append([]byte(nil), whole...)
		rotten[starts[transactions-1-following]+16] = 'c'
		write(t, path, rotten)
		s, err := filestorage.Open(t.Context(), path, filestorage.Options{})
		switch {
		case damage:
			t.Logf("%d transactions follow the rotten one", following)
			wantErr[*storage.CorruptError](t, err)
			continue
		case err != nil:
			t.Errorf("%d transactions follow the rotten one: %v", following, err)
			continue
		}
		if s.Repaired() != nil {
			t.Errorf("%d transactions follow the rotten one: repaired, %+v", following, s.Repaired())
		}
		if err := s.Close(); err != nil {
			t.Error(err)
		}
		if got, err := os.ReadFile(path); err != nil || string(got) != string(whole) {
			t.Errorf("%d transactions follow the rotten one: the file was not made good (%v)", following, err)
		}
	}
}

// started votes on data for oid and starts the finish.
func started(t *testing.T, s storage.Storage, oid storage.OID, data string) (wait func(context.Context) error, vote storage.Vote) {
	t.Helper()
	txn, vote := voted(t, s, oid, 0, data)
	wait, err := txn.(storage.FinishStarter).StartFinish(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if _, again := errors.AsType[*storage.TxnStateError](second(txn.Finish(t.Context()))); !again {
		t.Error("Finish after StartFinish did not return a *TxnStateError")
	}
	if err := txn.Abort(t.Context()); err != nil {
		t.Error(err)
	}
	return wait, vote
}

func second[T any](_ T, err error) error { return err }

// Waiting for the last started finish makes all earlier ones durable.
func TestStartedFinishesShareTheirSyncs(t *testing.T) {
	t.Parallel()
	s, g, _ := gated(t)
	before := g.syncs.Load()
	one, vote1 := started(t, s, 2, "a")
	two, vote2 := started(t, s, 3, "b")
	three, vote3 := started(t, s, 4, "c")
	if !(vote1.Last < vote2.Last && vote2.Last < vote3.Last) {
		t.Errorf("the votes are after %v, %v, %v", vote1.Last, vote2.Last, vote3.Last)
	}
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error)
	go func() { done <- three(context.Background()) }()
	<-g.reached
	go func() { done <- one(ctx) }()
	cancel() // cancels only that wait
	if err := <-done; !errors.Is(err, context.Canceled) {
		t.Errorf("got %v, want Canceled", err)
	}
	if _, err := s.LoadBefore(t.Context(), 2, storage.MaxTID); err == nil {
		t.Error("object 2 is there before it is durable")
	}
	g.pass <- nil
	if err := <-done; err != nil {
		t.Error(err)
	}
	if err := two(t.Context()); err != nil {
		t.Error(err)
	}
	if n := g.syncs.Load() - before; n != 1 {
		t.Errorf("%d syncs, want 1", n)
	}
	for oid, want := range map[storage.OID]string{2: "a", 3: "b", 4: "c"} {
		if got := current(t, s, oid); got != want {
			t.Errorf("object %v is %q, want %q", oid, got, want)
		}
	}
}

// A failed fsync fails all started finishes, and no later vote builds on them.
func TestFailedSyncFailsAllStartedFinishes(t *testing.T) {
	t.Parallel()
	s, g, first := gated(t)
	one, _ := started(t, s, 2, "a")
	two, _ := started(t, s, 3, "b")
	done := make(chan error)
	go func() { done <- one(context.Background()) }()
	<-g.reached
	three, _ := voted(t, s, 4, 0, "c")
	g.pass <- syscall.EIO
	for _, err := range []error{<-done, two(t.Context())} {
		if unknown, ok := errors.AsType[*storage.OutcomeUnknownError](err); !ok || !errors.Is(unknown.Err, syscall.EIO) {
			t.Errorf("got %v, want an unknown outcome because of EIO", err)
		}
	}
	if _, err := three.(storage.FinishStarter).StartFinish(t.Context()); err == nil {
		t.Error("a finish starts after one that failed")
	}
	g.open.Store(true)
	if err := s.Close(); err != nil {
		t.Error(err)
	}
	r := openFor(t, s.Name(), filestorage.Options{})
	if last, err := r.LastTID(t.Context()); err != nil || last != first {
		t.Errorf("the last one is %v (%v), want %v", last, err, first)
	}
}

// Close makes started finishes durable, even if they are not awaited.
func TestCloseCompletesStartedFinishes(t *testing.T) {
	t.Parallel()
	s, g, _ := gated(t)
	one, _ := started(t, s, 2, "a")
	two, _ := started(t, s, 3, "b")
	g.open.Store(true)
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	for _, wait := range []func(context.Context) error{two, one} {
		if err := wait(t.Context()); err != nil {
			t.Error(err)
		}
	}
	r := openFor(t, s.Name(), filestorage.Options{})
	if got := current(t, r, 3); got != "b" || r.Repaired() != nil {
		t.Errorf("object 3 is %q, repaired: %v", got, r.Repaired())
	}
}

// Close also completes a finish that started before another transaction hit a disk failure, so that
// its waiter does not hang.
func TestCloseCompletesStartedFinishesOfAFailedStorage(t *testing.T) {
	t.Parallel()
	failing := &filestorage.FailingFile{At: math.MaxInt64, Err: syscall.EIO, Once: true}
	s, err := filestorage.OpenWith(t.Context(), filepath.Join(t.TempDir(), "Data.fs"), filestorage.Options{}, func(f filestorage.File) filestorage.File {
		failing.File = f
		return failing
	})
	if err != nil {
		t.Fatal(err)
	}
	wait, _ := started(t, s, 2, "a")
	failing.FailNext()
	txn := begin(t, s, storage.Meta{})
	if err := txn.Store(t.Context(), 3, 0, []byte("b")); err != nil {
		t.Fatal(err)
	}
	if _, err := txn.Vote(t.Context()); !errors.Is(err, syscall.EIO) {
		t.Fatalf("Vote = %v, want EIO", err)
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	if err := wait(ctx); err != nil {
		t.Errorf("the first one: %v", err)
	}
	r := openFor(t, s.Name(), filestorage.Options{})
	if got := current(t, r, 2); got != "a" {
		t.Errorf("object 2 is %q", got)
	}
}

// syncTime is the simulated duration of an fsync.
const syncTime = 2 * time.Millisecond

// pacedDisk is a storage on a file whose fsyncs take syncTime.
type pacedDisk struct {
	filestorage.File
	store *filestorage.Storage
	oids  atomic.Uint64
}

func (d *pacedDisk) Sync() error {
	<-time.After(syncTime)
	return nil
}

func onPacedDisk(t *testing.T, test func(*testing.T, *pacedDisk)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		d := &pacedDisk{}
		var err error
		d.store, err = filestorage.OpenWith(t.Context(), filepath.Join(t.TempDir(), "Data.fs"), filestorage.Options{},
			func(f filestorage.File) filestorage.File {
				d.File = f
				return d
			})
		if err != nil {
			t.Fatal(err)
		}
		defer d.store.Close()
		d.commit(t) // a file's first commit takes two fsyncs
		test(t, d)
	})
}

// commit commits a new object, and returns how long that took.
func (d *pacedDisk) commit(t *testing.T) time.Duration {
	began := time.Now()
	txn, err := d.store.Begin(t.Context(), storage.Meta{})
	if err == nil {
		err = txn.Store(t.Context(), storage.OID(d.oids.Add(1)), 0, []byte("x"))
	}
	if err == nil {
		_, err = txn.Vote(t.Context())
	}
	if err == nil {
		_, err = txn.Finish(t.Context())
	}
	if err != nil {
		t.Error(err)
	}
	return time.Since(began)
}

// commitConcurrently has eight goroutines commit n times each, with short pauses, and returns the
// elapsed time.
func (d *pacedDisk) commitConcurrently(t *testing.T, n int) time.Duration {
	began := time.Now()
	var all sync.WaitGroup
	for i := range 8 {
		all.Go(func() {
			for range n {
				<-time.After(time.Duration(i+1) * syncTime / 40)
				d.commit(t)
			}
		})
	}
	all.Wait()
	return time.Since(began)
}

// If the first committer to return started an fsync at once, each commit would take two.
func TestCommittersThatReturnTogetherShareOneSync(t *testing.T) {
	onPacedDisk(t, func(t *testing.T, d *pacedDisk) {
		if each := d.commitConcurrently(t, 300) / 300; each > syncTime*5/4 {
			t.Errorf("a commit took %v, and a sync %v", each, syncTime)
		}
	})
}

func TestLoneCommitterWaitsForAGroupOnlyOnce(t *testing.T) {
	onPacedDisk(t, func(t *testing.T, d *pacedDisk) {
		d.commitConcurrently(t, 10)
		var waited time.Duration
		for range 20 {
			waited += d.commit(t) - syncTime
		}
		if waited > 5*syncTime {
			t.Errorf("20 commits took %v longer than their syncs", waited)
		}
	})
}

// On average, a commit that arrives at a random time waits for half of the running fsync, and for
// its own.
func TestGroupCommitDoesNotDelayRandomArrivals(t *testing.T) {
	onPacedDisk(t, func(t *testing.T, d *pacedDisk) {
		const commits = 3000
		random := rand.New(rand.NewPCG(seeded.Seed(t), 0))
		var sum atomic.Int64
		var all sync.WaitGroup
		for range commits {
			<-time.After(time.Duration(random.ExpFloat64() * float64(syncTime/2)))
			all.Go(func() { sum.Add(int64(d.commit(t))) })
		}
		all.Wait()
		if each := time.Duration(sum.Load() / commits); each > syncTime*31/20 {
			t.Errorf("a commit took %v, and a sync %v", each, syncTime)
		}
	})
}
