package remote_test

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// stampCounter counts the calls of BlobStamp.
type stampCounter struct {
	storage.Forwarder
	calls *atomic.Int64
}

func (s stampCounter) BlobStamp(ctx context.Context, oid storage.OID, tid storage.TID) (string, error) {
	s.calls.Add(1)
	return s.Forwarder.BlobStamp(ctx, oid, tid)
}

// A verification finds a missing blob on another host, without a round trip for those that exist.
func TestVerificationAsksAnotherHostOnlyForMissingBlobs(t *testing.T) {
	t.Parallel()
	p := newPair(t)
	var calls atomic.Int64
	m := p.lead("one", func(s raidstorage.Storage) raidstorage.Storage {
		if _, err := storage.Can[storage.Remote](s); err != nil {
			return s
		}
		return stampCounter{storage.Forwarder{Inner: s}, &calls}
	})
	p.waitInSync(m)
	storagetest.Transact(t, m, storage.Meta{}, func(txn storage.Txn) (err error) {
		for oid := storage.OID(0); oid < 10 && err == nil; oid++ {
			err = storage.StoreBlob(t.Context(), txn, oid, 0, []byte("\x80\x03cZODB.blob\nBlob\n.\x80\x03N."), strings.NewReader("blob"))
		}
		return err
	})
	lost, _ := filepath.Glob(filepath.Join(p.dirs[1], "blobs", strings.Repeat("0x00/", 7), "0x05", "*.blob"))
	if len(lost) != 1 || os.Remove(lost[0]) != nil {
		t.Fatalf("cannot remove %v", lost)
	}
	r, err := m.Verify(t.Context(), raidstorage.VerifyOptions{KeepAll: true})
	if err != nil || len(r.Listed) != 1 || r.Listed[0].Kind != raidstorage.FindingBlob || r.Listed[0].OID != 5 {
		t.Errorf("findings %v, error %v", r.Listed, err)
	}
	if n := calls.Load(); n == 0 || n > 4 {
		t.Errorf("%d calls for 10 blobs, of which one is missing", n)
	}
}
