package clustertest

import (
	"context"
	"errors"
	"reflect"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
	"github.com/zeoraid/raidstorage/storage"
)

// Fixture describes how to create the leader locks under test.
type Fixture struct {
	// Open creates a new, free leader lock and returns a handle on it for each
	// of n hosts.
	Open func(t testing.TB, n int) []cluster.Election
	// Around wraps each test. If it is nil, tests run directly and in parallel.
	// For an implementation that depends only on package time, set it to
	// synctest.Test so that the tests need no real waiting.
	Around func(t *testing.T, test func(t *testing.T))
	// Timeout is how long a test waits for an expected event before it fails.
	// The default is one minute.
	Timeout time.Duration
}

// Run tests a leader lock against the contracts of [cluster.Election] and
// [cluster.Term]. The tests wait for leases to expire, so the lease should be
// short. They cover only the term-specific behavior of a term's membership
// store; use storagetest.RunRegister for the rest.
func Run(t *testing.T, f Fixture) {
	if f.Timeout == 0 {
		f.Timeout = time.Minute
	}
	rules := []struct {
		name string
		test func(e *env)
	}{
		{"a new lock is free", (*env).free},
		{"exactly one of several concurrent hosts acquires the lock", (*env).oneWinner},
		{"the lock is released when the lease expires and not before", (*env).leaseExpires},
		{"a renewed lease does not expire", (*env).renewed},
		{"an expired lease is reacquired in the same term", (*env).reacquired},
		{"resigning releases the lock immediately", (*env).resigns},
		{"the lock of a dead host can be released", (*env).crashed},
		{"an ended term is fenced", (*env).fenced},
		{"the last leader is known while there is no leader", (*env).last},
		{"a term's register has what earlier terms stored", (*env).successor},
		{"hosts that send heartbeats are listed for a while", (*env).heartbeats},
		{"calls respect their contexts", (*env).contexts},
	}
	for _, rule := range rules {
		t.Run(rule.name, func(t *testing.T) {
			run := func(t *testing.T) {
				ctx, cancel := context.WithTimeout(t.Context(), f.Timeout)
				defer cancel()
				rule.test(&env{TB: t, ctx: ctx, fixture: f})
			}
			if f.Around != nil {
				f.Around(t, run)
				return
			}
			t.Parallel()
			run(t)
		})
	}
}

// env is the environment of one test.
type env struct {
	testing.TB
	ctx     context.Context
	fixture Fixture
}

func (e *env) open(n int) []cluster.Election { e.Helper(); return e.fixture.Open(e, n) }

func (e *env) take(s cluster.Election, name string) cluster.Term {
	e.Helper()
	term, err := s.Take(e.ctx, cluster.Host{Name: name}, cluster.AnyTerm)
	if err != nil {
		e.Fatalf("%s acquires the lock: %v", name, err)
	}
	return term
}

func (e *env) wait(s cluster.Election) {
	e.Helper()
	for { // Wait may return early
		if err := s.Wait(e.ctx); err != nil {
			e.Fatalf("the lock was not released: %v", err)
		}
		if l := e.leader(s); l.Term == 0 {
			return
		}
	}
}

func (e *env) leader(s cluster.Election) cluster.Leader {
	e.Helper()
	l, err := s.Leader(e.ctx)
	if err != nil {
		e.Fatalf("Leader: %v", err)
	}
	return l
}

func (e *env) wantTaken(s cluster.Election, by string) {
	e.Helper()
	_, err := s.Take(e.ctx, cluster.Host{Name: "late"}, cluster.AnyTerm)
	if taken, ok := errors.AsType[*cluster.TakenError](err); !ok || taken.Leader.Name != by {
		e.Errorf("acquiring a lock that %s holds: got %v, want a *TakenError that names the holder", by, err)
	}
}

func (e *env) free() {
	s := e.open(1)[0]
	if l := e.leader(s); !reflect.DeepEqual(l, cluster.Leader{}) {
		e.Errorf("%+v leads", l)
	}
	e.wait(s)
	if hosts, err := s.Hosts(e.ctx); len(hosts) > 0 || err != nil {
		e.Errorf("registered hosts are %v (%v)", hosts, err)
	}
	host := cluster.Host{Name: "one", ZEO: "one:8100", Admin: "one:8180", Config: "abc", Reaches: []string{"main/a", "main/b"},
		Since: time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)}
	before := time.Now()
	term, err := s.Take(e.ctx, host, cluster.AnyTerm)
	if err != nil {
		e.Fatal(err)
	}
	l := e.leader(s)
	if !reflect.DeepEqual(l.Host, host) || l.Term != term.Number() || l.Term == 0 {
		e.Errorf("the leader is %+v, want %+v with term %d", l, host, term.Number())
	}
	if l.Led.Before(before.Add(-time.Second)) || l.Led.After(time.Now().Add(time.Second)) {
		e.Errorf("leader since %v", l.Led)
	}
}

func (e *env) last() {
	elections := e.open(2)
	if l, err := elections[0].Last(e.ctx); !reflect.DeepEqual(l, cluster.Leader{}) || err != nil {
		e.Errorf("a new lock has the last leader %+v (%v)", l, err)
	}
	term := e.take(elections[0], "one")
	host := cluster.Host{Name: "one", Config: "new", Epochs: map[string]uint64{"main": 7}}
	if err := term.Describe(e.ctx, host, "two"); err != nil {
		e.Fatal(err)
	}
	l := e.leader(elections[1])
	if !reflect.DeepEqual(l.Host, host) || l.Next != "two" || l.Term != term.Number() || l.Led.IsZero() {
		e.Errorf("%+v leads, which was described as %+v", l, host)
	}
	check := func(when string) {
		e.Helper()
		if last, err := elections[1].Last(e.ctx); !reflect.DeepEqual(last, l) || err != nil {
			e.Errorf("%s %+v led last (%v), want %+v", when, last, err, l)
		}
	}
	check("while it leads")
	if err := term.Resign(e.ctx); err != nil {
		e.Fatal(err)
	}
	check("afterwards")
	l.Next = ""
	if err := term.Describe(e.ctx, host, ""); err != nil {
		e.Fatal(err)
	}
	check("described later")
	if now := e.leader(elections[1]); now.Term != 0 {
		e.Errorf("%+v is still the leader after resigning", now)
	}
	_, err := elections[1].Take(e.ctx, cluster.Host{Name: "late"}, term.Number()-1)
	if _, ok := errors.AsType[*cluster.TakenError](err); !ok {
		e.Errorf("Take with an earlier term: got %v, want a *TakenError", err)
	}
	if _, err := elections[1].Take(e.ctx, cluster.Host{Name: "two"}, term.Number()); err != nil {
		e.Errorf("Take with the last term: %v", err)
	}
}

func (e *env) oneWinner() {
	elections := e.open(8)
	last := uint64(0)
	for range 3 {
		terms := make([]cluster.Term, len(elections))
		var wg sync.WaitGroup
		for i, s := range elections {
			wg.Go(func() {
				term, err := s.Take(e.ctx, cluster.Host{Name: string(rune('a' + i))}, cluster.AnyTerm)
				if _, taken := errors.AsType[*cluster.TakenError](err); err != nil && !taken {
					e.Errorf("host %d: got %v, want a *TakenError", i, err)
				}
				if err == nil {
					terms[i] = term
				}
			})
		}
		wg.Wait()
		won := slices.DeleteFunc(terms, func(t cluster.Term) bool { return t == nil })
		if len(won) != 1 {
			e.Fatalf("%d hosts acquired the lock", len(won))
		}
		if n := won[0].Number(); n <= last {
			e.Errorf("term %d comes after term %d", n, last)
		}
		last = won[0].Number()
		if err := won[0].Resign(e.ctx); err != nil {
			e.Fatal(err)
		}
	}
}

func (e *env) leaseExpires() {
	elections := e.open(2)
	term := e.take(elections[0], "one")
	from := time.Now()
	lease, err := term.Renew(e.ctx)
	if err != nil || lease <= 0 {
		e.Fatalf("renewed for %v, %v", lease, err)
	}
	e.wantTaken(elections[1], "one")
	e.wait(elections[1])
	if took := time.Since(from); took < lease {
		e.Errorf("a lease of %v expired after %v", lease, took)
	}
	if next := e.take(elections[1], "two"); next.Number() <= term.Number() {
		e.Errorf("term %d comes after term %d", next.Number(), term.Number())
	}
}

func (e *env) renewed() {
	elections := e.open(2)
	term := e.take(elections[0], "one")
	ended, cancel := context.WithCancel(e.ctx)
	waited := make(chan error, 1)
	var waiting sync.WaitGroup
	defer func() { cancel(); waiting.Wait() }()
	wait := func() { waited <- elections[1].Wait(ended) }
	waiting.Go(wait)
	for from, lease := time.Now(), time.Duration(0); time.Since(from) <= 2*lease; {
		var err error
		if lease, err = term.Renew(e.ctx); err != nil {
			e.Fatal(err)
		}
		select {
		case <-time.After(lease / 3):
		case err := <-waited: // Wait may return early
			if err != nil {
				e.Fatal(err)
			}
			waiting.Go(wait)
		}
		e.wantTaken(elections[1], "one")
	}
}

func (e *env) reacquired() {
	elections := e.open(2)
	term := e.take(elections[0], "one")
	e.wait(elections[1])
	if _, err := term.Renew(e.ctx); err != nil {
		e.Fatal(err)
	}
	e.wantTaken(elections[1], "one")
	if l := e.leader(elections[1]); l.Term != term.Number() {
		e.Errorf("term %d continued as term %d", term.Number(), l.Term)
	}
	if err := term.Confirm(e.ctx); err != nil {
		e.Error(err)
	}
}

func (e *env) resigns() {
	elections := e.open(3)
	term := e.take(elections[0], "one")
	lease, err := term.Renew(e.ctx)
	if err != nil {
		e.Fatal(err)
	}
	from := time.Now()
	waited := make(chan error, 1)
	var waiting sync.WaitGroup
	defer waiting.Wait()
	waiting.Go(func() { waited <- elections[1].Wait(e.ctx) })
	if err := term.Resign(e.ctx); err != nil {
		e.Fatal(err)
	}
	if err := <-waited; err != nil {
		e.Fatal(err)
	}
	next := e.take(elections[1], "two")
	if took := time.Since(from); took >= lease {
		e.Errorf("the lock was released only after %v, a full lease", took)
	}
	// A late or repeated Resign must not release the successor's lock.
	if err := term.Resign(e.ctx); err != nil && !isFenced(err) {
		e.Errorf("resigning a second time: %v", err)
	}
	if _, err := term.Renew(e.ctx); err == nil {
		e.Error("a released lock was renewed")
	}
	if l := e.leader(elections[2]); l.Term != next.Number() {
		e.Errorf("term %d leads, want %d", l.Term, next.Number())
	}
}

func (e *env) crashed() {
	elections := e.open(2)
	began := time.Now()
	// Two runs of a host may start within one tick of a coarse clock.
	host := func(name string, run time.Duration) cluster.Host {
		return cluster.Host{Name: name, Since: began.Add(run)}
	}
	free := func(died cluster.Host) {
		e.Helper()
		if err := elections[1].Free(e.ctx, died); err != nil {
			e.Fatal(err)
		}
	}
	free(host("one", 1)) // there is no leader
	for run := range time.Duration(3) {
		term, err := elections[0].Take(e.ctx, host("one", run), cluster.AnyTerm)
		if err != nil {
			e.Fatalf("run %d: %v", run, err) // the previous run was not freed
		}
		for _, other := range []cluster.Host{host("one", run-1), host("one", run+1), host("two", run)} {
			free(other)
			if e.leader(elections[1]).Term != term.Number() {
				e.Errorf("the exit of %s, run %d, released the lock of host one, run %d", other.Name, other.Since.Sub(began), run)
			}
		}
		free(host("one", run))
	}
}

func isFenced(err error) bool { _, ok := errors.AsType[*storage.DeposedError](err); return ok }

// calls returns a call of every method of a term and its membership store that can be fenced.
func calls(term cluster.Term, r raidstorage.Register, next raidstorage.Membership) map[string]func(context.Context) error {
	all := map[string]func(context.Context) error{
		"Renew":    func(ctx context.Context) error { _, err := term.Renew(ctx); return err },
		"Confirm":  term.Confirm,
		"Describe": func(ctx context.Context) error { return term.Describe(ctx, cluster.Host{Name: "late"}, "") },
		"Load":     func(ctx context.Context) error { _, err := r.Load(ctx); return err },
		"CompareAndSet": func(ctx context.Context) error {
			return r.CompareAndSet(ctx, next)
		},
		"Reserve": func(ctx context.Context) error {
			_, err := r.Reserve(ctx, raidstorage.Marks{}, raidstorage.Marks{OID: 1000, TID: 1000})
			return err
		},
	}
	if noter, ok := r.(raidstorage.Noter); ok {
		all["Note"] = func(ctx context.Context) error { return noter.Note(ctx, raidstorage.Note{Epoch: 77}) }
		all["Noted"] = func(ctx context.Context) error { _, err := noter.Noted(ctx); return err }
	}
	if book, ok := r.(raidstorage.Notebook); ok {
		all["WriteNote"] = func(ctx context.Context) error { return book.WriteNote(ctx, "late", []byte("1")) }
		all["ReadNote"] = func(ctx context.Context) error { _, err := book.ReadNote(ctx, "late"); return err }
	}
	return all
}

func (e *env) fenced() {
	elections := e.open(2)
	old := e.take(elections[0], "one")
	r := old.Register("main")
	if err := r.CompareAndSet(e.ctx, raidstorage.Membership{Epoch: 1, Reason: "first"}); err != nil {
		e.Fatal(err)
	}
	e.wait(elections[1])
	next := e.take(elections[1], "two")
	late := raidstorage.Membership{Epoch: 2, Reason: "late"} // the epoch is the expected one
	for name, call := range calls(old, r, late) {
		err := call(e.ctx)
		if d, ok := errors.AsType[*storage.DeposedError](err); !ok || d.Term != old.Number() || d.Newest != next.Number() {
			e.Errorf("%s in an ended term: got %v, want a *DeposedError with terms %d and %d", name, err, old.Number(), next.Number())
		}
	}
	if got, err := next.Register("main").Load(e.ctx); got.Reason != "first" || err != nil {
		e.Errorf("the record is %+v (%v)", got, err)
	}
	if from, err := next.Register("main").Reserve(e.ctx, raidstorage.Marks{}, raidstorage.Marks{}); from != (raidstorage.Marks{}) || err != nil {
		e.Errorf("%+v was reserved (%v)", from, err)
	}
	if noter, ok := next.Register("main").(raidstorage.Noter); ok {
		if n, err := noter.Noted(e.ctx); n.Epoch != 0 || err != nil {
			e.Errorf("%+v was noted (%v)", n, err)
		}
	}
	if err := next.Confirm(e.ctx); err != nil {
		e.Error(err)
	}
}

func (e *env) successor() {
	elections := e.open(2)
	first := e.take(elections[0], "one")
	want := map[string]raidstorage.Membership{
		"main":  {Epoch: 1, Members: []string{"a", "b"}, InSync: []string{"a"}, Reason: "main's"},
		"other": {Epoch: 1, Members: []string{"c"}, InSync: []string{"c"}, Reason: "other's"},
	}
	for mirror, m := range want {
		if err := first.Register(mirror).CompareAndSet(e.ctx, m); err != nil {
			e.Fatal(err)
		}
	}
	marks := raidstorage.Marks{OID: 7, TID: 9}
	if _, err := first.Register("main").Reserve(e.ctx, raidstorage.Marks{}, marks); err != nil {
		e.Fatal(err)
	}
	if err := first.Resign(e.ctx); err != nil {
		e.Fatal(err)
	}
	second := e.take(elections[1], "two")
	for mirror, m := range want {
		if got, err := second.Register(mirror).Load(e.ctx); !reflect.DeepEqual(got, m) || err != nil {
			e.Errorf("the next term finds %+v (%v), want %+v", got, err, m)
		}
	}
	if from, err := second.Register("main").Reserve(e.ctx, raidstorage.Marks{}, marks); from != marks || err != nil {
		e.Errorf("the next term reserves above %+v (%v), want %+v", from, err, marks)
	}
	if err := second.Register("main").CompareAndSet(e.ctx, raidstorage.Membership{Epoch: 2}); err != nil {
		e.Error(err)
	}
}

func (e *env) heartbeats() {
	elections := e.open(2)
	hosts := []cluster.Host{{Name: "one", Config: "abc", Reaches: []string{"main/a"}}, {Name: "two", ZEO: "two:8100"}}
	for i := range hosts {
		if err := elections[i].Attend(e.ctx, hosts[len(hosts)-1-i]); err != nil {
			e.Fatal(err)
		}
	}
	got, err := elections[0].Hosts(e.ctx)
	if !reflect.DeepEqual(got, hosts) || err != nil {
		e.Fatalf("hosts are %+v (%v), want %+v", got, err, hosts)
	}
	hosts[0].Reaches = nil
	for from := time.Now(); len(got) != 1; { // only the first host keeps sending heartbeats
		if err := elections[1].Attend(e.ctx, hosts[0]); err != nil {
			e.Fatal(err)
		}
		if got, err = elections[0].Hosts(e.ctx); err != nil {
			e.Fatalf("after %v: %v", time.Since(from), err)
		}
		if i := slices.IndexFunc(got, func(h cluster.Host) bool { return reflect.DeepEqual(h, hosts[0]) }); i != 0 {
			e.Fatalf("hosts are %+v, want %+v among them", got, hosts[0])
		}
		select {
		case <-time.After(500 * time.Millisecond):
		case <-e.ctx.Done():
		}
	}
}

func (e *env) contexts() {
	elections := e.open(2)
	term := e.take(elections[0], "one")
	ended, cancel := context.WithCancel(e.ctx)
	cancel()
	all := calls(term, term.Register("main"), raidstorage.Membership{Epoch: 1})
	all["Last"] = func(ctx context.Context) error { _, err := elections[1].Last(ctx); return err }
	all["Leader"] = func(ctx context.Context) error { _, err := elections[1].Leader(ctx); return err }
	all["Hosts"] = func(ctx context.Context) error { _, err := elections[1].Hosts(ctx); return err }
	all["Wait"] = elections[1].Wait
	all["Attend"] = func(ctx context.Context) error { return elections[1].Attend(ctx, cluster.Host{Name: "two"}) }
	all["Take"] = func(ctx context.Context) error {
		_, err := elections[1].Take(ctx, cluster.Host{Name: "two"}, cluster.AnyTerm)
		return err
	}
	for name, call := range all {
		if err := call(ended); !errors.Is(err, context.Canceled) {
			e.Errorf("%s with a canceled context: %v", name, err)
		}
	}
	if m, err := term.Register("main").Load(e.ctx); m.Epoch != 0 || err != nil {
		e.Errorf("%+v was stored (%v)", m, err)
	}
}
