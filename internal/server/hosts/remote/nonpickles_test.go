package remote_test

import (
	"context"
	"testing"

	"github.com/zeoraid/raidstorage/internal/inspect/nonpickle"
	"github.com/zeoraid/raidstorage/internal/server/hosts/remote"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

func TestASearchForGarbageReportsTheKeptRecordsToTheLeader(t *testing.T) {
	t.Parallel()
	disk := memstorage.New("a")
	tid := storagetest.Commit(t, disk, map[storage.OID]string{0: storagetest.Pickled(""), 1: "hello"})
	exporter := newExporter(t, func(context.Context) (storage.Storage, error) { return disk, nil })
	s := dial(t, dialOptions(t, serve(t, nil, map[string]*remote.Exporter{"main/a": exporter}), 1)).(storage.KeptFinder)
	decide, want := func(context.Context) error { return nil }, nonpickle.Kept{Objects: 1, Lowest: 1}

	ctx, reported := nonpickle.Watch(t.Context())
	if _, err := s.FindGarbage(ctx, tid, decide); err != nil || reported() != want {
		t.Errorf("FindGarbage reports %+v (%v)", reported(), err)
	}
	ctx, reported = nonpickle.Watch(t.Context())
	if _, _, err := s.FindKept(ctx, tid, decide); err != nil || reported() != want {
		t.Errorf("FindKept reports %+v (%v)", reported(), err)
	}
}
