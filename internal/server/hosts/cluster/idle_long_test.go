//go:build long && linux

package cluster_test

import (
	"bytes"
	"context"
	"errors"
	"net"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/server/hosts/remote"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
	"github.com/zeoraid/raidstorage/zeoclient"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// idleSite makes backends of files, and counts the bytes that cross the network to them.
type idleSite struct {
	t    *testing.T
	dir  string
	sent atomic.Int64 // in both directions
}

type countedConn struct {
	net.Conn
	bytes *atomic.Int64
}

func (c countedConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	c.bytes.Add(int64(n))
	return n, err
}

func (c countedConn) Write(b []byte) (int, error) {
	n, err := c.Conn.Write(b)
	c.bytes.Add(int64(n))
	return n, err
}

// listen serves a simulated port until the test ends, and returns the options of its clients.
func (s *idleSite) listen(serve func(net.Listener) error, stop func() error) zeoclient.Options {
	port, served := make(pipeListener), make(chan error, 1)
	go func() { served <- serve(port) }()
	s.t.Cleanup(func() {
		if err := stop(); err != nil {
			s.t.Error(err)
		}
		close(port)
		<-served
	})
	return zeoclient.Options{TempDir: s.dir, Dial: func(ctx context.Context, _, _ string) (net.Conn, error) {
		nc, err := port.dial(ctx, "", "")
		return countedConn{nc, &s.sent}, err
	}}
}

func (s *idleSite) file(name string) raidstorage.Backend {
	path := filepath.Join(s.dir, name)
	return filestorage.Backend(name, path+".fs", filestorage.Options{BlobDir: path})
}

func (s *idleSite) exporter(name string) *remote.Exporter {
	exporter := remote.NewExporter(s.file(name).Open)
	s.t.Cleanup(func() { exporter.Close() })
	return exporter
}

func (s *idleSite) onLeader(name string) raidstorage.Backend {
	exporter := s.exporter(name)
	return raidstorage.Backend{Name: name, Open: func(ctx context.Context) (storage.Storage, error) { return exporter.Export(ctx, 1) }}
}

func (s *idleSite) onStandby(name string) raidstorage.Backend {
	exporter := s.exporter(name)
	port := remote.NewServer(remote.ServerConfig{
		Exporter: func(string) *remote.Exporter { return exporter }, ZEO: zeoserver.Config{TempDir: s.dir},
	})
	opts := remote.DialOptions{
		Address: "127.0.0.1:1", Member: "main/" + name, Host: "leader", Term: 1, Client: s.listen(port.Serve, port.Close),
		Confirm: func(context.Context) error { return nil },
	}
	return raidstorage.Backend{Name: name, Open: func(ctx context.Context) (storage.Storage, error) { return remote.Dial(ctx, opts) }}
}

func (s *idleSite) onServer(name string) raidstorage.Backend {
	file, err := s.file(name).Open(context.Background())
	if err != nil {
		s.t.Fatal(err)
	}
	s.t.Cleanup(func() { file.Close() })
	server, err := zeoserver.New(zeoserver.Config{Storages: map[string]storage.Storage{"1": file}, TempDir: s.dir})
	if err != nil {
		s.t.Fatal(err)
	}
	opts := s.listen(server.Serve, server.Close)
	opts.Addresses = []string{"127.0.0.1:1"}
	return zeoclient.Backend(name, opts)
}

// fill commits 20 MB of large records, and among them four blobs, of which three are large.
func (s *idleSite) fill(m *raidstorage.Mirror) {
	ctx, record := s.t.Context(), []byte(storagetest.Pickled(string(make([]byte, 20<<10))))
	storagetest.Transact(s.t, m, storage.Meta{}, func(txn storage.Txn) (err error) {
		for oid := range storage.OID(1000) {
			if size, isBlob := map[storage.OID]int{100: 2 << 20, 300: 2 << 20, 600: 2 << 20, 900: 10}[oid]; isBlob {
				err = errors.Join(err, storage.StoreBlob(ctx, txn, oid, 0, []byte("cZODB.blob\nBlob\n.N."), bytes.NewReader(make([]byte, size))))
			} else {
				err = errors.Join(err, txn.Store(ctx, oid, 0, record))
			}
		}
		return err
	})
}

// The test is not parallel, because it counts the reads of the process.
func TestIdleSiteReadsAndSendsLittleButNoticesLostBlobs(t *testing.T) {
	type kind func(*idleSite, string) raidstorage.Backend
	for name, c := range map[string]struct {
		a, b       kind
		read, sent int64 // the limits, in kB per minute
	}{
		"server":                {(*idleSite).file, (*idleSite).file, 500, 0},
		"cluster":               {(*idleSite).onLeader, (*idleSite).onStandby, 500, 100},
		"leader without a disk": {(*idleSite).onStandby, (*idleSite).onStandby, 2000, 1200},
		"ZEO servers":           {(*idleSite).onServer, (*idleSite).onServer, 2000, 1200},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := &idleSite{t: t, dir: testutil.MemoryDir(t)}
				m := mirrorfixture.Open(t, raidstorage.Config{
					Backends: []raidstorage.Backend{c.a(s, "a"), c.b(s, "b")}, Membership: new(raidstorage.MemoryRegister), TempDir: s.dir,
				})
				s.fill(m)
				time.Sleep(30 * time.Second) // the first sample reads more
				read, sent := testutil.BytesRead(t), s.sent.Load()
				time.Sleep(10 * time.Minute)
				read, sent = (testutil.BytesRead(t)-read)/10_000, (s.sent.Load()-sent)/10_000
				t.Logf("%d kB read and %d kB sent per minute", read, sent)
				if read > c.read || sent > c.sent {
					t.Errorf("want at most %d and %d", c.read, c.sent)
				}

				if err := os.RemoveAll(filepath.Join(s.dir, "b", "0x00")); err != nil {
					t.Fatal(err)
				}
				for began := time.Now(); len(m.Status().Warnings) == 0; time.Sleep(time.Second) {
					if time.Since(began) > time.Minute {
						t.Fatal("the loss of the blobs was not noticed")
					}
				}
				if w := m.Status().Warnings[0]; w.Kind != raidstorage.WarningBlobsMissing {
					t.Errorf("the warning is %v", w)
				}
			})
		})
	}
}
