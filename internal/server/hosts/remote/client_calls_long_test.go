//go:build long

package remote_test

import (
	"context"
	"errors"
	"slices"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/server/hosts/remote"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
)

// garbageBackend is a backend with a long list of garbage.
type garbageBackend struct {
	*memstorage.Storage
	garbage []raidstorage.OID
	packed  chan []raidstorage.OID
}

// FindGarbage implements storage.GarbageFinder.
func (r garbageBackend) FindGarbage(ctx context.Context, _ raidstorage.TID, decide func(context.Context) error) ([]raidstorage.OID, error) {
	return r.garbage, decide(ctx)
}

// Pack implements raidstorage.Packer.
func (r garbageBackend) Pack(_ context.Context, opts raidstorage.PackOptions) error {
	r.packed <- opts.Garbage
	return nil
}

// A large garbage list is transferred in both directions, and the leader makes the decision.
func TestLargeGarbageList(t *testing.T) {
	t.Parallel()
	r := garbageBackend{Storage: memstorage.New("a"), packed: make(chan []raidstorage.OID, 1)}
	for oid := raidstorage.OID(1); len(r.garbage) < 1_000_000; oid += 1 + oid%1000 {
		r.garbage = append(r.garbage, oid)
	}
	r.garbage = append(r.garbage, 1<<63, 1<<64-1)
	l := newExporter(t, func(context.Context) (raidstorage.Storage, error) { return r, nil })
	s := dial(t, dialOptions(t, serve(t, nil, map[string]*remote.Exporter{"main/a": l}), 1)).(storage.GarbageFinder)
	no := errors.New("not now")
	if _, err := s.FindGarbage(t.Context(), 1, func(context.Context) error { return no }); !errors.Is(err, no) {
		t.Errorf("the leader has not decided, and gets %v", err)
	}
	found, err := s.FindGarbage(t.Context(), 1, func(context.Context) error { return nil })
	if err != nil || !slices.Equal(found, r.garbage) {
		t.Errorf("%d objects are found, want %d: %v", len(found), len(r.garbage), err)
	}
	if err := s.Pack(t.Context(), raidstorage.PackOptions{Through: 1, Decided: true, Garbage: found}); err != nil {
		t.Fatal(err)
	}
	if got := <-r.packed; !slices.Equal(got, r.garbage) {
		t.Errorf("%d objects are to be dropped, want %d", len(got), len(r.garbage))
	}
}
