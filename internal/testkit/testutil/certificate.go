package testutil

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"net"
	"os"
	"testing"
	"time"
)

// Certificate is a certificate with its private key.
type Certificate struct {
	Leaf *x509.Certificate
	Key  *ecdsa.PrivateKey
}

// NewCertificate returns a certificate with a new key, by default valid from an hour ago for two hours. The
// template gives its names and uses. It is self-signed if issuer is nil.
func NewCertificate(t testing.TB, template x509.Certificate, issuer *Certificate) *Certificate {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	Must(t, err)
	if template.NotAfter.IsZero() {
		template.NotBefore, template.NotAfter = time.Now().Add(-time.Hour), time.Now().Add(time.Hour)
	}
	if issuer == nil {
		issuer = &Certificate{Leaf: &template, Key: key}
	}
	der, err := x509.CreateCertificate(rand.Reader, &template, issuer.Leaf, &key.PublicKey, issuer.Key)
	Must(t, err)
	leaf, err := x509.ParseCertificate(der)
	Must(t, err)
	return &Certificate{Leaf: leaf, Key: key}
}

// LoopbackCertificate returns a self-signed client and server certificate for 127.0.0.1, and a pool
// that trusts it.
func LoopbackCertificate(t testing.TB) (tls.Certificate, *x509.CertPool) {
	t.Helper()
	c := NewCertificate(t, x509.Certificate{
		IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)}, IsCA: true, BasicConstraintsValid: true,
		KeyUsage: x509.KeyUsageDigitalSignature | x509.KeyUsageCertSign,
	}, nil)
	pool := x509.NewCertPool()
	pool.AddCert(c.Leaf)
	return c.TLS(), pool
}

// TLS returns the certificate for a [tls.Config].
func (c *Certificate) TLS() tls.Certificate {
	return tls.Certificate{Certificate: [][]byte{c.Leaf.Raw}, PrivateKey: c.Key, Leaf: c.Leaf}
}

// Write writes the certificate and its key as PEM files that only their owner can read. If the two
// paths are equal, the key follows the certificate in one file.
func (c *Certificate) Write(t testing.TB, certFile, keyFile string) {
	t.Helper()
	der, err := x509.MarshalPKCS8PrivateKey(c.Key)
	Must(t, err)
	Must(t, errors.Join(os.WriteFile(certFile, nil, 0o600), os.WriteFile(keyFile, nil, 0o600)))
	AppendPEM(t, certFile, "CERTIFICATE", c.Leaf.Raw)
	AppendPEM(t, keyFile, "PRIVATE KEY", der)
}

// AppendPEM appends a PEM block to the file at path, which it creates if necessary.
func AppendPEM(t testing.TB, path, kind string, der []byte) {
	t.Helper()
	f, err := os.OpenFile(path, os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o600)
	Must(t, err)
	defer f.Close()
	Must(t, pem.Encode(f, &pem.Block{Type: kind, Bytes: der}))
}
