package librarytests

import (
	"context"
	"flag"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/door"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/server/hosts/gateway"
	"github.com/zeoraid/raidstorage/internal/server/hosts/remote"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zeoclient"
	"github.com/zeoraid/raidstorage/zeoserver"
)

func TestMain(m *testing.M) {
	_ = flag.Set("test.parallel", "8") // the tests mostly wait; the command line overrides this
	testutil.RunWithLeakCheck(m)
}

// timeout limits each wait of a test.
const timeout = 2 * time.Minute

// database is one way to use a database.
type database struct {
	owner    storage.Storage // commits and packs on the shortest path
	user     storage.Storage // is being tested
	readOnly bool            // user cannot commit
	python   bool            // owner is a client of Python's server
	// restore removes the transactions after a tid, as the restore of a backup does. It may replace owner.
	// It replaces user only if that is a mirror, which must be closed for a restore.
	restore func(storage.TID)
}

// setup creates an empty database, which lasts until the test ends.
type setup func(t *testing.T) *database

func must[T any](v T, err error) func(*testing.T) T {
	return func(t *testing.T) T {
		t.Helper()
		testutil.Must(t, err)
		return v
	}
}

func fileOptions(path string) filestorage.Options {
	return filestorage.Options{BlobDir: path + ".blobs", Durability: filestorage.NoSync}
}

func openFile(t *testing.T, path string, readOnly bool) *filestorage.Storage {
	opts := fileOptions(path)
	opts.ReadOnly = readOnly
	s := must(filestorage.Open(t.Context(), path, opts))(t)
	t.Cleanup(func() { testutil.Must(t, s.Close()) })
	return s
}

func truncate(t *testing.T, s storage.Storage, tid storage.TID) {
	testutil.Must(t, storage.Forwarder{Inner: s}.TruncateAfter(t.Context(), tid, must(s.LastTID(t.Context()))(t)))
}

// restoreFile replaces a file that is not open for writing with another one, which ends at tid.
func restoreFile(t *testing.T, path string, tid storage.TID) {
	data := must(os.ReadFile(path))(t)
	testutil.Must(t, os.Rename(path, path+".old"))
	testutil.Must(t, os.WriteFile(path, data, 0o600))
	s := openFile(t, path, false)
	truncate(t, s, tid)
	testutil.Must(t, s.Close())
}

func memory(t *testing.T) *database {
	s := memstorage.New("memory")
	return &database{owner: s, user: s, restore: func(tid storage.TID) { truncate(t, s, tid) }}
}

func file(t *testing.T) *database {
	s := openFile(t, filepath.Join(t.TempDir(), "Data.fs"), false)
	return &database{owner: s, user: s, restore: func(tid storage.TID) { truncate(t, s, tid) }}
}

func readOnlyFile(t *testing.T) *database {
	path := filepath.Join(t.TempDir(), "Data.fs")
	db := &database{owner: openFile(t, path, false), user: openFile(t, path, true), readOnly: true}
	restores := 0
	db.restore = func(tid storage.TID) {
		if restores++; restores%2 == 0 {
			truncate(t, db.owner, tid)
			return
		}
		testutil.Must(t, db.owner.Close())
		restoreFile(t, path, tid)
		db.owner = openFile(t, path, false)
	}
	return db
}

// site is a mirror of two files, and the servers in front of it. They listen on Unix sockets in dir, so
// that they keep their addresses when they are restarted.
type site struct {
	t         *testing.T
	dir       string
	mirror    *raidstorage.Mirror
	exporters [2]*remote.Exporter
	stops     []func()
}

func (s *site) path(name string) string { return filepath.Join(s.dir, name) }

func (s *site) start(serve func(*site)) {
	cfg := raidstorage.Config{StateDir: s.t.TempDir(), TempDir: s.dir}
	for i, name := range []string{"one", "two"} {
		exporter := remote.NewExporter(func(ctx context.Context) (storage.Storage, error) {
			return filestorage.Open(ctx, s.path(name), fileOptions(s.path(name)))
		})
		s.exporters[i], s.stops = exporter, append(s.stops, func() { testutil.Must(s.t, exporter.Close()) })
		cfg.Backends = append(cfg.Backends, storage.Backend{Name: name, Open: func(ctx context.Context) (storage.Storage, error) {
			return exporter.Export(ctx, 1)
		}})
	}
	s.mirror = must(raidstorage.Open(s.t.Context(), cfg))(s.t)
	s.stops = append(s.stops, func() { testutil.Must(s.t, s.mirror.Close()) })
	if serve != nil {
		serve(s)
	}
}

func (s *site) stop() {
	for ; len(s.stops) > 0; s.stops = s.stops[:len(s.stops)-1] {
		s.stops[len(s.stops)-1]()
	}
}

// listen runs serve on a socket until the site stops.
func (s *site) listen(name string, serve func(context.Context, net.Listener) error) {
	l := must(net.Listen("unix", s.path(name)))(s.t)
	ctx, cancel := context.WithCancel(context.Background())
	var serving sync.WaitGroup
	serving.Go(func() { _ = serve(ctx, l) })
	s.stops = append(s.stops, func() {
		cancel()
		_ = l.Close()
		serving.Wait()
	})
}

func (s *site) serveAt(name string, served storage.Storage) {
	server := must(zeoserver.New(zeoserver.Config{Storages: map[string]storage.Storage{"1": served}, TempDir: s.dir}))(s.t)
	s.listen(name, func(_ context.Context, l net.Listener) error { return server.Serve(l) })
	s.stops = append(s.stops, func() { testutil.Must(s.t, server.Close()) })
}

// The following functions each serve the mirror at the socket "zeo".

func server(s *site) { s.serveAt("zeo", s.mirror) }

func proxy(s *site) {
	s.serveAt("leader", s.mirror)
	s.listen("zeo", func(ctx context.Context, l net.Listener) error {
		return door.Serve(ctx, l, door.Options{Servers: []string{s.path("leader")}, CacheBytes: 1 << 20})
	})
}

func standby(s *site) {
	start := func(name string, cfg gateway.Config) *gateway.Gateway {
		cfg.Storages, cfg.Timeout, cfg.Silence = []string{"1"}, timeout, timeout
		cfg.ZEO = zeoserver.Config{TempDir: s.dir, Logger: slog.New(slog.DiscardHandler)}
		cfg.Listen = func(context.Context) ([]net.Listener, error) {
			l, err := net.Listen("unix", s.path(name))
			return []net.Listener{l}, err
		}
		g := gateway.New(cfg)
		s.stops = append(s.stops, func() {
			ctx, cancel := context.WithCancel(context.Background())
			cancel()
			_ = g.Shutdown(ctx) // reports only the cancellation
		})
		return g
	}
	leader := start("leader", gateway.Config{})
	fresh := func(context.Context, string) error { return nil }
	testutil.Must(s.t,
		leader.Lead(s.t.Context(), gateway.Leader{Term: 1, Storages: map[string]storage.Storage{"1": s.mirror}, Fresh: fresh}))
	s.listen("peers", func(_ context.Context, l net.Listener) error {
		for {
			nc, err := l.Accept()
			if err != nil {
				return err
			}
			if serve := leader.Peers(); serve != nil {
				go serve(nc) // ends with the leader
			} else {
				_ = nc.Close()
			}
		}
	})
	follower := start("zeo", gateway.Config{
		Leaders:  func() ([]string, error) { return []string{s.path("peers")}, nil },
		Replicas: map[string][]gateway.Replica{"1": {{Name: "two", Hold: s.exporters[1].Hold, Appended: s.exporters[1].Appended}}},
		Client:   zeoclient.Options{TempDir: s.dir},
	})
	testutil.Eventually(s.t, timeout, time.Millisecond, "the standby serves", follower.Serving)
}

func connect(t *testing.T, opts zeoclient.Options) storage.Storage {
	opts.TempDir, opts.DialTimeout = t.TempDir(), timeout
	c := must(zeoclient.Open(t.Context(), opts))(t)
	t.Cleanup(func() { testutil.Must(t, c.Close()) })
	return c
}

// mirrored returns the setup of a mirror or, if serve is not nil, of a client.
func mirrored(serve func(*site), cacheBytes int64) setup {
	return func(t *testing.T) *database {
		s := newSite(t, serve)
		db := &database{owner: s.mirror, user: s.mirror}
		if serve != nil {
			db.user = connect(t, zeoclient.Options{Addresses: []string{s.path("zeo")}, CacheBytes: cacheBytes})
		}
		db.restore = func(tid storage.TID) {
			s.stop()
			restoreFile(t, s.path("one"), tid)
			restoreFile(t, s.path("two"), tid)
			s.start(serve)
			if db.owner = s.mirror; serve == nil {
				db.user = s.mirror
			}
		}
		return db
	}
}

func newSite(t *testing.T, serve func(*site)) *site {
	s := &site{t: t, dir: testutil.ShortDir(t)}
	t.TempDir() // so that the site stops before the directories of its states are removed
	t.Cleanup(s.stop)
	s.start(serve)
	return s
}

// clientCache is the size of a client's cache.
const clientCache = 1 << 20

func TestPromisesHoldOnTheMainStorages(t *testing.T) {
	t.Parallel()
	runSuite(t, map[string]setup{
		"memory":            memory,
		"file":              file,
		"mirror":            mirrored(nil, 0),
		"server with cache": mirrored(server, clientCache),
	})
}
