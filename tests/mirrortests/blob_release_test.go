package mirrortests

import (
	"context"
	"io"
	"reflect"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// hookedReleases stages nothing, and calls release for each blob that it is to discard.
type hookedReleases struct {
	*storagetest.FaultyStorage
	release func()
}

func (s hookedReleases) Supports(capability reflect.Type) bool {
	return capability == reflect.TypeFor[storage.BlobTaker]() || s.FaultyStorage.Supports(capability)
}

func (s hookedReleases) TakeBlobs(_ context.Context, blobs []storage.NewBlob) ([]storage.TakenBlob, error) {
	all := make([]storage.TakenBlob, len(blobs))
	for i := range all {
		all[i] = hookedBlob{release: s.release}
	}
	return all, nil
}

type hookedBlob struct {
	storage.TakenBlob
	release func()
}

func (b hookedBlob) Release() { b.release() }

// Each removal that waits for a slow disk occupies a thread, so the blobs of an import could exhaust them.
func TestStagedBlobsAreDiscardedFewAtATime(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		const count = 1000
		var begun atomic.Int32
		disk := make(chan struct{})
		release := func() {
			begun.Add(1)
			<-disk
		}
		for i, b := range w.Config.Backends {
			w.Config.Backends[i].Open = func(ctx context.Context) (raidstorage.Storage, error) {
				s, err := b.Open(ctx)
				if err != nil {
					return nil, err
				}
				return hookedReleases{s.(*storagetest.FaultyStorage), release}, nil
			}
		}
		blobs := make([]storage.NewBlob, count)
		for i := range blobs {
			blobs[i] = storage.NewBlob{OID: storage.OID(i), Bytes: io.NewSectionReader(strings.NewReader("blob"), 0, 4)}
		}
		taken, err := w.Start().TakeBlobs(t.Context(), blobs)
		if err != nil {
			t.Fatal(err)
		}
		for _, blob := range taken {
			blob.Release()
		}
		synctest.Wait()
		if waiting := begun.Load(); waiting > 100 {
			t.Errorf("%d removals wait for the disks at once", waiting)
		}
		close(disk)
		synctest.Wait()
		if got := begun.Load(); got != 2*count {
			t.Errorf("%d copies were discarded, want %d", got, 2*count)
		}
	})
}
