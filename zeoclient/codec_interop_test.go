//go:build interop

package zeoclient_test

import (
	"errors"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
	"github.com/zeoraid/raidstorage/zeoclient"
)

func TestPythonServerCanBeMirrored(t *testing.T) {
	t.Parallel()
	server := startRunzeo(t, testutil.ShortDir(t), 14, "")
	storagetest.RunMirrored(t, func(t testing.TB, _ string) storage.Backend { return zeoclient.Backend("python", server.options(t)) })
}

// emptyPickles encodes a record so that it begins with two pickles without references.
type emptyPickles struct{}

func (emptyPickles) Encode(data []byte) ([]byte, error) { return append([]byte("N.N."), data...), nil }
func (emptyPickles) Decode(data []byte) ([]byte, error) { return data[4:], nil }

func TestPythonServerLosesNothingBelowACodec(t *testing.T) {
	t.Parallel()
	backend := zeoclient.Backend("python", startRunzeo(t, testutil.ShortDir(t), 1, "").options(t))
	open := func(b storage.Backend) storage.Forwarder {
		s, err := b.Open(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = s.Close() })
		return storage.Forwarder{Inner: s}
	}
	encoded := open(raidstorage.WithCodec(backend, emptyPickles{}))
	storagetest.Commit(t, encoded, map[storage.OID]string{0: storagetest.Pickled("root", 1), 1: storagetest.Pickled("in use")})
	last := storagetest.Commit(t, encoded, map[storage.OID]string{0: storagetest.Pickled("changed", 1)})
	if err := open(backend).Pack(t.Context(), storage.PackOptions{Through: last, GC: true}); err == nil {
		t.Error("Python has packed the encoded records")
	}
	if _, err := storage.Load(t.Context(), encoded, 1); err != nil {
		t.Error(err)
	}
	_, err := storage.Update(t.Context(), encoded, storage.Meta{}, func(txn storage.Txn) error { return storage.Undo(t.Context(), txn, last) })
	if _, offered := storage.Can[storage.Undoer](encoded); !errors.Is(err, errors.ErrUnsupported) || offered == nil {
		t.Errorf("an undo, which would lose blobs, returns %v", err)
	}
}
