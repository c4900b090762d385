package librarytests

import (
	"bytes"
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/replica/openargs"
	"github.com/zeoraid/raidstorage/internal/replica/recordcache"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// replaceOnDisk changes a file in place.
func replaceOnDisk(t *testing.T, path, old, new string) {
	t.Helper()
	at := bytes.Index(must(os.ReadFile(path))(t), []byte(old))
	f := must(os.OpenFile(path, os.O_WRONLY, 0))(t)
	_, err := f.WriteAt([]byte(new), int64(at))
	testutil.Must(t, errors.Join(err, f.Close()))
}

func commitText(t *testing.T, s storage.Storage, text string) storage.TID {
	t.Helper()
	return storagetest.Commit(t, s, map[storage.OID]string{0: storagetest.Pickled(text)})
}

// wantText loads the root object twice from each of two backends, and overwrites the results.
func wantText(ctx context.Context, t *testing.T, s storage.Storage, text string) {
	t.Helper()
	for range 4 {
		rev, err := storage.Load(ctx, s, 0)
		if err != nil || string(rev.Data) != storagetest.Pickled(text) {
			t.Fatalf("loaded %q, %v, want %q", rev.Data, err, text)
		}
		clear(rev.Data)
	}
}

// Without rule R8: A pack or a truncation gives the position of a cached record to a later revision, or a repair
// changes its data. Loads then return the old record.
func TestCachedRecordsEndWithTheirFileContents(t *testing.T) {
	t.Parallel()
	opening := openargs.With(t.Context(), func(a *openargs.Args) { a.Cache = recordcache.New(0) })
	open := func(t *testing.T, path string) *filestorage.Storage {
		s := must(filestorage.Open(opening, path, filestorage.Options{Durability: filestorage.NoSync}))(t)
		t.Cleanup(func() { s.Close() })
		return s
	}
	ctx := &recordcache.Allowing{Context: t.Context()}
	for _, change := range []string{"commit", "pack", "truncation", "repair", "replacement"} {
		t.Run(change, func(t *testing.T) {
			path := filepath.Join(t.TempDir(), "Data.fs")
			s := open(t, path)
			first := commitText(t, s, "first")
			second := commitText(t, s, "stale")
			wantText(ctx, t, s, "stale")
			if rev := must(s.LoadBefore(ctx, 0, second))(t); rev.Serial != first || rev.Next != second {
				t.Fatalf("an earlier snapshot has %+v", rev)
			}
			wantText(ctx, t, s, "stale")
			switch change {
			case "commit":
				commitText(t, s, "fresh")
			case "pack":
				testutil.Must(t, s.Pack(ctx, storage.PackOptions{Through: second}))
				commitText(t, s, "fresh")
			case "truncation":
				testutil.Must(t, s.TruncateAfter(ctx, first, second))
				commitText(t, s, "fresh")
			case "repair":
				must(s.MendRecord(ctx, 0, second, []byte(storagetest.Pickled("stale")), []byte(storagetest.Pickled("fresh"))))(t)
			case "replacement":
				testutil.Must(t, s.Close())
				if _, err := storage.Load(ctx, s, 0); !errors.Is(err, storage.ErrClosed) {
					t.Errorf("a load from a closed file returned %v", err)
				}
				testutil.Must(t, errors.Join(os.Remove(path), os.Remove(path+".index")))
				s = open(t, path)
				commitText(t, s, "first")
				commitText(t, s, "fresh")
			}
			wantText(ctx, t, s, "fresh")
			must(storage.Transact(ctx, s, storage.Meta{}, func(tx *storage.Tx) error { return tx.Delete(0) }))(t)
			if _, err := storage.Load(ctx, s, 0); !errtype.Is[*storage.NotFoundError](err) {
				t.Errorf("a load of a deleted object returned %v", err)
			}
		})
	}
}

// cachingMirror returns a mirror of the files a and b in dir. Its root object is "sound", and is not cached yet.
func cachingMirror(t *testing.T, cacheBytes int64) (m *raidstorage.Mirror, dir string) {
	dir = t.TempDir()
	m = must(raidstorage.Open(t.Context(), raidstorage.Config{
		StateDir: dir + "/state", CacheBytes: cacheBytes, AutoRecover: raidstorage.AutoRecoverOff,
		Backends: []storage.Backend{
			filestorage.Backend("a", dir+"/a", filestorage.Options{}),
			filestorage.Backend("b", dir+"/b", filestorage.Options{}),
		},
	}))(t)
	t.Cleanup(func() { m.Close() })
	commitText(t, m, "sound")
	return m, dir
}

func TestCacheIsOnUnlessDisabled(t *testing.T) {
	t.Parallel()
	for cacheBytes, readsDisk := range map[int64]bool{0: false, -1: true} {
		m, dir := cachingMirror(t, cacheBytes)
		wantText(t.Context(), t, m, "sound")
		replaceOnDisk(t, dir+"/a", "sound", "wrong")
		replaceOnDisk(t, dir+"/b", "sound", "wrong")
		if !readsDisk {
			wantText(t.Context(), t, m, "sound")
		} else if _, err := raidstorage.Load(t.Context(), m, 0); err == nil || !strings.Contains(err.Error(), "fails its checksum") {
			t.Errorf("without a cache, the load of the damaged record returns %v", err)
		}
	}
}

func TestCacheHidesNoDamageFromVerification(t *testing.T) {
	t.Parallel()
	m, dir := cachingMirror(t, 0)
	wantText(t.Context(), t, m, "sound")
	replaceOnDisk(t, dir+"/a", "sound", "wrong")
	report := must(m.Verify(t.Context(), raidstorage.VerifyOptions{Repair: true}))(t)
	if !bytes.Contains(must(os.ReadFile(dir+"/a"))(t), []byte("sound")) {
		t.Errorf("the file was not repaired: %+v", report)
	}
}

func TestCachedDamageDoesNotOutliveItsBackend(t *testing.T) {
	t.Parallel()
	m, dir := cachingMirror(t, 0)
	replaceOnDisk(t, dir+"/a", "sound", "wrong")
	for range 2 { // until it is the turn of a
		if rev := must(storage.Load(t.Context(), m, 0))(t); bytes.Contains(rev.Data, []byte("wrong")) {
			break
		}
	}
	testutil.Must(t, m.Disable(t.Context(), "a", "damaged"))
	wantText(t.Context(), t, m, "sound")
}

func TestCacheHidesNoEmptiedFileFromHealthChecks(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		m, dir := cachingMirror(t, 0)
		wantText(t.Context(), t, m, "sound")
		testutil.Must(t, os.Truncate(dir+"/a", 0))
		for range 5 {
			wantText(t.Context(), t, m, "sound")
			time.Sleep(time.Second)
		}
		if inSync := m.Status().Membership.InSync; !slices.Equal(inSync, []string{"b"}) {
			t.Errorf("in sync: %v", inSync)
		}
	})
}

// retaining answers all loads with the same bytes, as a wrapper with a cache of its own does.
type retaining struct {
	*raidstorage.Mirror
	rev storage.Revision
}

func (r retaining) LoadBefore(context.Context, storage.OID, storage.TID) (storage.Revision, error) {
	return r.rev, nil
}

func TestCallersOwnWhatGetReturns(t *testing.T) {
	t.Parallel()
	files, _ := cachingMirror(t, 0)
	inMemory := must(raidstorage.Open(t.Context(), raidstorage.Config{
		StateDir: t.TempDir(), Backends: []storage.Backend{backend("a", storage.RoleFull, memstorage.New("a"))},
	}))(t)
	defer inMemory.Close()
	commitText(t, inMemory, "sound")
	wrapper := retaining{files, must(storage.Load(t.Context(), files, 0))(t)}
	for name, s := range map[string]storage.Storage{"files": files, "memory": inMemory, "wrapper": wrapper} {
		testutil.Must(t, storage.View(t.Context(), s, func(tx *storage.Tx) error {
			for range 4 {
				data := must(tx.Get(0))(t)
				if string(data) != storagetest.Pickled("sound") {
					t.Errorf("%s: got %q", name, data)
				}
				clear(data)
			}
			return nil
		}))
	}
}
