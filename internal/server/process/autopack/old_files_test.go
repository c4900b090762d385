package autopack_test

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/server/process/autopack"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

func TestRunOnAnIdleMirrorEndsTheOldFile(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		time.Sleep(3*time.Hour - time.Minute)
		s, path := &site{t: t}, filepath.Join(t.TempDir(), "Data.fs")
		m := mirrorfixture.Open(t, raidstorage.Config{Membership: new(raidstorage.MemoryRegister), Backends: []storage.Backend{
			filestorage.Backend("a", path, filestorage.Options{Durability: filestorage.NoSync}),
		}})
		for range 2 {
			_, err := mirrorfixture.Commit(m, 0, storagetest.Pickled("root"))
			s.must(err)
		}
		s.must(m.Pack(t.Context(), storage.PackOptions{Through: storage.MaxTID}))
		usage := func(_ context.Context, name string) storage.Room {
			room, _ := m.AskRoom(t.Context(), name, false) // the test fails without it
			return room
		}
		scheduler, err := autopack.New(autopack.Config{Mirror: m, Schedule: s.schedule("daily 03:00 UTC"), DiskUsage: usage})
		s.must(err)
		defer func() { s.must(errors.Join(scheduler.Close(), m.Close())) }()
		for _, kept := range []bool{true, false} {
			time.Sleep(50 * time.Second)
			if _, err := os.Stat(path + ".old"); (err == nil) != kept {
				t.Errorf("at %v, the old file: %v", time.Now(), err)
			}
		}
	})
}
