package mirrortests

import (
	"context"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/replica/openargs"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storagetest"
)

// Rule V16: each backend has some damage, so only the serial shows which one has the object intact.
func TestStartedLoadReturnsNoKnownDamage(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		w.Config.ReadPolicy = raidstorage.PrimaryFirst
		w.loadsAsynchronously("b1", "b2")
		var reportDamage [2]func(tid uint64)
		for i, b := range w.Config.Backends {
			w.Config.Backends[i].Open = func(ctx context.Context) (raidstorage.Storage, error) {
				reportDamage[i] = openargs.Of(ctx).OnDamage
				return b.Open(ctx)
			}
		}
		m := w.Start()
		reportDamage[0](uint64(w.MustCommit(m, 1, "intact")))
		reportDamage[1](uint64(w.MustCommit(m, 2, "another")))
		w.Backend("b1").Inject(storagetest.Fault{Call: storagetest.CallLoad, Kind: storagetest.Corrupt})
		if l, flushed, begun := start(t, m, 1, raidstorage.MaxTID); begun {
			<-flushed
			wantSame(t, "data", string(l.rev.Data), "intact")
		}
		mirrorfixture.WantData(t, m, 1, "intact")
	})
}
