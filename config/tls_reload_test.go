package config_test

import (
	"crypto/tls"
	"crypto/x509"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/zeoraid/raidstorage/config"
)

// renewal is a client's certificate and CA files, and a server that accepts only their latest generation.
type renewal struct {
	cert, ca string
	server   atomic.Pointer[tls.Config]
}

func newRenewal(t *testing.T) *renewal {
	dir := t.TempDir()
	r := &renewal{cert: filepath.Join(dir, "client.pem"), ca: filepath.Join(dir, "ca.pem")}
	r.renew(t)
	return r
}

// renew replaces the CA and both certificates.
func (r *renewal) renew(t *testing.T) {
	t.Helper()
	dir := t.TempDir()
	ca := newAuthority(t, dir, "ca")
	for from, to := range map[string]string{ca.sign(t, dir, "client"): r.cert, ca.file: r.ca} {
		if err := os.Rename(from, to); err != nil {
			t.Fatal(err)
		}
	}
	file := ca.sign(t, dir, "localhost")
	own, err := tls.LoadX509KeyPair(file, file)
	if err != nil {
		t.Fatal(err)
	}
	pool := x509.NewCertPool()
	pool.AddCert(ca.cert)
	r.server.Store(&tls.Config{Certificates: []tls.Certificate{own}, ClientCAs: pool, ClientAuth: tls.RequireAndVerifyClientCert})
}

// serve starts a server that answers like an empty etcd, and returns its URL.
func (r *renewal) serve(t *testing.T) string {
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Connection", "close") // each request takes a handshake
		io.WriteString(w, "{}")
	}))
	server.Config.ErrorLog = log.New(io.Discard, "", 0)
	server.TLS = &tls.Config{GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) { return r.server.Load(), nil }}
	server.StartTLS()
	t.Cleanup(server.Close)
	_, port, _ := net.SplitHostPort(server.Listener.Addr().String())
	return "https://localhost:" + port
}

// check connects before a renewal, after it, and while the files are being rewritten.
func (r *renewal) check(t *testing.T, connect func() error) {
	t.Helper()
	if err := connect(); err != nil {
		t.Fatalf("before the renewal: %v", err)
	}
	r.renew(t)
	if err := connect(); err != nil {
		t.Fatalf("after the renewal: %v", err)
	}
	for _, file := range []string{r.cert, r.ca} {
		if err := os.Truncate(file, 10); err != nil {
			t.Fatal(err)
		}
	}
	if err := connect(); err != nil {
		t.Fatalf("with incomplete files: %v", err)
	}
}

func TestClientsReloadCertificatesAndCAs(t *testing.T) {
	t.Parallel()
	for name, build := range map[string]func(*config.TLS) (*tls.Config, error){
		"proxy":  (*config.TLS).ClientConfig,
		"leader": func(v *config.TLS) (*tls.Config, error) { return config.ClusterClientTLS(&config.Cluster{TLS: v}) },
		"ZEO client backend": func(v *config.TLS) (*tls.Config, error) {
			v.CheckHostname = true
			return config.ZEOClientTLS(&config.ZEOClient{TLS: v})
		},
	} {
		t.Run(name, func(t *testing.T) {
			r := newRenewal(t)
			secure, err := build(&config.TLS{Certificate: r.cert, Authenticate: r.ca})
			if err != nil {
				t.Fatal(err)
			}
			client, url := http.Client{Transport: &http.Transport{TLSClientConfig: secure}}, r.serve(t)
			r.check(t, func() error {
				response, err := client.Get(url)
				if err != nil {
					return err
				}
				return response.Body.Close()
			})
		})
	}
}

// loadEtcd loads a cluster with other keys for etcd.
func loadEtcd(t *testing.T, keys string) (*config.Config, error) {
	var lines []string
	for line := range strings.Lines(clusterText()) {
		if !strings.HasPrefix(strings.TrimSpace(line), "etcd ") {
			lines = append(lines, line)
		}
		if strings.HasPrefix(line, "<cluster") {
			lines = append(lines, keys+"\n")
		}
	}
	return loadHost(t, strings.Join(lines, ""), "one")
}

func TestEtcdClientCertificateIsPresentedAndReloaded(t *testing.T) {
	t.Parallel()
	r := newRenewal(t)
	c, err := loadEtcd(t, "etcd "+r.serve(t)+"\nlease 1m\netcd-ca "+r.ca+"\netcd-certificate "+r.cert+"\netcd-key "+r.cert)
	if err != nil {
		t.Fatal(err)
	}
	seat, err := c.Cluster.Seat()
	if err != nil {
		t.Fatal(err)
	}
	r.check(t, func() error {
		_, err := seat.Leader(t.Context())
		return err
	})
}

func TestEtcdCertificateMistakesAreReported(t *testing.T) {
	t.Parallel()
	r := newRenewal(t)
	for want, keys := range map[string]string{
		"etcd-key: the key etcd-certificate is missing":   "etcd https://127.0.0.1:1\netcd-key " + r.cert,
		"etcd-certificate: no address in etcd begins":     "etcd http://127.0.0.1:1\netcd-certificate " + r.cert,
		"etcd-certificate: open " + r.cert + ".missing":   "etcd https://127.0.0.1:1\netcd-certificate " + r.cert + ".missing",
		"etcd-certificate: tls: found a certificate rath": "etcd https://127.0.0.1:1\netcd-certificate " + r.ca,
	} {
		if _, err := loadEtcd(t, keys); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}
