package config

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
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
	if more, err := hashed(t.Authenticate); err == nil {
		all = append(all, more...)
	}
	return all
}

// config makes what crypto/tls needs. Both sides must show certificates, as with ZEO.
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

func verifyChain(s tls.ConnectionState, roots *x509.CertPool) error {
	if len(s.PeerCertificates) == 0 {
		return errors.New("the server has no certificate")
	}
	between := x509.NewCertPool()
	for _, c := range s.PeerCertificates[1:] {
		between.AddCert(c)
	}
	_, err := s.PeerCertificates[0].Verify(x509.VerifyOptions{Roots: roots, Intermediates: between})
	return err
}

// certificates reads a PEM file, or, of a directory, the files that OpenSSL looks for
// in one: those named by the hash of their subject ("openssl rehash" makes them).
func certificates(path string) (*x509.CertPool, error) {
	info, err := os.Stat(path)
	if err != nil {
		return nil, err
	}
	files := []string{path}
	if info.IsDir() {
		if files, err = hashed(path); err != nil {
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

func hashed(dir string) ([]string, error) {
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
	data, err := os.ReadFile(file)
	if err != nil {
		return err
	}
	found := false
	for block, rest := pem.Decode(data); block != nil; block, rest = pem.Decode(rest) {
		switch block.Type {
		case "CERTIFICATE":
			c, err := x509.ParseCertificate(block.Bytes)
			if err != nil {
				return err
			}
			pool.AddCert(c)
			found = true
		case "X509 CRL": // to pass it over would let revoked certificates in
			return errors.New("revocation lists are not supported")
		}
	}
	if !found {
		return errors.New("the file contains no certificate")
	}
	return nil
}
