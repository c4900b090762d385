package raidstorage

import (
	"context"
	"testing"
	"testing/synctest"

	"github.com/zeoraid/raidstorage/memstorage"
)

func TestEachReasonDecidesWhetherForceApplies(t *testing.T) {
	t.Parallel()
	a, b := []string{"a"}, []string{"b"}
	current := Membership{InSync: b, Last: &Landmark{TID: 1}}
	applied, appliedEarlier := current, current
	applied.Forced, appliedEarlier.Obeyed = a, [][]string{a}
	for name, c := range map[string]struct {
		force            []string
		again, decided   bool
		record           Membership
		applies, forgets bool
	}{
		"never forced":                   {record: current},
		"a new request":                  {force: a, record: current, applies: true},
		"left from the last start":       {force: a, record: applied},
		"left from an earlier start":     {force: a, record: appliedEarlier},
		"another backend":                {force: b, record: applied, applies: true},
		"requested again":                {force: a, again: true, record: applied, applies: true},
		"repeated by a decision":         {force: a, decided: true, record: applied, applies: true},
		"old record, in-sync backend":    {force: b, record: Membership{InSync: b}, applies: true},
		"old record, stale backend":      {force: a, record: Membership{InSync: b}},
		"old record, decision":           {force: a, decided: true, record: Membership{InSync: b}, applies: true},
		"removed after the last start":   {record: applied, forgets: true},
		"removed after an earlier start": {record: appliedEarlier, forgets: true},
		"a decision for another mirror":  {decided: true, record: applied},
	} {
		st := startup{m: &Mirror{}, decided: c.decided}
		st.m.cfg.Force, st.m.cfg.ForceAgain = c.force, c.again
		st.m.ledger.assume(membershipOf(c.record))
		if applies, forgets := st.appliesForce(), st.forgetsForce(); applies != c.applies || forgets != c.forgets {
			t.Errorf("%s: applies is %v, and forgets is %v", name, applies, forgets)
		}
	}
}

func TestEachReasonDropsABackendThatWasNotForced(t *testing.T) {
	t.Parallel()
	type state struct {
		record        Membership
		other, forced candidate
		otherData     Storage
		horizon       TID
	}
	put := func(t *testing.T, s Storage, oid OID) {
		if _, err := Transact(t.Context(), s, Meta{}, func(tx *Tx) error { return tx.Put(oid, []byte("data")) }); err != nil {
			t.Fatal(err)
		}
	}
	for name, change := range map[string]func(*testing.T, *state){
		"out of sync":      func(_ *testing.T, s *state) { s.record.InSync = []string{"a"} },
		"another storage":  func(_ *testing.T, s *state) { s.record.Identities = map[string]string{"b": "former"} },
		"empty":            func(_ *testing.T, s *state) { s.other.last = nil },
		"empty forced log": func(_ *testing.T, s *state) { s.forced.last = nil },
		"another last tid": func(_ *testing.T, s *state) { s.other.last.TID++ },
		"other contents":   func(_ *testing.T, s *state) { s.other.last = &Landmark{TID: s.other.end()} },
		"more objects":     func(t *testing.T, s *state) { put(t, s.otherData, 1) },
		"another pack":     func(_ *testing.T, s *state) { s.horizon++ },
		"other blobs": func(_ *testing.T, s *state) {
			s.other.s.b.blobs.ID, s.record.BlobPlaces = "new", map[string]string{"b": "former"}
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			data := memstorage.New("b")
			b := Backend{Name: "b", Identity: "current", Open: func(context.Context) (Storage, error) { return data, nil }}
			m, err := Open(t.Context(), Config{Membership: &MemoryRegister{}, Backends: []Backend{memstorage.Backend("a"), b}})
			if err != nil {
				t.Fatal(err)
			}
			defer m.Close()
			put(t, m, 0)
			st := startup{m: m}
			in, out := st.inspect(t.Context(), []string{"a"})
			s := state{record: m.membership().stored(), other: out[0], forced: in[0], otherData: data}
			if !st.survivesForce(t.Context(), s.other, s.forced, s.horizon) {
				t.Fatal("an equal backend is dropped")
			}
			synctest.Wait()
			change(t, &s)
			m.ledger.assume(membershipOf(s.record))
			if st.survivesForce(t.Context(), s.other, s.forced, s.horizon) {
				t.Errorf("%s: the backend stays in sync", name)
			}
		})
	}
}
