package config

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage/internal/access/secretfile"
)

// ClientConfig returns the [tls.Config] for a client's <ssl> section. Without CheckHostname, the server's
// certificate is verified except for its name. With CheckHostname and no ServerHostname, the caller must
// set ServerName to the host that it dials.
//
// The certificate is reloaded for each handshake. So are the CAs, unless CheckHostname is set.
func (t *TLS) ClientConfig() (*tls.Config, error) { return t.config(false) }

// Files returns the files that are read at startup and again for each connection.
func (t *TLS) Files() []string {
	all := []string{t.Certificate}
	for _, path := range []string{t.Key, t.Authenticate} {
		if path != "" {
			all = append(all, path)
		}
	}
	if more, err := hashedCertFiles(t.Authenticate); err == nil {
		all = append(all, more...)
	}
	return all
}

// config returns the crypto/tls configuration. As in ZEO, both sides must present certificates.
func (t *TLS) config(server bool) (*tls.Config, error) {
	files, err := t.load()
	switch {
	case err != nil:
		return nil, err
	case server && t.Authenticate == "":
		return nil, errors.New("authenticate is missing: the system's certificates do not identify clients")
	case server:
		return files.server(), nil
	}
	c := files.chainClient()
	if t.CheckHostname {
		c = files.client()
	}
	c.ServerName = t.ServerHostname
	return c, nil
}

func (t *TLS) load() (*credentials, error) {
	if t.Certificate == "" {
		return nil, errors.New("certificate is missing")
	}
	return loadCredentials(t.Certificate, t.Key, t.Authenticate)
}

func verifyChain(s tls.ConnectionState, roots *x509.CertPool, usages ...x509.ExtKeyUsage) error {
	if len(s.PeerCertificates) == 0 {
		return errors.New("the server has no certificate")
	}
	intermediates := x509.NewCertPool()
	for _, c := range s.PeerCertificates[1:] {
		intermediates.AddCert(c)
	}
	_, err := s.PeerCertificates[0].Verify(x509.VerifyOptions{Roots: roots, Intermediates: intermediates, KeyUsages: usages})
	return err
}

// loadCertPool reads a PEM file or, as OpenSSL does, the files in a directory that are named by the
// hash of their subject (see "openssl rehash").
func loadCertPool(path string) (*x509.CertPool, error) {
	info, err := os.Stat(path)
	if err != nil {
		return nil, err
	}
	files := []string{path}
	if info.IsDir() {
		if files, err = hashedCertFiles(path); err != nil {
			return nil, err
		}
	}
	pool := x509.NewCertPool()
	for _, file := range files {
		if err := addCertificates(pool, file); err != nil {
			return nil, fmt.Errorf("%s: %w", file, err)
		}
	}
	return pool, nil
}

func hashedCertFiles(dir string) ([]string, error) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, err
	}
	name := regexp.MustCompile(`^[0-9a-f]{8}\.[0-9]+$`)
	var files []string
	for _, e := range entries {
		if name.MatchString(e.Name()) {
			files = append(files, filepath.Join(dir, e.Name()))
		}
	}
	if files == nil {
		return nil, fmt.Errorf("the directory %s has no certificates with hashed names; run openssl rehash", dir)
	}
	return files, nil
}

func addCertificates(pool *x509.CertPool, file string) error {
	text, err := secretfile.Read(file)
	if err != nil {
		return err
	}
	found := false
	for block, rest := pem.Decode([]byte(text)); block != nil; block, rest = pem.Decode(rest) {
		switch block.Type {
		case "CERTIFICATE":
			c, err := x509.ParseCertificate(block.Bytes)
			if err != nil {
				return err
			}
			pool.AddCert(c)
			found = true
		case "X509 CRL": // ignoring the list would accept revoked certificates
			return errors.New("revocation lists are not supported; remove the list, and name only the certificates that are still valid")
		}
	}
	if !found {
		return errors.New("the file contains no certificate")
	}
	return nil
}

// ZEOClientTLS returns the configuration for connections to the servers. Like Python's client, and
// unlike crypto/tls, it accepts a certificate that has the server name only in its Common Name, as
// is usual for hand-made ZEO certificates.
func ZEOClientTLS(z *ZEOClient) (*tls.Config, error) {
	files, err := z.TLS.load()
	if err != nil {
		return nil, err
	}
	c := files.chainClient()
	c.ServerName = z.TLS.ServerHostname
	if !z.TLS.CheckHostname {
		return c, nil
	}
	var ips []string // ConnectionState has no ServerName for an IP address
	for _, a := range z.Servers {
		if net.ParseIP(a.Host) != nil {
			ips = append(ips, a.Host)
		}
	}
	if z.TLS.ServerHostname != "" {
		ips = []string{z.TLS.ServerHostname}
	}
	checkChain := c.VerifyConnection
	c.VerifyConnection = func(s tls.ConnectionState) error {
		if err := checkChain(s); err != nil {
			return err
		}
		names := []string{s.ServerName}
		if s.ServerName == "" {
			names = ips
		}
		return verifyName(s.PeerCertificates[0], names)
	}
	return c, nil
}

// verifyName checks that cert is valid for one of names.
func verifyName(cert *x509.Certificate, names []string) error {
	for _, name := range names {
		if cert.VerifyHostname(name) == nil {
			return nil
		}
		common := &x509.Certificate{DNSNames: []string{cert.Subject.CommonName}}
		if len(cert.DNSNames) == 0 && net.ParseIP(name) == nil && common.VerifyHostname(name) == nil {
			return nil
		}
	}
	valid := cert.DNSNames
	if len(valid) == 0 {
		valid = []string{cert.Subject.CommonName}
	}
	for _, ip := range cert.IPAddresses {
		valid = append(valid, ip.String())
	}
	if len(names) == 0 {
		return errors.New("no host name to verify the server's certificate against; set server-hostname")
	}
	return fmt.Errorf("the server's certificate is for %s, not for %s; if the certificate is correct, add to <ssl>: server-hostname %s",
		quoteName(strings.Join(valid, ", ")), strings.Join(names, ", "), quoteName(valid[0]))
}

// credentials are a certificate and the CAs that verify peers. A process outlives its certificates, so the files are
// read for each handshake. While a file cannot be loaded, as during a renewal, its last valid contents are used.
type credentials struct {
	certFile, keyFile string // empty certFile: no certificate; empty keyFile: the key is in certFile
	caPath            string // empty: the system's CAs

	lastCert atomic.Pointer[tls.Certificate]
	lastCAs  atomic.Pointer[x509.CertPool]
}

// loadCredentials reads the files once, so that mistakes are reported at startup.
func loadCredentials(certFile, keyFile, caPath string) (*credentials, error) {
	c := &credentials{certFile: certFile, keyFile: keyFile, caPath: caPath}
	if _, err := c.certificate(); err != nil {
		return nil, err
	}
	if caPath != "" {
		pool, err := loadCertPool(caPath)
		if err != nil {
			return nil, err
		}
		c.lastCAs.Store(pool)
	}
	return c, nil
}

// certificate returns the current certificate, which is empty if none is configured.
func (c *credentials) certificate() (*tls.Certificate, error) {
	if c.certFile == "" {
		return new(tls.Certificate), nil
	}
	cert, err := loadKeyPair(c.certFile, cmp.Or(c.keyFile, c.certFile))
	if err == nil {
		c.lastCert.Store(&cert)
		return &cert, nil
	}
	last := c.lastCert.Load()
	switch {
	case last == nil:
		return nil, err
	case last.Leaf != nil && time.Now().After(last.Leaf.NotAfter):
		// The peer would only report the expiry, and not why the renewal had no effect.
		return nil, fmt.Errorf("reload expired certificate %s: %w", c.certFile, err)
	}
	return last, nil
}

func loadKeyPair(certFile, keyFile string) (tls.Certificate, error) {
	cert, err := secretfile.Read(certFile)
	if err != nil {
		return tls.Certificate{}, err
	}
	key, err := secretfile.Read(keyFile)
	if err != nil {
		return tls.Certificate{}, err
	}
	return tls.X509KeyPair([]byte(cert), []byte(key))
}

// authorities returns the current CAs, or nil for the system's.
func (c *credentials) authorities() *x509.CertPool {
	if c.caPath != "" {
		if pool, err := loadCertPool(c.caPath); err == nil {
			c.lastCAs.Store(pool)
		}
	}
	return c.lastCAs.Load()
}

// server returns the configuration of a listener that requires client certificates.
func (c *credentials) server() *tls.Config {
	return &tls.Config{MinVersion: tls.VersionTLS12, GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) {
		cert, err := c.certificate()
		if err != nil {
			return nil, err
		}
		return &tls.Config{
			MinVersion: tls.VersionTLS12, Certificates: []tls.Certificate{*cert},
			ClientCAs: c.authorities(), ClientAuth: tls.RequireAndVerifyClientCert,
		}, nil
	}}
}

// client returns a client configuration with the standard verification of the server. Its certificate follows the
// files. Its CAs are those of the time of the call, because crypto/tls has no callback for them.
func (c *credentials) client() *tls.Config {
	config := &tls.Config{MinVersion: tls.VersionTLS12, RootCAs: c.authorities()}
	if cert := c.lastCert.Load(); cert != nil {
		config.Certificates = []tls.Certificate{*cert} // for callers that inspect it; the callback takes precedence
	}
	config.GetClientCertificate = func(request *tls.CertificateRequestInfo) (*tls.Certificate, error) {
		cert, err := c.certificate()
		if err == nil && len(cert.Certificate) > 0 && request.SupportsCertificate(cert) != nil {
			return new(tls.Certificate), nil // as crypto/tls does without the callback
		}
		return cert, err
	}
	return config
}

// chainClient returns a client configuration whose certificate and CAs both follow the files. It verifies the chain
// of the server's certificate, but not its name.
func (c *credentials) chainClient() *tls.Config {
	config := c.client()
	config.InsecureSkipVerify = true
	config.VerifyConnection = func(s tls.ConnectionState) error { return verifyChain(s, c.authorities()) }
	return config
}
