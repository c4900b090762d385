package clustertest

import (
	"context"
	"errors"
	"reflect"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/cluster"
)

// calls are all that a term and a register of it can do.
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

func (e *env) deposed() {
	seats := e.open(2)
	old := e.take(seats[0], "one")
	r := old.Register("main")
	if err := r.CompareAndSet(e.ctx, raidstorage.Membership{Epoch: 1, Reason: "first"}); err != nil {
		e.Fatal(err)
	}
	e.wait(seats[1])
	next := e.take(seats[1], "two")
	late := raidstorage.Membership{Epoch: 2, Reason: "late"} // whose epoch would be the right one
	for name, call := range calls(old, r, late) {
		err := call(e.ctx)
		if d, ok := errors.AsType[*raidstorage.DeposedError](err); !ok || d.Term != old.Number() || d.Newest != next.Number() {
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
	seats := e.open(2)
	first := e.take(seats[0], "one")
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
	second := e.take(seats[1], "two")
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

func (e *env) attend() {
	seats := e.open(2)
	hosts := []cluster.Host{{Name: "one", Config: "abc", Reaches: []string{"main/a"}}, {Name: "two", ZEO: "two:8100"}}
	for i := range hosts {
		if err := seats[i].Attend(e.ctx, hosts[len(hosts)-1-i]); err != nil {
			e.Fatal(err)
		}
	}
	got, err := seats[0].Hosts(e.ctx)
	if !reflect.DeepEqual(got, hosts) || err != nil {
		e.Fatalf("hosts are %+v (%v), want %+v", got, err, hosts)
	}
	hosts[0].Reaches = nil
	for from := time.Now(); len(got) != 1; { // the first goes on, and tells something new
		if err := seats[1].Attend(e.ctx, hosts[0]); err != nil {
			e.Fatal(err)
		}
		if got, err = seats[0].Hosts(e.ctx); err != nil {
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
	seats := e.open(2)
	term := e.take(seats[0], "one")
	ended, cancel := context.WithCancel(e.ctx)
	cancel()
	all := calls(term, term.Register("main"), raidstorage.Membership{Epoch: 1})
	all["Last"] = func(ctx context.Context) error { _, err := seats[1].Last(ctx); return err }
	all["Leader"] = func(ctx context.Context) error { _, err := seats[1].Leader(ctx); return err }
	all["Hosts"] = func(ctx context.Context) error { _, err := seats[1].Hosts(ctx); return err }
	all["Wait"] = seats[1].Wait
	all["Attend"] = func(ctx context.Context) error { return seats[1].Attend(ctx, cluster.Host{Name: "two"}) }
	all["Take"] = func(ctx context.Context) error {
		_, err := seats[1].Take(ctx, cluster.Host{Name: "two"}, cluster.AnyTerm)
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
