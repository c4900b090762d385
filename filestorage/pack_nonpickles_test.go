package filestorage_test

import (
	"bytes"
	"compress/zlib"
	"context"
	"crypto/rand"
	"slices"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/inspect/nonpickle"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// zlibRecord compresses a record as zc.zlibstorage does.
func zlibRecord(record string) string {
	out := bytes.NewBufferString(".z")
	w := zlib.NewWriter(out)
	_, _ = w.Write([]byte(record)) // a buffer does not fail
	_ = w.Close()
	return out.String()
}

// Without rule K23: A Go program keeps its state in a site's database, and the site's next pack removes it.
func TestPackKeepsUnreachableRecordsThatAreNotPickles(t *testing.T) {
	t.Parallel()
	pickled, long := storagetest.Pickled, ""
	for range 40 {
		long += rand.Text()
	}
	foreign := map[storage.OID]string{3: "hello", 4: zlibRecord(long), 5: ".z" + long, 6: "\x80\x03}."}
	garbage := map[storage.OID]string{7: pickled(""), 8: zlibRecord(pickled(long)), 9: strings.TrimSuffix(pickled(""), ".")}
	for name, live := range map[string]map[storage.OID]string{
		"found by random reads": {0: pickled("")},
		"found by a pass":       {0: pickled("", 1), 1: pickled("", 2), 2: pickled("")},
	} {
		for _, s := range []storage.Storage{openWithReferences(t, nil), memstorage.New("mem")} {
			t.Run(name, func(t *testing.T) {
				storagetest.Commit(t, s, foreign)
				storagetest.Commit(t, s, garbage)
				opts := storage.PackOptions{Through: storagetest.Commit(t, s, live), GC: true}

				ctx, reported := nonpickle.Watch(t.Context())
				found, kept, err := s.(storage.KeptFinder).FindKept(ctx, opts.Through, func(context.Context) error { return nil })
				if err != nil || !slices.Equal(found, []storage.OID{7, 8, 9}) || !slices.Equal(kept, []storage.OID{3, 4, 5, 6}) {
					t.Errorf("%s: the garbage is %v, and Python would also remove %v (%v)", s.Name(), found, kept, err)
				}
				if got := reported(); got != (nonpickle.Kept{Objects: 4, Lowest: 3}) {
					t.Errorf("%s: the search reports %+v", s.Name(), got)
				}
				if e, err := s.(storage.PackEstimator).EstimatePack(t.Context(), opts); err != nil || e.Objects != 3 {
					t.Errorf("%s: the estimate has %d objects (%v)", s.Name(), e.Objects, err)
				}
				if err := s.(storage.Packer).Pack(t.Context(), opts); err != nil {
					t.Fatal(err)
				}
				wantRecordsIntact(t, s, foreign)
				for oid := range garbage {
					if _, err := storage.Load(t.Context(), s, oid); err == nil {
						t.Errorf("%s: object %v stays", s.Name(), oid)
					}
				}
			})
		}
	}
}
