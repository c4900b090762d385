//go:build long

package mirrortests

import (
	"context"
	"io"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/base/readers"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/storagetest"
	"github.com/zeoraid/raidstorage/zeoclient"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// behindServer puts backend i behind a ZEO server that answers health checks.
func behindServer(t *testing.T, w *mirrorfixture.World, i int, served raidstorage.Storage) {
	t.Helper()
	server, err := zeoserver.New(zeoserver.Config{Storages: map[string]raidstorage.Storage{"1": served}})
	if err != nil {
		t.Fatal(err)
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	go server.Serve(l)
	t.Cleanup(func() { server.Close() })
	w.Config.Backends[i] = zeoclient.Backend(mirrorfixture.Name(i), zeoclient.Options{Addresses: []string{l.Addr().String()}})
}

func TestServerThatHangsOnlyInBlobsCostsOneTimeout(t *testing.T) {
	t.Parallel()
	w := mirrorfixture.NewWorld(t, 2)
	w.Config.ReadPolicy, w.Config.Timeouts.Read = raidstorage.PrimaryFirst, time.Second
	served := storagetest.Faulty(w.Disks[0])
	behindServer(t, w, 0, served)
	m := w.Start()
	tid := commitOneBlob(t, m, zodbBlobRecord, "contents")
	served.Inject(storagetest.Fault{Call: storagetest.CallOpenBlob, Kind: storagetest.Hang})
	defer served.Release()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	for range 3 {
		if got, err := mirrorfixture.ReadBlob(m.OpenBlob(ctx, 1, tid)); got != "contents" {
			t.Fatalf("read %q, %v", got, err)
		}
	}
}

// slowBlobs is a storage with a slow link, over which a blob takes 10 ms for each read.
type slowBlobs struct{ *storagetest.FaultyStorage }

type slowReads struct {
	ctx context.Context
	r   io.Reader
}

func (r slowReads) Read(p []byte) (int, error) {
	if err := backoff.Sleep(r.ctx, 10*time.Millisecond); err != nil {
		return 0, err
	}
	return r.r.Read(p[:min(len(p), 32<<10)])
}

func (s slowBlobs) OpenBlob(ctx context.Context, oid raidstorage.OID, serial raidstorage.TID) (io.ReadCloser, error) {
	blob, err := s.FaultyStorage.OpenBlob(ctx, oid, serial)
	if err != nil {
		return nil, err
	}
	return readers.WithCloser(slowReads{ctx, blob}, blob), nil
}

// A ZEO client downloads a whole blob when it opens it.
func TestDownloadThatOutlastsTheReadTimeoutIsNoFault(t *testing.T) {
	t.Parallel()
	w := mirrorfixture.NewWorld(t, 2)
	w.Config.ReadPolicy, w.Config.Timeouts.Read = raidstorage.PrimaryFirst, 2*time.Second
	behindServer(t, w, 0, slowBlobs{storagetest.Faulty(w.Disks[0])})
	m := w.Start()
	contents := strings.Repeat("x", 300*32<<10) // 3 s
	tid := commitOneBlob(t, m, zodbBlobRecord, contents)
	w.Backend("b2").Inject(storagetest.Fault{Call: storagetest.CallOpenBlob}) // it must not be needed
	if got, err := mirrorfixture.ReadBlob(m.OpenBlob(t.Context(), 1, tid)); got != contents {
		t.Errorf("read %d of %d bytes, %v", len(got), len(contents), err)
	}
}
