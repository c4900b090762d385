package running_test

import (
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/testkit/configtest"
	"github.com/zeoraid/raidstorage/storagetest"
)

// withSessions runs f in simulated time on the temporary storage of a file as plone.recipe.zeoserver writes it.
func withSessions(t *testing.T, f func(t *testing.T, s raidstorage.Storage)) {
	cfg := configtest.Load(t, "%import tempstorage\n<zeo>\naddress 127.0.0.1:1\n</zeo>\n<temporarystorage temp>\nname temporary storage for sessioning\n</temporarystorage>\n", nil)
	synctest.Test(t, func(t *testing.T) { f(t, configtest.Open(t, cfg).Storages["temp"]) })
}

func sizeOf(t *testing.T, s raidstorage.Storage) (objects, bytes int64) {
	t.Helper()
	objects, bytes, err := s.(raidstorage.Sizer).Size(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	return objects, bytes
}

func TestTemporaryStorageDropsOldRevisionsAndGarbage(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		record  func(string) string
		objects int64
	}{
		"pickles":   {func(text string) string { return storagetest.Pickled(text) }, 1},
		"encrypted": {func(text string) string { return ".e" + text }, 2}, // reachability is unknown
	} {
		t.Run(name, func(t *testing.T) {
			withSessions(t, func(t *testing.T, s raidstorage.Storage) {
				old := storagetest.Commit(t, s, map[raidstorage.OID]string{0: c.record("old"), 1: c.record("expired session")})
				storagetest.Commit(t, s, map[raidstorage.OID]string{0: c.record("new")})
				time.Sleep(59 * time.Second)
				if _, err := s.LoadBefore(t.Context(), 0, old+1); err != nil {
					t.Errorf("a running transaction has lost its revision: %v", err)
				}
				time.Sleep(time.Minute)
				if _, err := s.LoadBefore(t.Context(), 0, old+1); err == nil {
					t.Error("the old revision is still there")
				}
				if objects, _ := sizeOf(t, s); objects != c.objects {
					t.Errorf("%d objects, want %d", objects, c.objects)
				}
				configtest.CheckData(t, s, 0, c.record("new"))
			})
		})
	}
}

func TestTemporaryStorageIsBoundedUnderHeavyWrites(t *testing.T) {
	t.Parallel()
	withSessions(t, func(t *testing.T, s raidstorage.Storage) {
		record := storagetest.Pickled(strings.Repeat("x", 4<<20))
		for range 50 { // 200 MiB within the minute for which history is normally kept
			storagetest.Commit(t, s, map[raidstorage.OID]string{0: record})
			time.Sleep(time.Second)
			if _, size := sizeOf(t, s); size > 128<<20 {
				t.Fatalf("the temporary storage has grown to %d MiB, want at most 128", size>>20)
			}
		}
	})
}

func TestTemporaryStorageIsNoBackend(t *testing.T) {
	t.Parallel()
	text := "<zeo>\naddress 127.0.0.1:1\n</zeo>\n<raidstorage>\n<temporarystorage a/>\n</raidstorage>\n"
	_, err := config.Load(configtest.Write(t, map[string]string{"zeo.conf": text}), configtest.Env(nil))
	if all, ok := errors.AsType[*config.Error](err); !ok || len(all.Faults) != 1 || !strings.Contains(err.Error(), "cannot be a backend") {
		t.Errorf("Load: %v", err)
	}
}
