package mirrortests

import (
	"syscall"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storagetest"
)

func TestBackendsAreRewrittenTogetherOnlyWithoutClients(t *testing.T) {
	t.Parallel()
	const search, rewrite = time.Second, 10 * time.Second
	load := func(t *testing.T, _ *world, m *raidstorage.Mirror) {
		mirrorfixture.WantData(t, m, 11, storagetest.Pickled("below garbage"))
	}
	commit := func(_ *testing.T, w *world, m *raidstorage.Mirror) { w.MustCommit(m, 20, storagetest.Pickled("new")) }
	for name, c := range map[string]struct {
		client   func(*testing.T, *world, *raidstorage.Mirror)
		after    time.Duration
		diskFull bool
		rounds   int
	}{
		"idle":                        {rounds: 1},
		"a load during the search":    {client: load, after: search / 2, rounds: 3},
		"a load during a rewrite":     {client: load, after: rewrite / 2, rounds: 3},
		"a commit during a rewrite":   {client: commit, after: rewrite / 2, rounds: 3},
		"no room for all at one time": {diskFull: true, rounds: 2},
	} {
		t.Run(name, func(t *testing.T) {
			scenario(t, 3, func(t *testing.T, w *world) {
				m := w.Start()
				through := w.tree(m)[2]
				if c.diskFull {
					w.Backend("b2").Inject(storagetest.Fault{Call: storagetest.CallStagePack, Err: syscall.ENOSPC, Times: 1})
				}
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
