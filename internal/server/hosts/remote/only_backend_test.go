//go:build long

package remote_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/disk/rescue"
	"github.com/zeoraid/raidstorage/internal/server/hosts/remote"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// leadWithoutOwnBackend returns a mirror whose only in-sync backend is on another host.
func (p *pair) leadWithoutOwnBackend() *raidstorage.Mirror {
	p.Helper()
	m := p.lead("one", nil)
	storagetest.Commit(p, m, map[storage.OID]string{0: storagetest.Pickled("root")})
	if err := m.Disable(p.Context(), "one", "for the test"); err != nil {
		p.Fatal(err)
	}
	return m
}

// misindexed behaves like a file that has found its index wrong, once wrong is set.
type misindexed struct {
	storage.Forwarder
	wrong atomic.Bool
}

func (s *misindexed) Check(context.Context) error {
	if s.wrong.Load() {
		return rescue.ErrBack
	}
	return nil
}

func (s *misindexed) LoadBefore(ctx context.Context, oid storage.OID, before storage.TID) (storage.Revision, error) {
	if s.wrong.Load() {
		return storage.Revision{}, errors.New("the index is wrong")
	}
	return s.Inner.LoadBefore(ctx, oid, before)
}

func TestLastBackendOnAnotherHostIsReopenedForANewIndex(t *testing.T) {
	t.Parallel()
	p, dir := newPair(t), t.TempDir()
	var open atomic.Pointer[misindexed]
	exporter := newExporter(p, func(ctx context.Context) (storage.Storage, error) {
		file, err := inFile(dir, filestorage.Options{BlobDir: dir + "/blobs"})(ctx)
		open.Store(&misindexed{Forwarder: storage.Forwarder{Inner: file}})
		return open.Load(), err
	})
	p.ports["two"] = serve(p, nil, map[string]*remote.Exporter{"main/two": exporter})
	m := p.leadWithoutOwnBackend()
	open.Load().wrong.Store(true)
	testutil.Eventually(t, time.Minute, 20*time.Millisecond, "a load", func() bool {
		_, err := storage.Load(t.Context(), m, 0)
		return err == nil
	})
}

// The host has sent only the header, so the records come from another iteration.
func TestRecordsFromAnotherHostFailAfterAPack(t *testing.T) {
	t.Parallel()
	m := newPair(t).leadWithoutOwnBackend()
	first := storagetest.Commit(t, m, map[storage.OID]string{1: storagetest.Pickled("replaced"), 2: storagetest.Pickled("stays")})
	last := storagetest.Commit(t, m, map[storage.OID]string{1: storagetest.Pickled("current")})
	var failure error
	for txn, err := range m.Iterate(loadhint.HeadersOnly(t.Context()), first, first) {
		if err := errors.Join(err, m.Pack(t.Context(), storage.PackOptions{Through: last})); err != nil {
			t.Fatal(err)
		}
		for _, err := range txn.Records {
			failure = err
		}
	}
	if !errors.Is(failure, loadhint.ErrPacked) {
		t.Errorf("the records end with %v", failure)
	}
}
