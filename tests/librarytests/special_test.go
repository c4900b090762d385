package librarytests

// This file has the situations that only some storages know.

import (
	"context"
	"errors"
	"iter"
	"os"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/inspect/past"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
	"github.com/zeoraid/raidstorage/zeoclient"
)

func newEnv(t *testing.T, db *database) env {
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	t.Cleanup(cancel)
	return env{t, ctx, db}
}

func TestHistoricalViewEndsAFeedAndReportsAPack(t *testing.T) {
	t.Parallel()
	for name, serve := range map[string]func(*site){"server": server, "standby": standby, "proxy": proxy} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newSite(t, serve)
			e := newEnv(t, &database{owner: s.mirror})
			then := e.commit(objects{1: "then"})
			now := e.commit(objects{1: "now"})
			e.user = storage.Forwarder{Inner: connect(t, zeoclient.Options{Addresses: []string{s.path("zeo")}, Storage: "1@" + then.String(), ReadOnly: true})}
			unsupported := func(err error) bool { return errors.Is(err, errors.ErrUnsupported) }
			feed := e.follow(0)
			feed.want(then)
			feed.wantError(unsupported)
			e.follow(now).wantError(unsupported)
			backup := memstorage.New("copy")
			must(e.copyTo(backup))(t)
			e.equal("copy", e.view(backup, 1, 1), objects{1: "then"})
			e.pack(now)
			err := storage.View(e.ctx, e.user, func(tx *storage.Tx) error { _, err := tx.Get(1); return err })
			if !errtype.Is[*storage.ReadConflictError](err) || !errtype.Is[*zeoclient.ServerError](err) {
				t.Errorf("after a pack, View returned %v", err)
			}
		})
	}
}

func TestFeedReceivesARewindAsACommit(t *testing.T) {
	t.Parallel()
	e := newEnv(t, mirrored(server, 0)(t))
	target := e.commit(objects{1: "good"})
	feed := e.follow(e.commit(objects{1: "bad"}))
	must(past.MirrorOf(e.owner).Rewind(e.ctx, past.RewindOptions{To: target}))(t)
	got := objects{}
	testutil.Must(t, got.apply(feed.want(must(e.owner.LastTID(e.ctx))(t))))
	e.equal("feed", got, objects{1: "good"})
}

// polled calls a function whenever a feed has asked for the last tid.
type polled struct {
	storage.Forwarder
	after func()
}

func (p polled) LastTID(ctx context.Context) (storage.TID, error) {
	defer p.after()
	return p.Inner.LastTID(ctx)
}

// gated is a storage whose transactions begin only while it is open.
type gated struct {
	storage.Forwarder
	open *atomic.Bool
}

func (g gated) Begin(ctx context.Context, meta storage.Meta) (storage.Txn, error) {
	testutil.Poll(ctx, time.Millisecond, g.open.Load)
	return g.Inner.Begin(ctx, meta)
}

func backend(name string, role storage.Role, s storage.Storage) storage.Backend {
	return storage.Backend{Name: name, Role: role, Open: func(context.Context) (storage.Storage, error) { return s, nil }}
}

func TestFeedWaitsForAReplicaThatLags(t *testing.T) {
	t.Parallel()
	var open atomic.Bool
	open.Store(true)
	m := must(raidstorage.Open(t.Context(), raidstorage.Config{StateDir: t.TempDir(), Backends: []storage.Backend{
		backend("one", storage.RoleFull, memstorage.New("one")),
		backend("far", storage.RoleAsync, gated{storage.Forwarder{Inner: memstorage.New("far")}, &open}),
	}}))(t)
	defer m.Close()
	stale := must(m.Stale("far"))(t)
	e := newEnv(t, &database{owner: m})
	first := e.commit(objects{1: "a"})
	testutil.Eventually(t, timeout, time.Millisecond, "the replica follows", func() bool {
		last, _ := stale.LastTID(e.ctx)
		return last == first
	})
	open.Store(false)
	position, next := e.commit(objects{1: "b"}), e.commit(objects{1: "c"})
	polls := 0
	e.user = polled{storage.Forwarder{Inner: stale}, func() { polls++; open.Store(polls >= 3) }}
	e.follow(position).want(next)
	e.follow(next + 1).wantError(isRolledBack)
}

func TestFeedRefusesAnotherDatabase(t *testing.T) {
	t.Parallel()
	old := newEnv(t, memory(t))
	position := old.commit(objects{1: "a"})
	e := newEnv(t, memory(t))
	e.follow(position).wantError(isRolledBack)
	storagetest.Transact(t, e.owner, storage.Meta{TID: position + 2}, func(txn storage.Txn) error { return txn.Store(e.ctx, 1, 0, []byte("b")) })
	e.follow(position).wantError(isRolledBack)
}

// A pack can leave the same log, if the lost transaction only deletes objects.
func TestFeedRefusesABackupThatEndsWithItsPackedPart(t *testing.T) {
	t.Parallel()
	e := newEnv(t, readOnlyFile(t))
	e.commit(objects{1: "a"})
	packed := e.commit(objects{1: "b"})
	e.pack(packed)
	running := e.follow(packed)
	lost := e.commit(objects{2: "lost"})
	running.want(lost)
	e.restore(packed)
	e.commit(objects{3: "newer"})
	namesBoth := func(err error) bool { return isOvertaken(err) && strings.Contains(err.Error(), "restored") }
	running.wantError(namesBoth)
	e.follow(lost).wantError(namesBoth)
}

// The consumer has only the objects that survived the pack, which is no state of the restored database.
func TestFirstFeedRefusesABackupFromBeforeThePack(t *testing.T) {
	t.Parallel()
	e, backup := newEnv(t, memory(t)), memstorage.New("backup")
	e.commit(objects{1: "a"})
	position := e.commit(objects{2: "b"})
	must(e.copyTo(backup))(t)
	e.pack(e.commit(objects{1: "c"}))
	var cursor storage.Cursor
	cursor.After = e.pull(cursor.Follow(e.ctx, e.user)).want(position).TID
	e.commitTo(backup, objects{3: "newer"})
	e.pull(cursor.Follow(e.ctx, backup)).wantError(isRolledBack)
}

func TestFeedOfAFileNoticesAPackedDeletion(t *testing.T) {
	t.Parallel()
	for name, create := range map[string]setup{"writable": file, "read-only": readOnlyFile} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			e := newEnv(t, create(t))
			feed := e.follow(0)
			feed.want(e.commit(objects{1: "a", 2: "b"}))
			e.pack(e.commit(objects{2: ""}))
			e.commit(objects{1: "c"})
			feed.wantError(isOvertaken)
		})
	}
}

func TestFeedOfAReadOnlyFileOutlastsAbortsAndRenames(t *testing.T) {
	t.Parallel()
	const commits = 200
	e := newEnv(t, readOnlyFile(t))
	feed := e.follow(0)
	var writers errgroup.Group
	defer func() { testutil.Must(t, writers.Wait()) }()
	for w := range storage.OID(4) {
		writers.Go(func() error {
			for i := range storage.OID(commits / 2) {
				txn, err := e.owner.Begin(e.ctx, storage.Meta{})
				if err != nil {
					return err
				}
				err = txn.Store(e.ctx, 1+w*commits+i, 0, make([]byte, 1+500*i))
				if _, voteErr := txn.Vote(e.ctx); w%2 == 0 {
					_, err = txn.Finish(e.ctx)
				} else {
					err = errors.Join(err, voteErr, txn.Abort(e.ctx))
				}
				if err != nil {
					return err
				}
			}
			return nil
		})
	}
	got := objects{}
	for range commits {
		txn, err, _ := feed.pull()
		testutil.Must(t, err)
		testutil.Must(t, got.apply(txn))
	}
	testutil.Must(t, writers.Wait())
	if len(got) != commits {
		t.Errorf("the feed has delivered %d objects, want %d", len(got), commits)
	}
	path := e.user.Name() // as between the renames of Python's pack
	testutil.Must(t, errors.Join(e.owner.Close(), os.WriteFile(path+".pack", nil, 0o600), os.Rename(path, path+".old")))
	e.view(e.user, 1, 1)
}

// packing runs pack before its second iteration begins.
type packing struct {
	storage.Forwarder
	iterations *atomic.Int64
	pack       func()
}

func (p packing) Iterate(ctx context.Context, from, through storage.TID) iter.Seq2[*storage.Transaction, error] {
	if p.iterations.Add(1) == 2 {
		p.pack()
	}
	return p.Inner.Iterate(ctx, from, through)
}

// A client reads the log with two iterators, which then see different logs.
func TestPackDuringTheCheckOfAViewIsAReadConflict(t *testing.T) {
	t.Parallel()
	e := newEnv(t, memory(t))
	snapshot := e.commit(objects{1: "a"})
	e.commit(objects{1: "b"})
	last := e.commit(objects{1: "c"})
	var iterations atomic.Int64
	iterations.Store(2)
	served := packing{storage.Forwarder{Inner: e.owner}, &iterations, func() { _ = e.tryPack(last) }}
	s := &site{t: t, dir: testutil.ShortDir(t)}
	t.Cleanup(s.stop)
	s.serveAt("zeo", served)
	client := connect(t, zeoclient.Options{Addresses: []string{s.path("zeo")}})
	iterations.Store(0)
	if err := storage.ViewAt(e.ctx, client, snapshot, func(*storage.Tx) error { return nil }); !errtype.Is[*storage.ReadConflictError](err) {
		t.Errorf("ViewAt returned %v", err)
	}
}

// slowSwitch is a backend that switches to its packed data only once it is released.
type slowSwitch struct {
	storage.Forwarder
	released <-chan struct{}
}

type slowStagedPack struct {
	storage.StagedPack
	released <-chan struct{}
}

func (s slowSwitch) StagePack(ctx context.Context, opts storage.PackOptions) (storage.StagedPack, error) {
	staged, err := s.Forwarder.StagePack(ctx, opts)
	return slowStagedPack{staged, s.released}, err
}

func (p slowStagedPack) Switch(ctx context.Context) error {
	<-p.released
	return p.StagedPack.Switch(ctx)
}

// Reads that alternate between the backends would see the pack come and go.
func TestPackThatHasReachedOneBackendIsReportedAsAPack(t *testing.T) {
	t.Parallel()
	released, fast := make(chan struct{}), memstorage.New("fast")
	m := must(raidstorage.Open(t.Context(), raidstorage.Config{StateDir: t.TempDir(), Timeouts: raidstorage.Timeouts{Finish: timeout}, Backends: []storage.Backend{
		backend("fast", storage.RoleFull, fast),
		backend("slow", storage.RoleFull, slowSwitch{storage.Forwarder{Inner: memstorage.New("slow")}, released}),
	}}))(t)
	defer m.Close()
	s := &site{t: t, dir: testutil.ShortDir(t)}
	defer s.stop()
	s.serveAt("zeo", m)
	e := newEnv(t, &database{owner: m, user: connect(t, zeoclient.Options{Addresses: []string{s.path("zeo")}})})
	e.commit(objects{1: "a"})
	position := e.commit(objects{1: "b"})
	e.commit(objects{1: "c"})
	last := e.commit(objects{1: "d"})
	var pack errgroup.Group
	pack.Go(func() error { return e.tryPack(last) })
	defer func() {
		close(released)
		testutil.Must(t, pack.Wait())
	}()
	testutil.Eventually(t, timeout, time.Millisecond, "one backend is packed", func() bool {
		_, err := fast.LoadBefore(e.ctx, 1, last)
		return err != nil
	})
	for range 4 {
		e.follow(position).wantError(isOvertaken)
		if err := storage.ViewAt(e.ctx, e.user, position, func(*storage.Tx) error { return nil }); !errtype.Is[*storage.ReadConflictError](err) {
			t.Errorf("ViewAt returned %v", err)
		}
	}
}

func TestFirstCopyRefusesABackupFromBeforeThePack(t *testing.T) {
	t.Parallel()
	e, backup := newEnv(t, memory(t)), memstorage.New("backup")
	e.commit(objects{1: "a"})
	e.commit(objects{2: "b"})
	must(e.copyTo(backup))(t)
	e.pack(e.commit(objects{1: "c"}))
	dst := storagetest.Faulty(memstorage.New("copy"))
	dst.Inject(storagetest.Fault{Call: storagetest.CallVote, Kind: storagetest.Fail, After: 1, Times: 1})
	if _, err := e.copyTo(dst); !errors.Is(err, storagetest.ErrInjected) {
		t.Fatalf("Copy returned %v", err)
	}
	e.user = backup
	if _, err := e.copyTo(dst); !errtype.Is[*storage.InvalidError](err) || !strings.Contains(err.Error(), "restored") {
		t.Errorf("Copy returned %v", err)
	}
}

func TestCopyExtendsADestinationWithAPackOfItsOwn(t *testing.T) {
	t.Parallel()
	e, dst := newEnv(t, memory(t)), memstorage.New("copy")
	e.commit(objects{1: "a", 2: "a"})
	e.commit(objects{1: "b", 2: ""})
	testutil.Must(t, dst.Pack(e.ctx, storage.PackOptions{Through: must(e.copyTo(dst))(t)}))
	e.commit(objects{3: "c"})
	must(e.copyTo(dst))(t)
	e.equal("copy", e.view(dst, 1, 3), objects{1: "b", 3: "c"})
}

// Each start commits at the same time of the clock, from the same cold copy.
func TestRestoredStateDirectoryDoesNotRepeatTIDs(t *testing.T) {
	t.Parallel()
	now, cold := time.Now(), t.TempDir()
	commit := func(dir string) storage.TID {
		m := must(raidstorage.Open(t.Context(), raidstorage.Config{StateDir: dir + "/state", Clock: func() time.Time { return now },
			Backends: []storage.Backend{filestorage.Backend("one", dir+"/one.fs", filestorage.Options{Durability: filestorage.NoSync})}}))(t)
		defer func() { testutil.Must(t, m.Close()) }()
		return newEnv(t, &database{owner: m}).commit(objects{1: "a"})
	}
	live := t.TempDir()
	commit(live)
	testutil.Must(t, os.CopyFS(cold, os.DirFS(live)))
	tids := map[storage.TID]bool{}
	for range 3 { // two may be equal by chance
		testutil.Must(t, errors.Join(os.RemoveAll(live), os.CopyFS(live, os.DirFS(cold))))
		tids[commit(live)] = true
	}
	if len(tids) == 1 {
		t.Errorf("each start has issued %v", tids)
	}
}

func TestFeedFromATimeReportsALaterRestore(t *testing.T) {
	t.Parallel()
	e := newEnv(t, memory(t))
	kept, lost := e.commit(objects{1: "kept"}), e.commit(objects{1: "lost"})
	feed := e.followSince(time.Now().Add(-time.Hour))
	feed.want(kept)
	feed.want(lost)
	e.restore(kept)
	e.commit(objects{2: "newer"})
	feed.wantError(isRolledBack)
}
