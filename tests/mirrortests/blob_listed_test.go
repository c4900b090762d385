package mirrortests

import (
	"errors"
	"path/filepath"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/memstorage"
)

// Only the sums show that a record other than a ZODB Blob has a blob.
func TestFileThatLacksItsBlobDirectoryDropsNoBlob(t *testing.T) {
	t.Parallel()
	const withBlob, withoutBlob = 1, 2
	for name, open := range map[string]func(*testing.T, raidstorage.Backend) raidstorage.Storage{
		"file": func(t *testing.T, b raidstorage.Backend) raidstorage.Storage {
			s, err := b.Open(t.Context())
			wantSame(t, "open", err, nil)
			return s
		},
		"mirror": func(t *testing.T, b raidstorage.Backend) raidstorage.Storage {
			return mirrorfixture.Open(t, raidstorage.Config{Backends: []raidstorage.Backend{b}, Membership: new(raidstorage.MemoryRegister)})
		},
	} {
		t.Run(name, func(t *testing.T) {
			ctx, path := t.Context(), filepath.Join(t.TempDir(), "Data.fs")
			s := open(t, filestorage.Backend("a", path, filestorage.Options{BlobDir: path + ".blobs"}))
			_, err := raidstorage.Transact(ctx, s, raidstorage.Meta{}, func(tx *raidstorage.Tx) error {
				return errors.Join(tx.PutBlob(withBlob, []byte("photo"), strings.NewReader("blob"), 4), tx.Put(withoutBlob, []byte("text")))
			})
			wantSame(t, "write", errors.Join(err, s.Close()), nil)

			s = open(t, filestorage.Backend("a", path, filestorage.Options{}))
			defer s.Close()
			put := func(oid raidstorage.OID) error {
				_, err := raidstorage.Transact(ctx, s, raidstorage.Meta{}, func(tx *raidstorage.Tx) error { return tx.Put(oid, []byte("new")) })
				return err
			}
			wantSame(t, "refused", errors.Is(put(withBlob), errors.ErrUnsupported), true)
			wantSame(t, "put of another object", put(withoutBlob), nil)
			for _, allowed := range []bool{false, true} {
				_, err = raidstorage.Copy(ctx, memstorage.New("copy"), s, raidstorage.CopyOptions{AllowMissingBlobs: allowed})
				wantSame(t, "copied without the blob", err == nil, allowed)
			}
		})
	}
}
