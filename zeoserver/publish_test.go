package zeoserver_test

import (
	"context"
	"iter"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zeoserver"
)

func serving(s storage.Storage) zeoserver.Config {
	return zeoserver.Config{Storages: map[string]storage.Storage{"1": s}}
}

// Without rule R3: A client caches the old revision forever.
func TestLoadOvertakenByACommitIsNotReportedAsCurrent(t *testing.T) {
	t.Parallel()
	withSyncAndAsyncLoads(t, func(t *testing.T, s *stallStorage, srv *server) {
		writer, reader := srv.connect(t), srv.connect(t)
		first := writer.commit(write{1, 0, "one"})
		reader.invalidated()

		g := newGate(t)
		hold := func(storage.OID) { g.pass() }
		s.loaded.Store(&hold)
		id := reader.begin("loadBefore", oid(1), tid(first+1))
		<-g.arrived
		second := writer.commit(write{1, first, "two"})
		if got, _ := reader.invalidated(); got != second {
			t.Fatalf("invalidated %v, not %v", got, second)
		}
		g.release()
		v, e := reader.wait(id)
		if e != nil {
			t.Fatal(e)
		}
		got, serial, end := revision(t, v)
		if got != "one" || serial != first || end != second {
			t.Errorf("got %q of %v until %v, want one of %v until %v", got, serial, end, first, second)
		}
	})
}

func TestLoadOfTheCurrentRevisionIsRepeatedAfterACommit(t *testing.T) {
	t.Parallel()
	withSyncAndAsyncLoads(t, func(t *testing.T, s *stallStorage, srv *server) {
		writer, reader := srv.connect(t), srv.connect(t)
		first := writer.commit(write{1, 0, "one"})

		g := newGate(t)
		hold := func(storage.OID) { g.pass() }
		s.loaded.Store(&hold)
		id := reader.begin("loadBefore", oid(1), tid(storage.MaxTID))
		<-g.arrived
		missing := reader.begin("loadBefore", oid(2), tid(storage.MaxTID))
		if _, e := reader.wait(missing); e == nil || e.Class != zeowire.ClassPOSKey {
			t.Fatalf("another load was held up: %v", e)
		}
		second := writer.commit(write{1, first, "two"})
		for got := first; got < second; {
			got, _ = reader.invalidated()
		}
		g.release()
		v, e := reader.wait(id)
		if e != nil {
			t.Fatal(e)
		}
		if got, serial, end := revision(t, v); got != "two" || serial != second || end != 0 {
			t.Errorf("got %q of %v until %v, want two of %v", got, serial, end, second)
		}
	})
}

func TestLoadReflectsAConcurrentCommitOfItsOwnClient(t *testing.T) {
	t.Parallel()
	withSyncAndAsyncLoads(t, func(t *testing.T, s *stallStorage, srv *server) {
		c := srv.connect(t)
		first := c.commit(write{1, 0, "one"})
		g := newGate(t)
		hold := func(storage.OID) { g.pass() }
		s.loaded.Store(&hold)
		id := c.begin("loadBefore", oid(1), tid(first+1))
		<-g.arrived
		second := c.commit(write{1, first, "two"})
		g.release()
		v, e := c.wait(id)
		if e != nil {
			t.Fatal(e)
		}
		if _, serial, end := revision(t, v); serial != first || end != second {
			t.Errorf("got %v until %v, want %v until %v", serial, end, first, second)
		}
	})
}

func TestAnObjectCreatedWhileItIsLoadedIsFound(t *testing.T) {
	t.Parallel()
	withSyncAndAsyncLoads(t, func(t *testing.T, s *stallStorage, srv *server) {
		writer, reader := srv.connect(t), srv.connect(t)
		g := newGate(t)
		hold := func(storage.OID) { g.pass() }
		s.loaded.Store(&hold)
		id := reader.begin("loadBefore", oid(1), tid(storage.MaxTID))
		<-g.arrived
		writer.commit(write{1, 0, "one"})
		reader.invalidated()
		g.release()
		v, e := reader.wait(id)
		if e != nil {
			t.Fatal(e)
		}
		if got, _, _ := revision(t, v); got != "one" {
			t.Errorf("got %q", got)
		}
	})
}

// A lastTransaction under the commit lock must return a transaction whose finish is in progress,
// and only after it is published.
func TestLastTransactionUnderTheLockIncludesFinishesInProgress(t *testing.T) {
	t.Parallel()
	s := newStall()
	srv := serve(t, serving(s))
	one, two, other := srv.connect(t), srv.connect(t), srv.connect(t)
	g := newGate(t)
	defer g.release()
	hold := func(storage.TID) { g.pass() }
	s.finished.Store(&hold)
	one.stage(1, write{1, 0, "one"})
	one.must("vote", number(1))
	finish := one.begin("tpc_finish", number(1))
	<-g.arrived
	two.stage(1, write{2, 0, "two"})
	two.must("vote", number(1))
	asked := two.begin("lastTransaction")
	if got := other.must("lastTransaction"); !got.Equal(zeowire.TID(0)) {
		t.Errorf("others hear of %v, which is not published", got)
	}
	g.release()
	v, _ := one.wait(finish)
	want, _ := v.TID()
	v, _ = two.wait(asked)
	if got, _ := v.TID(); got != want {
		t.Errorf("the last tid under the lock is %v, want %v", got, want)
	}
}

func TestOverlappingFinishesArePublishedInOrder(t *testing.T) {
	t.Parallel()
	s := newStall()
	srv := serve(t, serving(s))
	one, two, other := srv.connect(t), srv.connect(t), srv.connect(t)
	g := newGate(t)
	firstTID := make(chan storage.TID, 2)
	hold := func(tid storage.TID) {
		firstTID <- tid
		g.pass()
	}
	s.finished.Store(&hold)
	one.stage(1, write{1, 0, "one"})
	one.must("vote", number(1))
	id := one.begin("tpc_finish", number(1))
	<-g.arrived
	// The first transaction is in the storage, but its finish has not returned. The second may
	// commit, but no client hears of it yet, including its own.
	two.stage(1, write{2, 0, "two"})
	two.must("vote", number(1))
	id2 := two.begin("tpc_finish", number(1))
	srv.until(t, "two commits", func(st zeoserver.Status) bool { return st.Commits == 1 && st.ActiveTxns == 1 })
	if got := other.must("lastTransaction"); !got.Equal(zeowire.TID(0)) {
		t.Errorf("lastTransaction returned the unpublished tid %v", got)
	}
	g.release()
	v1, _ := one.wait(id)
	v2, _ := two.wait(id2)
	tid1, _ := v1.TID()
	tid2, _ := v2.TID()
	if want := <-firstTID; tid1 != want || tid2 <= tid1 {
		t.Errorf("tids %v and %v, the storage's first %v", tid1, tid2, want)
	}
	a, oidsA := other.invalidated()
	b, oidsB := other.invalidated()
	if a != tid1 || b != tid2 || !slices.Equal(oidsA, []uint64{1}) || !slices.Equal(oidsB, []uint64{2}) {
		t.Errorf("invalidations %v %v, %v %v", a, oidsA, b, oidsB)
	}
	if got, _ := two.invalidated(); got != tid1 {
		t.Errorf("the second committer's first invalidation is for %v, want the first commit", got)
	}
}

func TestForeignTransactionsAreInvalidatedInOrder(t *testing.T) {
	t.Parallel()
	mine := memstorage.New("mem")
	theirs := mine.Another("other")
	defer theirs.Close()
	srv := serve(t, serving(mine))
	c, reader := srv.connect(t), srv.connect(t)
	first := c.commit(write{8, 0, "eight"})
	second := fill(t, theirs, 3, 10)
	third := c.commit(write{9, 0, "nine"})
	var tids []storage.TID
	var oids [][]uint64
	for range 3 {
		tid, o := reader.invalidated()
		tids, oids = append(tids, tid), append(oids, o)
	}
	if diff := cmp.Diff(tids, []storage.TID{first, second, third}); diff != "" {
		t.Error(diff)
	}
	if diff := cmp.Diff(oids, [][]uint64{{8}, {1, 2, 3}, {9}}); diff != "" {
		t.Error(diff)
	}
	if got, _ := c.invalidated(); got != second {
		t.Errorf("the committer received an invalidation for %v, want the second transaction", got)
	}
}

func TestReconnectingClientsLearnWhatChanged(t *testing.T) {
	t.Parallel()
	s := memstorage.New("mem")
	var tids []storage.TID
	for i := range 10 {
		ctx := context.Background()
		tx, err := s.Begin(ctx, storage.Meta{})
		if err != nil {
			t.Fatal(err)
		}
		tx.Store(ctx, storage.OID(i+1), 0, []byte("x"))
		if _, err := tx.Vote(ctx); err != nil {
			t.Fatal(err)
		}
		tid, err := tx.Finish(ctx)
		if err != nil {
			t.Fatal(err)
		}
		tids = append(tids, tid)
	}
	cfg := serving(s)
	cfg.InvalidationQueueSize = 4
	srv := serve(t, cfg)
	c := srv.connect(t)
	ask := func(since storage.TID) (storage.TID, []uint64, bool) {
		v := c.must("getInvalidations", tid(since))
		items, ok := v.Items()
		if !ok {
			return 0, nil, false
		}
		got, _ := items[0].TID()
		oids := oidsOf(t, items[1])
		slices.Sort(oids)
		return got, oids, true
	}
	if got, oids, ok := ask(tids[7]); !ok || got != tids[9] || !slices.Equal(oids, []uint64{9, 10}) {
		t.Errorf("from the queue that was filled at the start: %v %v %v", got, oids, ok)
	}
	if got, oids, ok := ask(tids[9]); !ok || got != tids[9] || len(oids) != 0 {
		t.Errorf("of the last one: %v %v %v", got, oids, ok)
	}
	if _, _, ok := ask(tids[1]); ok {
		t.Error("the invalidation queue answered for a range that it does not cover")
	}
	last := c.commit(write{1, tids[0], "y"}, write{20, 0, "z"})
	if got, oids, ok := ask(tids[8]); !ok || got != last || !slices.Equal(oids, []uint64{1, 10, 20}) {
		t.Errorf("after a commit: %v %v %v", got, oids, ok)
	}
}

func TestInvalidationAgeLooksIntoTheLog(t *testing.T) {
	t.Parallel()
	s := memstorage.New("mem")
	cfg := serving(s)
	cfg.InvalidationQueueSize, cfg.InvalidationAge = 1, 1e12
	srv := serve(t, cfg)
	c := srv.connect(t)
	first := c.commit(write{1, 0, "a"})
	c.commit(write{2, 0, "b"})
	third := c.commit(write{3, 0, "c"})
	c.commit(write{4, 0, "d"})
	last := c.commit(write{1, first, "e"})
	v := c.must("getInvalidations", tid(third))
	items, ok := v.Items()
	if !ok {
		t.Fatalf("got %v", v)
	}
	if got, _ := items[0].TID(); got != last || !slices.Equal(oidsOf(t, items[1]), []uint64{4, 1}) {
		t.Errorf("got %v", v)
	}
}

// A commit is already in the storage, but its invalidation has not been sent. ZEO's client cache
// fails if two loads report different revisions of an object as current.
func TestLoadsHideCommitsUntilTheirInvalidationIsSent(t *testing.T) {
	t.Parallel()
	withSyncAndAsyncLoads(t, func(t *testing.T, s *stallStorage, srv *server) {
		writer, reader := srv.connect(t), srv.connect(t)
		first := writer.commit(write{1, 0, "one"})
		reader.invalidated()

		g := newGate(t)
		hold := func(storage.TID) { g.pass() }
		s.finished.Store(&hold)
		writer.stage(5, write{1, first, "two"}, write{2, 0, "new"})
		writer.must("vote", number(5))
		finish := writer.begin("tpc_finish", number(5))
		<-g.arrived
		for _, before := range []storage.TID{first + 1, storage.MaxTID} {
			if got, serial, end := reader.load(1, before); got != "one" || serial != first || end != 0 {
				t.Errorf("before %v: got %q of %v until %v", before, got, serial, end)
			}
		}
		if v, e := reader.call("loadBefore", oid(2), tid(storage.MaxTID)); e == nil && !v.IsNone() {
			t.Errorf("got %v of an object that the client cannot know", v)
		}
		if got := reader.must("getTid", oid(1)); !got.Equal(tid(first)) {
			t.Errorf("getTid returned %v, want %v", got, tid(first))
		}
		reader.fails(zeowire.ClassPOSKey, "getTid", oid(2))
		g.release()
		v, _ := writer.wait(finish)
		second, _ := v.TID()
		if got, _ := reader.invalidated(); got != second {
			t.Fatalf("invalidated %v, not %v", got, second)
		}
		if got, serial, _ := reader.load(1, storage.MaxTID); got != "two" || serial != second {
			t.Errorf("got %q of %v", got, serial)
		}
		if got := reader.must("getTid", oid(2)); !got.Equal(tid(second)) {
			t.Errorf("getTid returned %v, want %v", got, tid(second))
		}
	})
}

// steppedLoads is no Notifier. Each load pauses before and after it reads the storage.
type steppedLoads struct {
	storage.Storage
	arrived, resume chan struct{}
}

func (s steppedLoads) LoadBefore(ctx context.Context, oid storage.OID, before storage.TID) (storage.Revision, error) {
	pause := func() {
		select {
		case s.arrived <- struct{}{}:
			select {
			case <-s.resume:
			case <-ctx.Done():
			}
		case <-ctx.Done():
		}
	}
	pause()
	defer pause()
	return s.Storage.LoadBefore(ctx, oid, before)
}

// The limit on reloads must not let an unpublished revision through.
func TestLoadOfAConstantlyChangingObjectHidesAnUnpublishedCommit(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newStall()
		loads := steppedLoads{s, make(chan struct{}), make(chan struct{})}
		srv := serveOnPipes(t, serving(loads))
		writer, reader := srv.connect(t), srv.connect(t)
		step := func(during func()) {
			<-loads.arrived
			during()
			loads.resume <- struct{}{}
		}
		last := writer.commit(write{1, 0, "published"})
		id := reader.begin("loadBefore", oid(1), tid(storage.MaxTID))
		for range zeoserver.MaxReloads {
			step(func() {})
			step(func() {
				last = writer.commit(write{1, last, "published"})
				synctest.Wait()
			})
		}
		g := newGate(t)
		step(func() {
			hold := func(storage.TID) { g.pass() }
			s.finished.Store(&hold)
			writer.stage(5, write{1, last, "unpublished"})
			writer.must("vote", number(5))
			writer.begin("tpc_finish", number(5))
			<-g.arrived
		})
		go func() { // lets all further loads pass
			for {
				select {
				case <-loads.arrived:
				case loads.resume <- struct{}{}:
				case <-g.open:
					return
				}
			}
		}()
		v, e := reader.wait(id)
		if e != nil {
			t.Fatal(e)
		}
		if got, serial, end := revision(t, v); got != "published" || serial != last || end != 0 {
			t.Errorf("got %q of %v until %v, want the revision of %v", got, serial, end, last)
		}
	})
}

// A remote storage may report another client's transaction late, after a later commit has finished.
func TestACommitWaitsForTheNotificationOfAnEarlierOne(t *testing.T) {
	t.Parallel()
	s := &lateNotifier{Storage: memstorage.New("mem")}
	theirs := s.Another("other")
	defer theirs.Close()
	srv := serve(t, serving(s))
	c, reader := srv.connect(t), srv.connect(t)
	first := c.commit(write{8, 0, "eight"})
	foreign := fill(t, theirs, 1, 10)
	c.stage(1, write{9, 0, "nine"})
	c.must("vote", number(1))
	id := c.begin("tpc_finish", number(1))
	srv.until(t, "two commits", func(st zeoserver.Status) bool { return st.Commits == 2 })
	reader.must("ping") // gives a premature invalidation time to arrive
	s.notify(storage.Invalidation{TID: foreign, OIDs: []storage.OID{1}})
	if _, e := c.wait(id); e != nil {
		t.Fatal(e)
	}
	var got []storage.TID
	for range 3 {
		tid, _ := reader.invalidated()
		got = append(got, tid)
	}
	if got[0] != first || got[1] != foreign || got[2] <= foreign {
		t.Errorf("invalidated %v", got)
	}
	s.notify(storage.Invalidation{TID: got[2], OIDs: []storage.OID{9}}) // a duplicate is harmless
	reader.must("ping")
}

// A client whose last tid equals the storage's skips cache verification when it reconnects, so it
// must get the missed invalidation first.
func TestLateInvalidationIsSentBeforeTheConnectionCloses(t *testing.T) {
	t.Parallel()
	for _, queueSize := range []int{1, 100} {
		s := &lateNotifier{Storage: memstorage.New("mem")}
		cfg := serving(s)
		cfg.InvalidationQueueSize = queueSize
		srv := serve(t, cfg)
		c, reader := srv.connect(t), srv.connect(t)
		first := c.commit(write{1, 0, "x"})
		c.commit(write{2, 0, "x"})
		last := c.commit(write{3, 0, "x"})
		s.notify(storage.Invalidation{TID: first + 1, OIDs: []storage.OID{9}})
		reader.closed()
		var got [][]uint64
		var tids []storage.TID
		for range 4 {
			if len(reader.async) == 0 {
				t.Fatalf("queue of %d: an invalidation is missing; received only %v", queueSize, got)
			}
			tid, oids := invalidationOf(t, reader.async[0])
			reader.async = reader.async[1:]
			got, tids = append(got, oids), append(tids, tid)
		}
		if diff := cmp.Diff(got, [][]uint64{{1}, {2}, {3}, {9}}); diff != "" || tids[3] != last {
			t.Errorf("queue of %d: %s %v", queueSize, diff, tids)
		}
	}
}

// busyNotifier reports transactions while the server reads the last tid.
type busyNotifier struct {
	*memstorage.Storage
	notify func(storage.Invalidation)
	group  sync.WaitGroup
}

func (b *busyNotifier) Subscribe(notify func(storage.Invalidation)) (cancel func()) {
	b.notify = notify
	return b.group.Wait
}

func (b *busyNotifier) notifyInBackground(n int) {
	b.group.Go(func() {
		for i := range n {
			b.notify(storage.Invalidation{TID: storage.TID(i + 1), OIDs: []storage.OID{1}})
		}
	})
}

func (b *busyNotifier) LastTID(ctx context.Context) (storage.TID, error) {
	b.notifyInBackground(50)
	return b.Storage.LastTID(ctx)
}

func (b *busyNotifier) Iterate(ctx context.Context, from, through storage.TID) iter.Seq2[*storage.Transaction, error] {
	b.notifyInBackground(50)
	return b.Storage.Iterate(ctx, from, through)
}

func TestNotificationsWhileTheServerStarts(t *testing.T) {
	t.Parallel()
	s := &busyNotifier{Storage: memstorage.New("mem")}
	fill(t, s.Storage, 3, 10)
	srv := serve(t, serving(s))
	s.group.Wait()
	last, err := s.Storage.LastTID(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	c := srv.dial(t, zeowire.Msgpack)
	if got, _ := c.must("register", text("1"), zeowire.Bool(false)).TID(); got != last {
		t.Errorf("the last tid is %v, not %v", got, last)
	}
	if v := c.must("getInvalidations", tid(last)); v.IsNone() {
		t.Error("the queue was not filled")
	}
}

// hangingSizer is a storage whose Size hangs while hangs is set.
type hangingSizer struct {
	*memstorage.Storage
	hangs atomic.Bool
}

func (h *hangingSizer) Size(ctx context.Context) (objects, bytes int64, err error) {
	if h.hangs.Load() {
		<-ctx.Done()
		return 0, 0, ctx.Err()
	}
	return 1, 1, nil
}

func TestInvalidationsDoNotWaitForASize(t *testing.T) {
	t.Parallel()
	s := &hangingSizer{Storage: memstorage.New("mem")}
	srv := serve(t, serving(s))
	c, reader := srv.connect(t), srv.connect(t)
	c.commit(write{1, 0, "x"})
	reader.invalidated()
	s.hangs.Store(true)
	start := time.Now()
	c.commit(write{2, 0, "x"})
	reader.invalidated()
	if took := time.Since(start); took >= 5*time.Second { // the timeout of a Size call
		t.Errorf("a commit took %v", took)
	}
}
