//go:build interop

package etcd_test

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/etcd"
)

// selfSigned writes a certificate for both servers and clients, and its key.
func selfSigned(t *testing.T, address string) (certFile, keyFile string) {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	host, _, _ := net.SplitHostPort(address)
	template := &x509.Certificate{
		Subject: pkix.Name{Organization: []string{"site"}}, IPAddresses: []net.IP{net.ParseIP(host)},
		NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(time.Hour),
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
	}
	cert, certErr := x509.CreateCertificate(rand.Reader, template, template, &key.PublicKey, key)
	keyDER, keyErr := x509.MarshalECPrivateKey(key)
	dir := t.TempDir()
	certFile, keyFile = filepath.Join(dir, "site.crt"), filepath.Join(dir, "site.key")
	if err := errors.Join(certErr, keyErr,
		os.WriteFile(certFile, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert}), 0o600),
		os.WriteFile(keyFile, pem.EncodeToMemory(&pem.Block{Type: "EC PRIVATE KEY", Bytes: keyDER}), 0o600)); err != nil {
		t.Fatal(err)
	}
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
