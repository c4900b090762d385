package mirrortests

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"
	"testing/iotest"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storagetest"
)

// errBadSpot wraps io.EOF, as the error of a lost connection does.
var errBadSpot = fmt.Errorf("a bad spot on the disk: %w", io.EOF)

// badSpot is a backend whose blobs can be read up to their fourth byte.
type badSpot struct{ *storagetest.FaultyStorage }

func (s badSpot) OpenBlob(ctx context.Context, oid raidstorage.OID, serial raidstorage.TID) (io.ReadCloser, error) {
	blob, err := s.FaultyStorage.OpenBlob(ctx, oid, serial)
	if err != nil {
		return nil, err
	}
	return struct {
		io.Reader
		io.Closer
	}{io.MultiReader(io.LimitReader(blob, 4), iotest.ErrReader(errBadSpot)), blob}, nil
}

// If a backend fails in the middle of a blob, the read continues on another backend. A ZEO client
// that has received the beginning cannot be made to start over.
func TestABlobWithABadSpotIsReadFromTheNextBackend(t *testing.T) {
	scenario(t, 3, func(t *testing.T, w *world) {
		w.Config.ReadPolicy = raidstorage.PrimaryFirst
		for i := range 2 {
			open := w.Config.Backends[i].Open
			w.Config.Backends[i].Open = func(ctx context.Context) (raidstorage.Storage, error) {
				s, err := open(ctx)
				if err != nil {
					return nil, err
				}
				return badSpot{s.(*storagetest.FaultyStorage)}, nil
			}
		}
		m := w.Start()
		store := func(oid raidstorage.OID, content string) raidstorage.TID {
			return storagetest.Transact(t, m, raidstorage.Meta{}, func(txn raidstorage.Txn) error {
				return txn.(raidstorage.BlobTxn).StoreBlob(t.Context(), oid, 0, []byte("record"), strings.NewReader(content))
			})
		}
		const content = "0123456789"
		tid := store(1, content)
		if got, err := mirrorfixture.ReadBlob(m.OpenBlob(t.Context(), 1, tid)); err != nil || got != content {
			t.Errorf("read %q, %v", got, err)
		}
		closed, err := m.OpenBlob(t.Context(), 1, tid)
		if err == nil {
			_, err = io.CopyN(io.Discard, closed, 4)
		}
		if err = errors.Join(err, closed.Close()); err != nil {
			t.Fatal(err)
		}
		if n, err := closed.Read(make([]byte, 4)); n > 0 || err == nil {
			t.Errorf("%d bytes were read after Close, error %v", n, err)
		}
		w.WantInSync("b1", "b2", "b3")
		w.Backend("b3").Inject(storagetest.Fault{Call: storagetest.CallOpenBlob, Kind: storagetest.Fail, Err: errors.New("it is gone")})
		if got, err := mirrorfixture.ReadBlob(m.OpenBlob(t.Context(), 1, tid)); !errors.Is(err, errBadSpot) || got != content[:4] {
			t.Errorf("read %q, %v; want the readable prefix and the read error, because no backend has an intact blob", got, err)
		}
	})
}
