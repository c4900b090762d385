package remote_test

import (
	"context"
	"errors"
	"path/filepath"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/server/hosts/remote"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

func TestBackendThatAwaitsARepairStaysInSyncOnAnyHost(t *testing.T) {
	t.Parallel()
	for _, leader := range []string{"one", "two"} {
		t.Run(leader, func(t *testing.T) {
			t.Parallel()
			p := newPair(t)
			opened := make(chan *storagetest.FaultyStorage, 10)
			p.exporters["two"] = newExporter(t, func(ctx context.Context) (storage.Storage, error) {
				s, err := inFile(p.dirs[1], filestorage.Options{BlobDir: filepath.Join(p.dirs[1], "blobs")})(ctx)
				if err != nil {
					return nil, err
				}
				faulty := storagetest.Faulty(s)
				opened <- faulty
				return faulty, nil
			})
			p.ports["two"] = serve(t, nil, map[string]*remote.Exporter{"main/two": p.exporters["two"]})
			m := p.lead(leader, nil)
			_, err := mirrorfixture.Commit(m, 0, storagetest.Pickled("root"))
			noError(t, err)

			(<-opened).Inject(storagetest.Fault{Call: storagetest.CallVote, Times: 1, Err: &heal.ConfinedError{Err: heal.ErrAwaitsRepair}})
			_, err = mirrorfixture.Commit(m, 1, storagetest.Pickled("page"))
			if storage.Classify(err) != storage.ClassRefusal || !errors.Is(err, heal.ErrAwaitsRepair) {
				t.Errorf("the commit during the repair returns %v", err)
			}
			_, err = mirrorfixture.Commit(m, 1, storagetest.Pickled("page"))
			noError(t, err)
			wantEqual(t, 0, m.Status().Backends[1].Counters.Faults)
			noError(t, m.Close())
			p.wantEqualFiles()
		})
	}
}
