//go:build interop

package etcd_test

import (
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/server/hosts/etcd"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// selfSigned writes a certificate for both servers and clients, and its key.
func selfSigned(t *testing.T, address string) (certFile, keyFile string) {
	t.Helper()
	host, _, _ := net.SplitHostPort(address)
	dir := t.TempDir()
	certFile, keyFile = filepath.Join(dir, "site.crt"), filepath.Join(dir, "site.key")
	testutil.NewCertificate(t, x509.Certificate{
		Subject: pkix.Name{Organization: []string{"site"}}, IPAddresses: []net.IP{net.ParseIP(host)},
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
	}, nil).Write(t, certFile, keyFile)
	return certFile, keyFile
}

func TestClientCertificate(t *testing.T) {
	t.Parallel()
	address, peer := freeAddress(t), "http://"+freeAddress(t)
	certFile, keyFile := selfSigned(t, address)
	n := &node{url: "https://" + address}
	n.args = []string{os.Getenv("RAIDSTORAGE_ETCD"), "--data-dir", t.TempDir(), "--log-level", "error",
		"--listen-client-urls", n.url, "--advertise-client-urls", n.url,
		"--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer, "--initial-cluster", "default=" + peer,
		"--cert-file", certFile, "--key-file", keyFile, "--client-cert-auth", "--trusted-ca-file", certFile}
	n.start(t)
	own, err := tls.LoadX509KeyPair(certFile, keyFile)
	if err != nil {
		t.Fatal(err)
	}
	roots := x509.NewCertPool()
	roots.AddCert(own.Leaf)

	o := etcd.Options{Endpoints: []string{n.url}, Cluster: "main", Lease: time.Minute,
		GetTLS: func() *tls.Config { return &tls.Config{RootCAs: roots, Certificates: []tls.Certificate{own}} }}
	s := open(t, o)
	w := workload{term: take(t, s)}
	w.step(t)
	awaitWarning(t, s, "")

	o.Lease, o.GetTLS = time.Second, func() *tls.Config { return &tls.Config{RootCAs: roots} }
	eventually(t, func() (string, bool) { // a reset may overtake the TLS alert
		_, err := open(t, o).Leader(t.Context())
		if err == nil {
			t.Fatal("etcd served a client without a certificate")
		}
		return err.Error(), strings.Contains(err.Error(), "client certificate is missing or was rejected")
	})
}
