package autopack_test

import (
	"context"
	"encoding/json"
	"errors"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/server/process/autopack"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

const retention = 2 * time.Hour

// site is a server with a daily pack at 03:00. Simulated time starts at midnight.
type site struct {
	raidstorage.MemoryRegister
	t         *testing.T
	disks     []*memstorage.Storage
	backend   *storagetest.FaultyStorage // b
	mirror    *raidstorage.Mirror
	scheduler *autopack.Scheduler
	commits   []commit

	skew, free, packs atomic.Int64
	packSpace         atomic.Int64
	diskHangs         atomic.Bool // when its usage is measured
	archived          atomic.Uint64
	notesLeft         atomic.Int64 // writes until the store rejects notes
}

type commit struct {
	tid storage.TID
	at  time.Time // true time
}

func simulate(t *testing.T, name string, test func(*site)) {
	t.Run(name, func(t *testing.T) {
		t.Parallel()
		synctest.Test(t, func(t *testing.T) {
			s := &site{t: t, disks: []*memstorage.Storage{memstorage.New("a"), memstorage.New("b")}}
			s.free.Store(1 << 40)
			s.notesLeft.Store(1 << 40)
			s.archived.Store(uint64(storage.MaxTID))
			s.start()
			defer s.stop()
			s.work(3*time.Hour - 10*time.Minute)
			test(s)
		})
	})
}

func (s *site) WriteNote(ctx context.Context, name string, note json.RawMessage) error {
	if s.notesLeft.Add(-1) < 0 {
		return errors.New("store is down")
	}
	return s.MemoryRegister.WriteNote(ctx, name, note)
}

func (s *site) CompareAndSet(ctx context.Context, next raidstorage.Membership) error {
	if strings.HasPrefix(next.Reason, "pack") && next.Unfinished != nil {
		s.packs.Add(1)
	}
	return s.MemoryRegister.CompareAndSet(ctx, next)
}

func (s *site) must(err error) {
	s.t.Helper()
	testutil.Must(s.t, err)
}

func (s *site) schedule(calendar string) autopack.Schedule {
	c, err := autopack.ParseCalendar(calendar)
	s.must(err)
	return autopack.Schedule{Calendar: c, Retention: retention}
}

func (s *site) start() {
	clock := func() time.Time { return time.Now().Round(0).Add(time.Duration(s.skew.Load())) }
	limit := func() (storage.TID, error) { return storage.TID(s.archived.Load()), nil }
	var err error
	s.mirror, err = raidstorage.Open(s.t.Context(), raidstorage.Config{Membership: s, Clock: clock, PackLimit: limit, Backends: []storage.Backend{
		{Name: "a", Open: func(context.Context) (storage.Storage, error) { return s.disks[0].Another("a"), nil }},
		{Name: "b", Open: func(context.Context) (storage.Storage, error) {
			s.backend = storagetest.Faulty(s.disks[1].Another("b"))
			return s.backend, nil
		}},
	}})
	s.must(err)
	s.scheduler, err = autopack.New(autopack.Config{Mirror: s.mirror, Schedule: s.schedule("daily 03:00 UTC"), Clock: clock, PackLimit: limit,
		DiskUsage: func(ctx context.Context, _ string) storage.Room {
			if s.diskHangs.Load() {
				<-ctx.Done()
				return storage.Room{Data: -1, Free: -1}
			}
			return storage.Room{Data: 1 << 30, Free: s.free.Load(), PackSpace: s.packSpace.Load()}
		}})
	s.must(err)
	synctest.Wait()
}

func (s *site) stop() { s.must(errors.Join(s.scheduler.Close(), s.mirror.Close())) }

func (s *site) restart(down time.Duration) {
	s.stop()
	time.Sleep(down)
	s.start()
}

// work lets d pass, with a commit every half hour.
func (s *site) work(d time.Duration) {
	s.t.Helper()
	for ; d > 0; d -= 30 * time.Minute {
		var serial storage.TID
		if n := len(s.commits); n > 0 {
			serial = s.commits[n-1].tid
		}
		ctx := s.t.Context()
		txn, err := s.mirror.Begin(ctx, storage.Meta{})
		s.must(err)
		s.must(txn.Store(ctx, 0, serial, []byte(storagetest.Pickled(time.Now().String()))))
		_, err = txn.Vote(ctx)
		s.must(err)
		tid, err := txn.Finish(ctx)
		s.must(err)
		s.commits = append(s.commits, commit{tid, time.Now()})
		time.Sleep(min(d, 30*time.Minute))
		synctest.Wait()
		for _, c := range s.commits {
			if time.Since(c.at) < retention && !s.has(c) {
				s.t.Fatalf("at %v, the revision of %v is gone", time.Now(), c.at)
			}
		}
	}
}

func (s *site) has(c commit) bool {
	rev, err := s.mirror.LoadBefore(s.t.Context(), 0, c.tid+1)
	return err == nil && rev.Serial == c.tid
}

// want checks the number of packs so far, and that the status contains text.
func (s *site) want(packs int64, text string, warning bool) {
	s.t.Helper()
	st := s.scheduler.Status()
	got := st.State + ": " + st.Reason
	if st.Last != nil {
		got += "; last " + st.Last.Result + ": " + st.Last.Reason
	}
	warned := slices.ContainsFunc(s.mirror.Status().Warnings, func(w raidstorage.Warning) bool { return w.Kind == autopack.Warning })
	if s.packs.Load() != packs || !strings.Contains(got, text) || warned != warning || st.Failing != warning {
		s.t.Fatalf("at %v: %d packs, %q, warning %t; want %d, %q, %t", time.Now().UTC(), s.packs.Load(), got, warned, packs, text, warning)
	}
}

func TestRunsOnce(t *testing.T) {
	t.Parallel()
	simulate(t, "each day, across restarts", func(s *site) {
		s.want(0, "idle", false)
		s.work(20 * time.Minute)
		s.want(1, "last ok", false)
		if st := s.scheduler.Status(); s.has(s.commits[0]) || st.Last.Freed == 0 || st.Next.Format(time.DateTime) != "2000-01-02 03:00:00" {
			s.t.Errorf("old history is kept, or the status is wrong: %+v %+v", st, st.Last)
		}
		s.restart(time.Minute)
		s.work(time.Hour)
		s.want(1, "last ok", false)
		s.backend.Inject(storagetest.Fault{Call: storagetest.CallStagePack, Kind: storagetest.Observe, Delay: 10 * time.Minute})
		s.skew.Store(int64(22 * time.Hour))
		s.work(70 * time.Minute)
		s.want(2, "last ok", false)
		s.must(s.scheduler.Set(s.schedule("daily 04:00 UTC")))
		s.work(41 * time.Minute)
		if st := s.scheduler.Status(); st.State != autopack.StateRunning || st.Expected <= 0 || st.Expected >= 10*time.Minute {
			s.t.Errorf("a pack of a smaller database is not expected to be quicker: %+v", st)
		}
	})
	simulate(t, "if its result was not saved", func(s *site) {
		s.work(10*time.Minute - time.Second)
		s.notesLeft.Store(1)
		s.work(time.Minute)
		s.stop()
		s.notesLeft.Store(1 << 40)
		time.Sleep(9 * time.Hour)
		s.start()
		s.want(1, "last ok", false)
	})
	simulate(t, "after a restart within the window", func(s *site) {
		s.restart(20 * time.Minute)
		s.want(1, "last ok", false)
	})
	simulate(t, "at once after a shutdown during the check of the free space", func(s *site) {
		s.diskHangs.Store(true)
		s.work(11 * time.Minute)
		s.want(0, "running", false)
		s.diskHangs.Store(false)
		s.restart(0)
		s.want(1, "last ok", false)
	})
	simulate(t, "after a shutdown during the pack", func(s *site) {
		s.backend.Inject(storagetest.Fault{Call: storagetest.CallStagePack, Kind: storagetest.Hang})
		s.work(11 * time.Minute)
		s.want(0, "running", false)
		s.restart(time.Minute)
		s.want(0, "waiting: the last attempt was interrupted", false)
		s.work(6 * time.Minute)
		s.want(1, "last ok", false)
	})
	simulate(t, "if the clock is set back", func(s *site) {
		s.work(20 * time.Minute)
		s.skew.Store(int64(-time.Hour))
		s.work(2 * time.Hour)
		s.want(1, "last ok", false)
	})
}
