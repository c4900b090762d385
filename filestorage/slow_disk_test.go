package filestorage_test

import (
	"context"
	"net"
	"path/filepath"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
	"github.com/zeoraid/raidstorage/zeoclient"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// coldDisk takes a second, or delay, for each of the next slow reads. If it is to hang, the read
// after those waits for release.
type coldDisk struct {
	filestorage.File
	slow, delay atomic.Int64
	hangs       atomic.Bool
	release     chan struct{}
}

func (d *coldDisk) ReadAt(b []byte, off int64) (int, error) {
	if d.slow.Add(-1) >= 0 {
		time.Sleep(max(time.Second, time.Duration(d.delay.Load())))
	} else if d.hangs.Load() {
		<-d.release
	}
	return d.File.ReadAt(b, off)
}

// coldSite is a mirror with the default timeouts, whose first backend serves the reads from a coldDisk.
type coldSite struct {
	*raidstorage.Mirror
	disk          *coldDisk
	opened        atomic.Int32
	first, oldest storage.TID // of the many objects, and of object 0
}

// coldObjects need more than a minute with one read each.
const coldObjects = 70

// newColdSite commits coldObjects objects, and then as many revisions of object 0.
// If remote is set, the backends are behind ZEO servers.
func newColdSite(t *testing.T, remote bool) *coldSite {
	s := &coldSite{disk: &coldDisk{release: make(chan struct{})}}
	servers := make(chan func(), 8)
	cfg := raidstorage.Config{Membership: &raidstorage.MemoryRegister{}, ReadPolicy: raidstorage.PrimaryFirst}
	for _, name := range []string{"cold", "fast"} {
		path := filepath.Join(t.TempDir(), "Data.fs")
		cfg.Backends = append(cfg.Backends, raidstorage.Backend{Name: name, Open: func(ctx context.Context) (storage.Storage, error) {
			file, err := filestorage.OpenWith(ctx, path, filestorage.Options{Durability: filestorage.NoSync}, func(f filestorage.File) filestorage.File {
				if name != "cold" || s.opened.Add(1) > 1 {
					return f
				}
				s.disk.File = f
				return s.disk
			})
			if err != nil || !remote {
				return file, err
			}
			return overZEO(ctx, servers, file)
		}})
	}
	var err error
	if s.Mirror, err = raidstorage.Open(t.Context(), cfg); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		s.disk.slow.Store(0)
		close(s.disk.release)
		s.Close()
		for len(servers) > 0 {
			(<-servers)()
		}
	})
	s.first = s.store(t, 1, coldObjects, 0)
	s.oldest = s.store(t, 0, 0, 0)
	for i, last := 0, s.oldest; i < coldObjects; i++ {
		last = s.store(t, 0, 0, last)
	}
	return s
}

// overZEO returns a client of file, and sends a function that closes the server and file.
func overZEO(ctx context.Context, closers chan<- func(), file storage.Storage) (storage.Storage, error) {
	server, err := zeoserver.New(zeoserver.Config{Storages: map[string]storage.Storage{"1": file}})
	if err != nil {
		return nil, err
	}
	closers <- func() {
		server.Close()
		file.Close()
	}
	return zeoclient.Open(ctx, zeoclient.Options{Addresses: []string{"127.0.0.1:1"}, Dial: func(context.Context, string, string) (net.Conn, error) {
		near, far := net.Pipe()
		go server.ServeConn(far)
		return near, nil
	}})
}

// store writes a range of objects that are too large to share a read.
func (s *coldSite) store(t *testing.T, from, through storage.OID, serial storage.TID) storage.TID {
	return storagetest.Transact(t, s, storage.Meta{}, func(txn storage.Txn) (err error) {
		for oid := from; oid <= through && err == nil; oid++ {
			err = txn.Store(t.Context(), oid, serial, make([]byte, 70<<10))
		}
		return err
	})
}

func (s *coldSite) dropped() bool {
	cold := s.Status().Backends[0]
	return cold.State != raidstorage.StateInSync || s.opened.Load() > 1
}

func TestADiskThatHangsAfterProgressIsDroppedWithinSeconds(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newColdSite(t, false)
		s.disk.slow.Store(20)
		s.disk.hangs.Store(true)
		start := time.Now()
		s.store(t, 1, coldObjects, s.first)
		if took := time.Since(start); !s.dropped() || took > 27*time.Second {
			t.Errorf("after %v: %+v", took, s.Status().Backends[0])
		}
	})
}
