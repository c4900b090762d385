package remote_test

import (
	"context"
	"errors"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/server/hosts/remote"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/internal/testkit/seeded"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zeoclient"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// TestPropertySessions has local and remote leaders of increasing terms write concurrently to one
// exported disk. A leader learns that it is fenced only from an error, and pauses at random. The
// host occasionally loses power, and with it the terms and all data that is not durable. In the
// end, the log must hold every acknowledged transaction and start with what each leader found. Its
// terms must never decrease, and each transaction must follow its expected predecessor.
func TestPropertySessions(t *testing.T) {
	t.Parallel()
	count, first := seeded.Histories(t, "RAIDSTORAGE_SESSIONS", 30)
	acknowledged, deposed := 0, 0
	for seed := first; seed < first+count && !t.Failed(); seed++ {
		synctest.Test(t, func(t *testing.T) {
			s := &schedule{T: t, random: rand.New(rand.NewPCG(seed, 0)), disk: mirrorfixture.NewDisk("disk", seed), after: make(map[written]raidstorage.TID)}
			s.exporter = remote.NewExporter(s.disk.Open)
			s.calls = make(pipeListener)
			s.play()
			acknowledged += len(s.acknowledged)
			deposed += s.fenced
			if t.Failed() {
				t.Logf("RAIDSTORAGE_FIRST=%d RAIDSTORAGE_SESSIONS=1", seed)
			}
		})
	}
	if n := int(count); acknowledged < 25*n || deposed < 5*n {
		t.Errorf("%d histories have only %d acknowledged transactions and %d fenced leaders", count, acknowledged, deposed)
	}
}

// schedule is one random history.
type schedule struct {
	*testing.T
	disk    *mirrorfixture.Disk
	calls   pipeListener // connections from remote leaders
	leaders sync.WaitGroup

	mu           sync.Mutex // guards the fields below
	random       *rand.Rand
	exporter     *remote.Exporter
	term         uint64      // the latest term
	found        [][]written // the log that each confirmed leader found
	acknowledged []written
	after        map[written]raidstorage.TID // the expected predecessor of each transaction
	fenced       int
	last         raidstorage.OID
}

// written is a transaction in the log.
type written struct {
	tid  raidstorage.TID
	term uint64
}

func (s *schedule) play() {
	ctx, end := context.WithCancel(s.Context())
	port := remote.NewServer(remote.ServerConfig{
		Exporter: func(string) *remote.Exporter { return s.currentExporter() },
		ZEO:      zeoserver.Config{TempDir: os.TempDir()},
	})
	served := make(chan error, 1)
	go func() { served <- port.Serve(s.calls) }()
	for range 20 {
		switch s.intN(5) {
		case 0: // the host restarts after a power failure
			s.disk.Fail(false)
			s.mu.Lock()
			old := s.exporter
			s.exporter = remote.NewExporter(s.disk.Open)
			s.mu.Unlock()
			if err := old.Close(); err != nil {
				s.Error(err)
			}
		case 1:
			slow, fails := time.Duration(s.intN(50))*time.Millisecond, s.intN(4)
			s.disk.Inject(func(t *mirrorfixture.DiskFaults) {
				t.SlowSync, t.FailStart, t.FailSync = slow, fails == 0, fails == 1
			})
		default:
			s.mu.Lock()
			s.term++
			term := s.term
			s.mu.Unlock()
			s.leaders.Go(func() { s.lead(ctx, term) })
		}
		s.pause(40)
	}
	end()
	s.leaders.Wait()
	if err := port.Close(); err != nil {
		s.Error(err)
	}
	close(s.calls)
	if err := <-served; err != nil {
		s.Error(err)
	}
	if err := s.exporter.Close(); err != nil {
		s.Error(err)
	}
	s.check()
}

// intN returns a random number below n.
func (s *schedule) intN(n int) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.random.IntN(n)
}

func (s *schedule) pause(most int) { time.Sleep(time.Duration(s.intN(most*1000)) * time.Microsecond) }

// confirm simulates the leader lock's confirmation of a term.
func (s *schedule) confirm(term uint64) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if term != s.term {
		return &raidstorage.DeposedError{Term: term, Newest: s.term}
	}
	return nil
}

func (s *schedule) currentExporter() *remote.Exporter {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.exporter
}

// connect opens a session for a leader, which is on another host if elsewhere is set.
func (s *schedule) connect(ctx context.Context, term uint64, elsewhere bool) (raidstorage.Storage, error) {
	if elsewhere {
		return remote.Dial(ctx, remote.DialOptions{
			Address: "disk:1", Member: "main/a", Host: "other", Term: term,
			Confirm: func(context.Context) error { return s.confirm(term) },
			Client:  zeoclient.Options{Dial: s.calls.dial, TempDir: os.TempDir()},
		})
	}
	member, err := s.currentExporter().Export(ctx, term)
	s.pause(5)
	if err == nil {
		if err = s.confirm(term); err != nil {
			err = errors.Join(err, member.Close())
		}
	}
	return member, err
}

// lead runs one leader. After a fault it reconnects, because the network may have been the cause.
func (s *schedule) lead(ctx context.Context, term uint64) {
	elsewhere := s.intN(2) == 0
	for ctx.Err() == nil {
		member, err := s.connect(ctx, term, elsewhere)
		if err == nil {
			_ = s.write(ctx, member, term)
			if s.intN(2) == 0 || elsewhere { // otherwise the session is never closed
				if err := member.Close(); err != nil {
					s.Error(err)
				}
			}
		}
		if _, over := errors.AsType[*raidstorage.DeposedError](err); over {
			s.mu.Lock()
			s.fenced++
			s.mu.Unlock()
			return
		}
		s.pause(5)
	}
}

// write reads the log, and then commits until a call fails.
func (s *schedule) write(ctx context.Context, member raidstorage.Storage, term uint64) error {
	found, err := logOf(ctx, member)
	if err != nil {
		return err
	}
	s.mu.Lock()
	s.found = append(s.found, found)
	s.mu.Unlock()
	var last raidstorage.TID
	if len(found) > 0 {
		last = found[len(found)-1].tid
	}
	for ctx.Err() == nil {
		tid := raidstorage.NextTID(time.Now(), last)
		if err := s.commit(ctx, member, written{tid, term}, last); err != nil {
			return err
		}
		last = tid
	}
	return nil
}

func (s *schedule) commit(ctx context.Context, member raidstorage.Storage, w written, last raidstorage.TID) error {
	txn, err := member.Begin(ctx, raidstorage.Meta{TID: w.tid, User: strconv.AppendUint(nil, w.term, 10)})
	if err != nil {
		return err
	}
	s.mu.Lock()
	s.last++
	oid := s.last
	s.mu.Unlock()
	if err := txn.Store(ctx, oid, 0, []byte("x")); err != nil {
		return err
	}
	vote, err := txn.Vote(ctx)
	if err != nil {
		return err
	}
	if vote.Last != last {
		s.Errorf("term %d votes on %v after %v, and commits to a log that ends with %v", w.term, w.tid, last, vote.Last)
	}
	s.mu.Lock()
	s.after[w] = last
	s.mu.Unlock()
	s.pause(5)
	if s.intN(20) == 0 { // the leader pauses for a long time
		s.pause(200)
	}
	wait, err := txn.(storage.FinishStarter).StartFinish(ctx)
	if err != nil {
		return err
	}
	timeout := time.Duration(1+s.intN(20)) * time.Millisecond
	acknowledge := func() error {
		ctx, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		err := wait(ctx)
		if err == nil {
			s.mu.Lock()
			s.acknowledged = append(s.acknowledged, w)
			s.mu.Unlock()
		}
		return err
	}
	switch s.intN(4) {
	case 0: // the finish is never awaited
		return nil
	case 1: // the finish is awaited later
		s.leaders.Go(func() {
			s.pause(10)
			_ = acknowledge()
		})
		return nil
	}
	return acknowledge()
}

// logOf returns the tid and term of each transaction in s.
func logOf(ctx context.Context, s raidstorage.Storage) (all []written, err error) {
	for txn, err := range s.Iterate(ctx, 0, raidstorage.MaxTID) {
		if err != nil {
			return nil, err
		}
		term, err := strconv.ParseUint(string(txn.User), 10, 64)
		if err != nil {
			return nil, err
		}
		all = append(all, written{txn.TID, term})
	}
	return all, nil
}

func (s *schedule) check() {
	disk, err := s.disk.Open(s.Context()) // only durable data
	if err != nil {
		s.Fatal(err)
	}
	defer disk.Close()
	all, err := logOf(s.Context(), disk)
	if err != nil {
		s.Fatal(err)
	}
	if !slices.IsSortedFunc(all, func(a, b written) int { return int(a.term) - int(b.term) }) {
		s.Errorf("an earlier term wrote after a later one: %v", all)
	}
	last := raidstorage.TID(0)
	for _, w := range all {
		if after := s.after[w]; after != last {
			s.Errorf("%v was to follow %v, and follows %v", w, after, last)
		}
		last = w.tid
	}
	for _, found := range s.found {
		if len(found) > len(all) || !slices.Equal(found, all[:len(found)]) {
			s.Errorf("a leader began with %v, and the log is %v", found, all)
		}
	}
	for _, w := range s.acknowledged {
		if !slices.Contains(all, w) {
			s.Errorf("%v was acknowledged, and the log is %v", w, all)
		}
	}
}
