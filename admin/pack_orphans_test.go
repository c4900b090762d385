package admin_test

import (
	"errors"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/monitor"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

func TestPackCountsTheOrphansOfAllBackendsWithoutAWarning(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	blobDir := func(name string) string { return filepath.Join(dir, name+".blobs") }
	cfg := raidstorage.Config{Membership: &raidstorage.MemoryRegister{}}
	for _, name := range []string{"full", "async"} {
		cfg.Backends = append(cfg.Backends, filestorage.Backend(name, filepath.Join(dir, name), filestorage.Options{BlobDir: blobDir(name)}))
	}
	cfg.Backends[1].Role = raidstorage.RoleAsync
	m, err := raidstorage.Open(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer m.Close()
	disks, err := monitor.New(monitor.Config{Mirror: m, Interval: time.Hour})
	if err != nil {
		t.Fatal(err)
	}
	defer disks.Close()
	s, err := admin.New(admin.Config{Mirrors: map[string]*raidstorage.Mirror{"m": m}, Monitors: map[string]*monitor.Monitor{"m": disks}})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Shutdown(t.Context())
	server := httptest.NewServer(s.Handler())
	defer server.Close()
	commitAndPack := func() *admin.Message {
		tid := storagetest.Commit(t, m, map[storage.OID]string{0: storagetest.Pickled("root")})
		testutil.Eventually(t, time.Minute, time.Millisecond, "the copy", func() bool { return m.Status().Backends[1].LastTID == tid })
		end, err := admin.Client{URL: server.URL}.Do(t.Context(), "m", admin.OpPack, admin.Request{}, nil)
		if err != nil || end.Failure != nil {
			t.Fatalf("%+v, %v", end, err)
		}
		return end
	}
	commitAndPack()
	for _, b := range cfg.Backends {
		orphan := filepath.Join(blobDir(b.Name), blobdir.File(blobdir.Bushy, 7, 5))
		if err := errors.Join(os.MkdirAll(filepath.Dir(orphan), 0o700), os.WriteFile(orphan, []byte("upload"), 0o400)); err != nil {
			t.Fatal(err)
		}
	}

	commitAndPack()
	testutil.Eventually(t, time.Minute, time.Millisecond, "the count", func() bool { return disks.Room("async").PackWarning != "" })
	end := commitAndPack()
	for _, b := range cfg.Backends {
		if !strings.Contains(strings.Join(end.Notes, "\n"), "orphaned blobs kept in "+blobDir(b.Name)+": 1;") || len(end.Warnings) > 0 {
			t.Errorf("backend %s: the notes are %q, and the warnings %q", b.Name, end.Notes, end.Warnings)
		}
	}
}
