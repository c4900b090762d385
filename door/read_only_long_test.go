//go:build long

package door_test

import (
	"context"
	"crypto/tls"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/door"
	"github.com/zeoraid/raidstorage/internal/access/hostkey"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zeoclient"
	"github.com/zeoraid/raidstorage/zeoserver"
)

func TestAProxyWithAReadOnlyCertificateFindsTheWritableServer(t *testing.T) {
	t.Parallel()
	check := (&origin{T: t}).check
	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	secrets := hostkey.Secrets{"TheSecretOfTheTestsOfTheProxy"}
	listen := func() net.Listener {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		check(err)
		return l
	}
	serve := func(l net.Listener, readOnly bool) {
		config, err := secrets.TLS(hostkey.Client, hostkey.Limited)
		check(err)
		server, err := zeoserver.New(zeoserver.Config{ReadOnly: readOnly, Storages: map[string]storage.Storage{"1": memstorage.New("1")}})
		check(err)
		running.Go(func() { _ = server.Serve(tls.NewListener(l, config)) })
		t.Cleanup(func() { check(server.Close()) })
	}
	certified := func(name string, limit hostkey.Limit) *tls.Config {
		config, err := secrets.TLS(hostkey.Host)
		check(err)
		own, err := secrets.IssueClient(name, limit)
		check(err)
		config.Certificates[0], err = tls.X509KeyPair(own, own)
		check(err)
		return config
	}
	reports, main, proxy := listen(), listen(), listen()
	serve(reports, true)
	opts := door.Options{Servers: []string{reports.Addr().String(), main.Addr().String()}, TLS: certified("proxy", hostkey.Limit{ReadOnly: true})}
	running.Go(func() { _ = door.Serve(t.Context(), proxy, opts) })
	application := certified("application", hostkey.Limit{})
	connects := func(readOnly bool) func() bool {
		return func() bool {
			ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
			defer cancel()
			c, err := zeoclient.Open(ctx, zeoclient.Options{Addresses: []string{proxy.Addr().String()}, ReadOnly: readOnly, TLS: application})
			return err == nil && c.Close() == nil
		}
	}
	testutil.Eventually(t, time.Minute, 50*time.Millisecond, "a reader connects", connects(true))
	serve(main, false)
	testutil.Eventually(t, time.Minute, 50*time.Millisecond, "a writer connects", connects(false))
}
