package mirrortests

import (
	"context"
	"reflect"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storagetest"
)

// sizedDisk has room for four copies of its data, or for two if it is tight.
type sizedDisk struct {
	*storagetest.FaultyStorage
	tight bool
}

func (d sizedDisk) Supports(capability reflect.Type) bool {
	return capability == reflect.TypeFor[raidstorage.RoomTeller]() || d.FaultyStorage.Supports(capability)
}

func (d sizedDisk) Room(context.Context, bool) (raidstorage.Room, error) {
	room := raidstorage.Room{Data: 1 << 30, Free: 4 << 30, Disk: 5 << 30}
	if d.tight {
		room.Free /= 2
	}
	return room, nil
}

func TestBackendsAreRewrittenTogetherIfTheyHaveTheSpace(t *testing.T) {
	t.Parallel()
	const search, rewrite = time.Second, 10 * time.Second
	load := func(t *testing.T, _ *world, m *raidstorage.Mirror) {
		mirrorfixture.WantData(t, m, 11, storagetest.Pickled("below garbage"))
	}
	commit := func(_ *testing.T, w *world, m *raidstorage.Mirror) { w.MustCommit(m, 20, storagetest.Pickled("new")) }
	for name, c := range map[string]struct {
		client func(*testing.T, *world, *raidstorage.Mirror)
		after  time.Duration
		tight  bool
		rounds int
	}{
		"idle":                        {rounds: 1},
		"a load during the search":    {client: load, after: search / 2, rounds: 1},
		"a load during a rewrite":     {client: load, after: rewrite / 2, rounds: 1},
		"a commit during a rewrite":   {client: commit, after: rewrite / 2, rounds: 1},
		"no room for all at one time": {tight: true, rounds: 3},
	} {
		t.Run(name, func(t *testing.T) {
			scenario(t, 3, func(t *testing.T, w *world) {
				for i := range w.Config.Backends {
					w.Config.Backends[i].Open = func(ctx context.Context) (raidstorage.Storage, error) {
						s, err := w.Opener(i)(ctx)
						return sizedDisk{s.(*storagetest.FaultyStorage), c.tight && i == 1}, err
					}
				}
				m := w.Start()
				through := w.tree(m)[2]
				for _, b := range []string{"b1", "b2", "b3"} {
					w.Backend(b).Inject(
						storagetest.Fault{Call: storagetest.CallFindGarbage, Kind: storagetest.Observe, Delay: search},
						storagetest.Fault{Call: storagetest.CallStagePack, Kind: storagetest.Observe, Delay: rewrite})
				}
				if c.client != nil {
					time.AfterFunc(c.after, func() { c.client(t, w, m) })
				}
				began := time.Now() // simulated
				mustPack(t, m, through)
				if rounds := int(time.Since(began) / rewrite); rounds != c.rounds {
					t.Errorf("the pack took as long as %d rewrites, want %d", rounds, c.rounds)
				}
				for _, s := range w.Disks {
					mirrorfixture.WantData(t, s, 10, "")
				}
				w.WantEqual("b1", "b2", "b3")
				w.wantPacked(through)
			})
		})
	}
}
