package mirrorfixture

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// Record returns the stored membership record.
func (w *World) Record() raidstorage.Membership {
	w.T.Helper()
	record, err := w.Register.Stored.Load(context.Background())
	if err != nil {
		w.T.Fatal(err)
	}
	return record
}

// WantInSync checks the in-sync set of the membership record.
func (w *World) WantInSync(names ...string) {
	w.T.Helper()
	record := w.Record()
	got := slices.Sorted(slices.Values(record.InSync))
	if !slices.Equal(got, names) {
		w.T.Errorf("in-sync backends are %v, want %v (epoch %d, %s)", got, names, record.Epoch, record.Reason)
	}
}

// Log returns the whole log of a backend's disk.
func (w *World) Log(backend string) []storagetest.LogTransaction {
	w.T.Helper()
	i := 0
	for Name(i) != backend {
		i++
	}
	log, err := storagetest.Log(context.Background(), w.Disks[i].Another("log"))
	if err != nil {
		w.T.Fatalf("log of %s: %v", backend, err)
	}
	return log
}

// WantEqual checks that the disks of the named backends hold the same log, and
// returns it.
func (w *World) WantEqual(names ...string) []storagetest.LogTransaction {
	w.T.Helper()
	var first []storagetest.LogTransaction
	for i, n := range names {
		log := w.Log(n)
		if i == 0 {
			first = log
		} else if diff := cmp.Diff(first, log); diff != "" {
			w.T.Errorf("%s and %s differ (-first +second):\n%s", names[0], n, diff)
		}
	}
	return first
}

// WantData checks the current data of an object. "" means that the object must not exist.
func WantData(t *testing.T, s raidstorage.Storage, oid raidstorage.OID, want string) {
	t.Helper()
	rev, err := s.LoadBefore(context.Background(), oid, raidstorage.MaxTID)
	if _, missing := errors.AsType[*raidstorage.NotFoundError](err); err != nil && !missing {
		t.Errorf("load %v: %v", oid, err)
	}
	if got := string(rev.Data); got != want {
		t.Errorf("object %v is %q, want %q", oid, got, want)
	}
}

// State returns a backend's state and reason.
func State(m *raidstorage.Mirror, name string) (raidstorage.State, string) {
	for _, b := range m.Status().Backends {
		if b.Name == name {
			return b.State, b.Reason
		}
	}
	return -1, fmt.Sprintf("no backend %s", name)
}

// WaitState waits until a backend is in a state.
func (w *World) WaitState(m *raidstorage.Mirror, name string, want raidstorage.State) {
	w.T.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), time.Hour) // simulated
	defer cancel()
	events := m.Watch(ctx)
	for {
		if got, _ := State(m, name); got == want {
			return
		}
		if _, ok := <-events; !ok {
			got, reason := State(m, name)
			w.T.Fatalf("backend %s is %v (%s), want %v", name, got, reason, want)
		}
	}
}

// WantErr checks that err is an E, and returns it.
func WantErr[E error](t *testing.T, what string, err error) E {
	t.Helper()
	got, ok := errors.AsType[E](err)
	if !ok {
		t.Fatalf("%s: got error %v (%T), want %v", what, err, err, reflect.TypeFor[E]())
	}
	return got
}
