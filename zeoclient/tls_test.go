package zeoclient_test

import (
	"crypto/tls"
	"net"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
	"github.com/zeoraid/raidstorage/zeoclient"
	"github.com/zeoraid/raidstorage/zeoserver"
)

func TestTLSOverTCP(t *testing.T) {
	t.Parallel()
	cert, pool := testutil.LoopbackCertificate(t)
	backing := memstorage.New("memory")
	server, err := zeoserver.New(zeoserver.Config{Storages: map[string]storage.Storage{"main": backing}})
	if err != nil {
		t.Fatal(err)
	}
	tcp, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	served := make(chan error, 1)
	go func() {
		served <- server.Serve(tls.NewListener(tcp, &tls.Config{
			Certificates: []tls.Certificate{cert}, ClientCAs: pool, ClientAuth: tls.RequireAndVerifyClientCert,
		}))
	}()
	defer func() {
		if err := server.Close(); err != nil {
			t.Error(err)
		}
		<-served
	}()
	// The first address is a closed port.
	closed, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	if err := closed.Close(); err != nil {
		t.Fatal(err)
	}
	opts := zeoclient.Options{
		Addresses: []string{closed.Addr().String(), tcp.Addr().String()}, Storage: "main", TempDir: t.TempDir(), Label: "test",
		TLS: &tls.Config{RootCAs: pool, Certificates: []tls.Certificate{cert}},
	}
	s := open(t, opts)
	tid := storagetest.Commit(t, s, map[storage.OID]string{1: "secret"})
	if rev, err := s.LoadBefore(t.Context(), 1, storage.MaxTID); err != nil || string(rev.Data) != "secret" || rev.Serial != tid {
		t.Errorf("LoadBefore = %q of %v, %v", rev.Data, rev.Serial, err)
	}
	if err := s.Close(); err != nil {
		t.Error(err)
	}
	for name, config := range map[string]*tls.Config{
		"without a certificate": {RootCAs: pool}, "without trust": {Certificates: []tls.Certificate{cert}}, "without TLS": nil,
	} {
		opts.TLS, opts.DialTimeout = config, time.Second
		if s, err := zeoclient.Open(t.Context(), opts); err == nil {
			t.Errorf("a client %s was let in", name)
			_ = s.Close()
		}
	}
}
