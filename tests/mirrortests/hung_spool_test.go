package mirrortests

import (
	"context"
	"errors"
	"io"
	"reflect"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/disk/diskguard"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// spoolTimeout is how long a read of a temporary file waits for a hung disk.
const spoolTimeout = 4 * time.Second

// hangingSpool is an upload whose disk hangs from a given time on.
type hangingSpool struct{ from time.Time }

func (s hangingSpool) ReadAt(p []byte, _ int64) (int, error) {
	if time.Now().Before(s.from) {
		return copy(p, "blob"), nil
	}
	<-time.After(spoolTimeout) // simulated time
	return 0, &diskguard.HungError{Path: "/spool"}
}

// withoutStaging reads blobs only in its vote.
type withoutStaging struct{ *storagetest.FaultyStorage }

func (s withoutStaging) Supports(capability reflect.Type) bool {
	return capability != reflect.TypeFor[storage.BlobTaker]() && s.FaultyStorage.Supports(capability)
}

// voteOnSpool votes on an upload whose disk hangs a second later, and returns how long that took.
func voteOnSpool(t *testing.T, w *world, faults map[string]storagetest.Fault) time.Duration {
	t.Helper()
	for i, b := range w.Config.Backends {
		w.Config.Backends[i].Open = func(ctx context.Context) (raidstorage.Storage, error) {
			s, err := b.Open(ctx)
			if err != nil {
				return nil, err
			}
			return withoutStaging{s.(*storagetest.FaultyStorage)}, nil
		}
	}
	m, ctx := w.Start(), t.Context()
	for name, fault := range faults {
		w.Backend(name).Inject(fault)
		t.Cleanup(w.Backend(name).Release)
	}
	began := time.Now()
	taken, err := m.TakeBlobs(ctx, []storage.NewBlob{{OID: 1, Bytes: io.NewSectionReader(hangingSpool{began.Add(time.Second)}, 0, 4)}})
	if err != nil {
		t.Fatal(err)
	}
	defer taken[0].Release()
	blob, openErr := taken[0].Open(ctx)
	txn, err := m.Begin(ctx, raidstorage.Meta{})
	if err = errors.Join(openErr, err); err == nil {
		err = raidstorage.StoreBlob(ctx, txn, 1, 0, []byte("record"), blob)
	}
	if err != nil {
		t.Fatal(err)
	}
	_, err = txn.Vote(ctx)
	mirrorfixture.WantErr[*diskguard.HungError](t, "Vote", err)
	w.WantInSync("b1", "b2")
	return time.Since(began)
}

// Rule D4: b1 has read the upload in time, and b2 waits for it beyond the grace period.
//
// Without rule D4: An upload is spooled on B1's disk, which hangs. B2 waits for the upload in its
// vote, and is dropped too.
func TestBackendThatWaitsForAHungSpoolIsNotDropped(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		voteOnSpool(t, w, map[string]storagetest.Fault{"b2": {Call: storagetest.CallBegin, Kind: storagetest.Observe, Delay: 3 * time.Second, Times: 1}})
	})
}

// The spool is on the disk of b1, as by default. The vote holds the commit slot, so it must not wait for b1.
func TestVoteEndsWhenItsSpoolHasHungWithABackend(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		took := voteOnSpool(t, w, map[string]storagetest.Fault{
			"b1": {Call: storagetest.CallBegin, Kind: storagetest.HangHard, Times: 1},
			"b2": {Call: storagetest.CallBegin, Kind: storagetest.Observe, Delay: time.Second, Times: 1},
		})
		if want := time.Second + spoolTimeout; took != want {
			t.Errorf("the vote took %v, want %v", took, want)
		}
	})
}
