package storagetest

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/storage"
)

// RunRegister tests a membership store against the contract of
// [raidstorage.Register], and of [raidstorage.Noter] and [raidstorage.Notebook]
// if it implements them. open must return a new, empty store and release its
// resources in a test cleanup. It is called concurrently from many tests.
func RunRegister(t *testing.T, open func(t testing.TB) raidstorage.Register) {
	t.Helper()
	for _, c := range RegisterCases(open) {
		t.Run(c.Name, func(t *testing.T) {
			t.Parallel()
			c.Run(t)
		})
	}
}

// RegisterCases returns the cases of [RunRegister], for callers that run them
// differently.
func RegisterCases(open func(t testing.TB) raidstorage.Register) []Case {
	var cases []Case
	for _, rule := range []struct {
		name string
		run  func(r *registerEnv)
	}{
		{"only the next epoch is stored", nextEpochIsStored},
		{"a record is preserved", recordRoundTrip},
		{"exactly one concurrent change wins", oneChangeWins},
		{"reserved ranges never overlap", rangesNeverOverlap},
		{"a reservation counts from the greater of mark and floor", reservationCounts},
		{"a checkpoint is preserved, and an abandoned one never replaces a later one", checkpointRoundTrip},
		{"a notebook keeps notes by name", metadataRoundTrip},
		{"nothing is stored once the context has ended", registerObeysContext},
	} {
		cases = append(cases, Case{Subject: "register", Name: rule.name, Run: func(t testing.TB) {
			t.Helper()
			ctx, cancel := context.WithTimeout(t.Context(), defaultTimeout)
			t.Cleanup(cancel)
			rule.run(&registerEnv{TB: t, ctx: ctx, Register: open(t)})
		}})
	}
	return cases
}

type registerEnv struct {
	testing.TB
	raidstorage.Register
	ctx context.Context
}

// want loads the record and compares it.
func (r *registerEnv) want(want raidstorage.Membership) {
	r.Helper()
	got, err := r.Load(r.ctx)
	if diff := cmp.Diff(want, got); diff != "" || err != nil {
		r.Errorf("the stored record is not what was expected (%v):\n%s", err, diff)
	}
}

func nextEpochIsStored(r *registerEnv) {
	r.want(raidstorage.Membership{})
	have := uint64(0)
	for _, epoch := range []uint64{0, 2, 1, 0, 1, 3, 2, 2, 4, 3} {
		next := raidstorage.Membership{Epoch: epoch, Reason: fmt.Sprint(epoch, " after ", have)}
		err := r.CompareAndSet(r.ctx, next)
		if epoch == have+1 {
			if err != nil {
				r.Fatalf("epoch %d after %d: %v", epoch, have, err)
			}
			have = epoch
			r.want(next)
			continue
		}
		if e, ok := errors.AsType[*raidstorage.EpochError](err); !ok || e.Have != have || e.Want != epoch-1 {
			r.Errorf("epoch %d after %d: got %v, want a matching *EpochError", epoch, have, err)
		}
	}
}

func recordRoundTrip(r *registerEnv) {
	at := time.Date(2026, 1, 2, 3, 4, 5, 678, time.UTC)
	mark := &raidstorage.Landmark{TID: storage.MaxTID - 1, Digest: "00ff", OIDs: []storage.OID{0, storage.MaxGivenOID}, Before: 7}
	m := raidstorage.Membership{
		Epoch:       1,
		Mirror:      "m",
		Members:     []string{"a", "ä <&> \"\u2028", "c"},
		InSync:      []string{"a"},
		Disabled:    []string{"c"},
		PackHorizon: 1 << 60,
		Roles:       map[string]raidstorage.MemberRole{"c": {Configured: storage.RoleAsync}},
		Identities:  map[string]string{"a": "/srv/a"},
		First:       mark,
		Last:        mark,
		Left:        map[string]storage.TID{"c": 1 << 61},
		Held:        map[string]*raidstorage.Landmark{"c": mark},
		Told:        map[string]storage.TID{"c": 3},
		Overruled:   map[string]storage.TID{"c": 4},
		Tails:       map[string]raidstorage.Tail{"c": {After: 5, Through: 6}},
		Forced:      []string{"a"},
		Obeyed:      [][]string{{"a", "c"}, {"c"}},
		Lock:        &raidstorage.RecordLock{Holder: "h", Reason: "pack", Since: at},
		Unfinished:  &raidstorage.UnfinishedPack{Through: 5, GC: true},
		GivenUp:     &raidstorage.Tail{After: 7, Through: 8},
		Reason:      "a reason of\nsome lines \x1b[0m",
		Time:        at,
	}
	if err := r.CompareAndSet(r.ctx, m); err != nil {
		r.Fatal(err)
	}
	r.want(m)
}

func oneChangeWins(r *registerEnv) {
	for epoch := uint64(1); epoch <= 5; epoch++ {
		var wins atomic.Int32
		err := inParallel(8, func(i int) error {
			err := r.CompareAndSet(r.ctx, raidstorage.Membership{Epoch: epoch, Reason: fmt.Sprint(i)})
			if err == nil {
				wins.Add(1)
			}
			if _, lost := errors.AsType[*raidstorage.EpochError](err); lost {
				return nil
			}
			return err
		})
		if wins.Load() != 1 || err != nil {
			r.Errorf("epoch %d: %d changes won (%v)", epoch, wins.Load(), err)
		}
	}
}

func rangesNeverOverlap(r *registerEnv) {
	var mu sync.Mutex
	oids, tids := map[storage.OID]bool{}, map[storage.TID]bool{}
	err := inParallel(8, func(int) error {
		from, err := r.Reserve(r.ctx, raidstorage.Marks{OID: 100, TID: 200}, raidstorage.Marks{OID: 3, TID: 2})
		mu.Lock()
		defer mu.Unlock()
		for oid := from.OID + 1; oid <= from.OID+3; oid++ {
			if oids[oid] || oid <= 100 {
				r.Errorf("oid %v was reserved twice, or below the floor", oid)
			}
			oids[oid] = true
		}
		for tid := from.TID + 1; tid <= from.TID+2; tid++ {
			if tids[tid] || tid <= 200 {
				r.Errorf("tid %v was reserved twice, or below the floor", tid)
			}
			tids[tid] = true
		}
		return err
	})
	if err != nil {
		r.Error(err)
	}
}

func reservationCounts(r *registerEnv) {
	type marks = raidstorage.Marks
	for _, step := range []struct{ floor, step, from marks }{
		{marks{}, marks{OID: 10}, marks{}},
		{marks{TID: 5}, marks{TID: 5}, marks{OID: 10, TID: 5}},
		{marks{OID: 9, TID: 11}, marks{OID: 1, TID: 1}, marks{OID: 10, TID: 11}},
		{marks{}, marks{}, marks{OID: 11, TID: 12}},
		{marks{OID: storage.MaxGivenOID}, marks{}, marks{OID: storage.MaxGivenOID, TID: 12}},
	} {
		from, err := r.Reserve(r.ctx, step.floor, step.step)
		if from != step.from || err != nil {
			r.Errorf("%+v above %+v: counted from %+v (%v), want %+v", step.step, step.floor, from, err, step.from)
		}
	}
}

func checkpointRoundTrip(r *registerEnv) {
	noter, ok := r.Register.(raidstorage.Noter)
	if !ok {
		return
	}
	if n, err := noter.Noted(r.ctx); !cmp.Equal(n, raidstorage.Note{}) || err != nil {
		r.Errorf("a new register has the note %+v (%v)", n, err)
	}
	last := raidstorage.Note{Epoch: 1, Last: raidstorage.Landmark{TID: 2, Digest: "ff", OIDs: []storage.OID{1}}, End: 3}
	if err := noter.Note(r.ctx, last); err != nil {
		r.Fatal(err)
	}
	ended, cancel := context.WithCancel(r.ctx)
	cancel()
	for range 50 { // a select between two ready cases chooses at random
		if err := noter.Note(ended, raidstorage.Note{Epoch: 1, Last: raidstorage.Landmark{TID: 1}}); err == nil {
			r.Fatal("a note was stored although its context had ended")
		}
	}
	got, err := noter.Noted(r.ctx)
	if diff := cmp.Diff(last, got); diff != "" || err != nil {
		r.Errorf("the last note differs (%v):\n%s", err, diff)
	}
}

func metadataRoundTrip(r *registerEnv) {
	book, ok := r.Register.(raidstorage.Notebook)
	if !ok {
		return
	}
	want := func(name, want string) {
		r.Helper()
		if got, err := book.ReadNote(r.ctx, name); string(got) != want || err != nil {
			r.Errorf("the note %s is %q (%v), want %q", name, got, err, want)
		}
	}
	want("one", "")
	for _, note := range []struct{ name, text string }{{"one", `{"a":1}`}, {"two", `"2"`}, {"one", `{"a":[3,"\u003c"]}`}} {
		if err := book.WriteNote(r.ctx, note.name, json.RawMessage(note.text)); err != nil {
			r.Fatalf("note %s: %v", note.name, err)
		}
		want(note.name, note.text)
	}
	want("two", `"2"`)
	for _, name := range []string{"", "../one", "One", "a/b"} {
		if _, ok := errors.AsType[*storage.InvalidError](book.WriteNote(r.ctx, name, json.RawMessage("1"))); !ok {
			r.Errorf("note name %q was accepted", name)
		}
	}
}

func registerObeysContext(r *registerEnv) {
	ended, cancel := context.WithCancel(r.ctx)
	cancel()
	if err := r.CompareAndSet(ended, raidstorage.Membership{Epoch: 1}); !errors.Is(err, context.Canceled) {
		r.Errorf("CompareAndSet: %v", err)
	}
	if _, err := r.Load(ended); !errors.Is(err, context.Canceled) {
		r.Errorf("Load: %v", err)
	}
	if _, err := r.Reserve(ended, raidstorage.Marks{}, raidstorage.Marks{OID: 5}); !errors.Is(err, context.Canceled) {
		r.Errorf("Reserve: %v", err)
	}
	r.want(raidstorage.Membership{})
	if from, err := r.Reserve(r.ctx, raidstorage.Marks{}, raidstorage.Marks{}); from != (raidstorage.Marks{}) || err != nil {
		r.Errorf("%+v was reserved (%v)", from, err)
	}
}
