//go:build long

package main

import (
	"bufio"
	"bytes"
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/zeoclient"
)

// startProxy runs `zeoraid proxy` in this process until the test ends, and returns its address.
func startProxy(t *testing.T, args ...string) string {
	t.Helper()
	ctx, cancel := context.WithCancel(context.Background())
	r, w := io.Pipe()
	var log bytes.Buffer
	status := make(chan int, 1)
	go func() {
		defer w.Close()
		status <- run(ctx, append([]string{"proxy"}, args...), w, &log)
	}()
	t.Cleanup(func() {
		cancel()
		if got := <-status; got != exitClean {
			t.Errorf("exit status %d:\n%s", got, &log)
		}
	})
	line, _ := bufio.NewReader(r).ReadString('\n')
	ready := regexp.MustCompile(`^zeoraid: ready: door (\S+), servers .+\n$`).FindStringSubmatch(line)
	if ready == nil {
		cancel()
		t.Fatalf("%q", line)
	}
	return ready[1]
}

// A transaction with a large record makes a round trip through the proxy, over TCP, Unix sockets
// and TLS.
func TestProxyRelaysLargeTransactions(t *testing.T) {
	t.Parallel()
	dir := testutil.ShortDir(t)
	key, certificate := filepath.Join(dir, "key.pem"), filepath.Join(dir, "certificate.pem")
	writeKey(t, key, certificate)
	section := config.TLS{Certificate: certificate, Key: key, Authenticate: certificate}
	secure, err := section.ClientConfig()
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		name, server, door, ssl string
		flags                   []string
		tls                     *tls.Config
	}{
		{name: "TCP", server: "127.0.0.1:0", door: "0"},
		{name: "Unix sockets", server: filepath.Join(dir, "server"), door: filepath.Join(dir, "door")},
		{name: "cache, Unix sockets", server: filepath.Join(dir, "server2"), door: filepath.Join(dir, "door2"), flags: []string{"-cache-size", "1MB"}},
		{
			name: "cache, TLS to the server", server: "127.0.0.1:0", door: "0",
			ssl:   fmt.Sprintf("<ssl>\n certificate %s\n key %s\n authenticate %s\n</ssl>", certificate, key, certificate),
			flags: []string{"-cache-size", "64MB", "-ssl-certificate", certificate, "-ssl-key", key, "-ssl-authenticate", certificate},
		},
		{
			name: "TLS", server: "127.0.0.1:0", door: "0", tls: secure,
			ssl:   fmt.Sprintf("<ssl>\n certificate %s\n key %s\n authenticate %s\n</ssl>", certificate, key, certificate),
			flags: []string{"-ssl-certificate", certificate, "-ssl-key", key, "-ssl-authenticate", certificate},
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			conf := filepath.Join(t.TempDir(), "conf")
			text := fmt.Sprintf("<zeo>\n address %s\n %s\n</zeo>\n<mappingstorage 1>\n</mappingstorage>\n", c.server, c.ssl)
			if err := os.WriteFile(conf, []byte(text), 0o600); err != nil {
				t.Fatal(err)
			}
			server, _ := startServer(t, "serve", "-config", conf, "-admin", "127.0.0.1:0")
			address := startProxy(t, append(c.flags, c.door, server.zeo)...)
			client, err := zeoclient.Open(t.Context(), zeoclient.Options{Addresses: []string{address}, TLS: c.tls})
			if err != nil {
				t.Fatal(err)
			}
			defer client.Close()
			large := bytes.Repeat([]byte("0123456789abcdef"), 1<<20)
			txn, err := client.Begin(t.Context(), raidstorage.Meta{})
			if err == nil {
				err = txn.Store(t.Context(), 1, 0, large)
			}
			if err == nil {
				_, err = txn.Vote(t.Context())
			}
			if err == nil {
				_, err = txn.Finish(t.Context())
			}
			if err != nil {
				t.Fatal(err)
			}
			got, err := client.LoadBefore(t.Context(), 1, raidstorage.MaxTID)
			if err != nil || !bytes.Equal(got.Data, large) {
				t.Errorf("%d bytes come back, %v", len(got.Data), err)
			}
		})
	}
}
