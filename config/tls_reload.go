package config

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"sync/atomic"
	"time"
)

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
		pool, err := certificates(caPath)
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
	cert, err := tls.LoadX509KeyPair(c.certFile, cmp.Or(c.keyFile, c.certFile))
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

// authorities returns the current CAs, or nil for the system's.
func (c *credentials) authorities() *x509.CertPool {
	if c.caPath != "" {
		if pool, err := certificates(c.caPath); err == nil {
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
