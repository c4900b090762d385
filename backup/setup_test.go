package backup_test

import (
	"context"
	"net"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/backup"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zeoclient"
	"github.com/zeoraid/raidstorage/zeoserver"
)

func TestMain(m *testing.M) { testutil.RunWithLeakCheck(m) }

// A kind returns an empty backend that keeps its files, if it has any, in dir.
type kind func(t testing.TB, name, dir string) raidstorage.Backend

func kinds() map[string]kind {
	return map[string]kind{"files": file, "memory": memory, "ZEO": overZEO, "codec": encoded, "nested": nested}
}

func file(_ testing.TB, name, dir string) raidstorage.Backend {
	path := filepath.Join(dir, name)
	return filestorage.Backend(name, path+".fs", filestorage.Options{BlobDir: path + ".blobs", Durability: filestorage.NoSync})
}

func memory(_ testing.TB, name, _ string) raidstorage.Backend { return memstorage.Backend(name) }

func overZEO(t testing.TB, name, dir string) raidstorage.Backend {
	server, err := zeoserver.New(zeoserver.Config{Storages: map[string]storage.Storage{"1": memstorage.New(name)}, TempDir: dir, NoPackGC: true})
	testutil.Must(t, err)
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	testutil.Must(t, err)
	var serving sync.WaitGroup
	serving.Go(func() { server.Serve(listener) })
	t.Cleanup(func() {
		testutil.Must(t, server.Close())
		serving.Wait()
	})
	return zeoclient.Backend(name, zeoclient.Options{Addresses: []string{listener.Addr().String()}, NoPackGC: true})
}

// reversal is a codec.
type reversal struct{}

func (r reversal) Encode(data []byte) ([]byte, error) { return r.Decode(data) }

func (reversal) Decode(encoded []byte) ([]byte, error) {
	data := slices.Clone(encoded)
	slices.Reverse(data)
	return data, nil
}

func encoded(t testing.TB, name, dir string) raidstorage.Backend {
	return raidstorage.WithCodec(file(t, name, dir), reversal{})
}

func nested(t testing.TB, name, dir string) raidstorage.Backend {
	cfg := configOf(t, func(t testing.TB, inner, dir string) raidstorage.Backend { return file(t, name+inner, dir) }, dir)
	return raidstorage.Backend{Name: name, Open: func(ctx context.Context) (storage.Storage, error) {
		inner, err := raidstorage.Open(ctx, cfg)
		if err != nil {
			return nil, err
		}
		return inner, nil
	}}
}

func configOf(t testing.TB, backend kind, dir string) raidstorage.Config {
	return raidstorage.Config{
		Membership: new(raidstorage.MemoryRegister),
		Backends:   []raidstorage.Backend{backend(t, "a", dir), backend(t, "b", dir)},
		Timeouts:   raidstorage.Timeouts{PackSettle: 10 * time.Millisecond},
	}
}

// site is an archive with its archiver, which uploads by itself only once an hour.
type site struct {
	t        testing.TB
	dir      string
	archive  *archive.Archive
	archiver *archive.Archiver
}

func newSite(t testing.TB) *site {
	s := &site{t: t, dir: t.TempDir()}
	var err error
	s.archive, err = archive.Init(t.Context(), archive.Dir(s.dir), archive.Options{})
	testutil.Must(t, err)
	s.archiver = s.newArchiver(time.Hour)
	return s
}

func (s *site) newArchiver(interval time.Duration) *archive.Archiver {
	archiver, err := archive.NewArchiver(archive.Dir(s.dir), archive.Config{
		Options: archive.Options{TempDir: s.t.TempDir()}, Interval: interval, FlushTimeout: time.Minute,
	})
	testutil.Must(s.t, err)
	return archiver
}

func (s *site) open(cfg raidstorage.Config) *raidstorage.Mirror {
	s.t.Helper()
	m, err := backup.Open(s.t.Context(), cfg, map[string]*archive.Archiver{"offsite": s.archiver})
	testutil.Must(s.t, err)
	s.t.Cleanup(func() { m.Close() })
	return m
}

func (s *site) restore(dst storage.Storage) {
	s.t.Helper()
	_, err := s.archive.Restore(s.t.Context(), dst, archive.Target{})
	testutil.Must(s.t, err)
}
