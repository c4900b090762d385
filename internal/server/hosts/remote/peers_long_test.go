//go:build long

package remote_test

import (
	"bytes"
	"context"
	"errors"
	"iter"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/replica/openargs"
	"github.com/zeoraid/raidstorage/internal/server/hosts/remote"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// unfittingPeers has sources that look intact, but from which no block can be rebuilt.
type unfittingPeers struct{ heal.Peers }

type unfittingSource struct{ heal.Source }

func (p unfittingPeers) Sources(ctx context.Context) iter.Seq2[heal.Source, error] {
	return func(yield func(heal.Source, error) bool) {
		p.Peers.Sources(ctx)(func(s heal.Source, err error) bool { return yield(unfittingSource{s}, err) })
	}
}

func (s unfittingSource) Iterate(ctx context.Context, from, through storage.TID) iter.Seq2[*storage.Transaction, error] {
	return func(yield func(*storage.Transaction, error) bool) {
		s.Source.Iterate(ctx, from, through)(func(txn *storage.Transaction, err error) bool {
			if err == nil {
				txn.Description = []byte("shifts the records")
			}
			return yield(txn, err)
		})
	}
}

func TestUnrepairableBackendOnAnotherHostIsCopiedAgain(t *testing.T) {
	t.Parallel()
	for _, damaged := range []string{"first", "middle", "last"} {
		t.Run(damaged, func(t *testing.T) {
			t.Parallel()
			p := newPair(t)
			p.exporters["two"] = newExporter(t, func(ctx context.Context) (storage.Storage, error) {
				return inFile(p.dirs[1], filestorage.Options{BlobDir: filepath.Join(p.dirs[1], "blobs")})(openargs.WithPeers(ctx, unfittingPeers{openargs.Of(ctx).Peers}))
			})
			p.ports["two"] = serve(t, nil, map[string]*remote.Exporter{"main/two": p.exporters["two"]})
			m := p.lead("one", nil)
			for oid, text := range []string{"first", "middle", "last"} {
				_, err := mirrorfixture.Commit(m, storage.OID(oid), storagetest.Pickled(text+strings.Repeat(".", 9000)))
				noError(t, err)
			}
			path := filepath.Join(p.dirs[1], "Data.fs")
			log, err := os.ReadFile(path)
			noError(t, err)
			f, err := os.OpenFile(path, os.O_WRONLY, 0)
			noError(t, err)
			_, err = f.WriteAt([]byte("rot"), int64(bytes.Index(log, []byte(damaged))))
			noError(t, errors.Join(err, f.Close()))

			_, _ = m.Verify(t.Context(), raidstorage.VerifyOptions{}) // the backend may leave meanwhile
			noError(t, testutil.Retry(t.Context(), 30*time.Second, 5*time.Millisecond, func() error {
				now, _ := os.ReadFile(path)
				if state, reason := mirrorfixture.State(m, "two"); !bytes.Contains(now, []byte(damaged)) || state != raidstorage.StateInSync {
					return errors.New("the backend has not been copied: " + reason)
				}
				return nil
			}))
			wantEqual(t, 0, m.Status().Backends[1].Counters.Repairs)
			noError(t, m.Close())
			p.wantEqualFiles()
		})
	}
}
