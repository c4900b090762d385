package config

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"

	"github.com/zeoraid/raidstorage/internal/access/secretfile"
)

// ServerTLS returns the configuration for admin.Config.TLS, or nil without <ssl>. The handshake demands no
// client certificate, because probes have none. It accepts the server's own, for [Admin.ClientTLS].
func (a Admin) ServerTLS() (*tls.Config, error) {
	if a.TLS == nil {
		return nil, nil
	}
	files, err := a.TLS.load()
	if err != nil {
		return nil, err
	}
	c := &tls.Config{MinVersion: tls.VersionTLS12, GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return files.certificate() }}
	if a.TLS.Authenticate != "" {
		c.ClientAuth = tls.RequestClientCert
		c.VerifyConnection = func(s tls.ConnectionState) error {
			if len(s.PeerCertificates) == 0 || bytes.Equal(s.PeerCertificates[0].Raw, files.lastCert.Load().Certificate[0]) {
				return nil
			}
			return verifyChain(s, files.authorities(), x509.ExtKeyUsageClientAuth)
		}
	}
	return c, nil
}

// ClientTLS returns the configuration for admin.Client.TLS, or nil if neither a nor own has TLS settings. own
// has the client's files, each of which may be empty. Without own.Authenticate, the server must present exactly
// the certificate in a.TLS, whatever its address. Without own.Certificate, the client presents that one too,
// if it can read the key.
func (a Admin) ClientTLS(own TLS) (*tls.Config, error) {
	if a.TLS == nil && own == (TLS{}) {
		return nil, nil
	}
	if own.Certificate == "" && a.TLS != nil {
		if _, err := a.TLS.load(); err == nil && a.TLS.Authenticate != "" {
			own.Certificate, own.Key = a.TLS.Certificate, a.TLS.Key
		}
	}
	files, err := loadCredentials(own.Certificate, own.Key, own.Authenticate)
	if err != nil {
		return nil, err
	}
	c := files.client()
	if a.TLS == nil || own.Authenticate != "" {
		return c, nil
	}
	want, err := firstCertificate(a.TLS.Certificate)
	if err != nil {
		return nil, fmt.Errorf("certificate in <ssl>: %w", err)
	}
	c.InsecureSkipVerify = true
	c.VerifyConnection = func(s tls.ConnectionState) error {
		if !bytes.Equal(s.PeerCertificates[0].Raw, want) {
			return &tls.CertificateVerificationError{UnverifiedCertificates: s.PeerCertificates, Err: errors.New("it is not the one in " + a.TLS.Certificate)}
		}
		return nil
	}
	return c, nil
}

func firstCertificate(file string) (der []byte, err error) {
	text, err := secretfile.Read(file)
	if err != nil {
		return nil, err
	}
	for block, rest := pem.Decode([]byte(text)); block != nil; block, rest = pem.Decode(rest) {
		if block.Type == "CERTIFICATE" {
			return block.Bytes, nil
		}
	}
	return nil, fmt.Errorf("%s contains no certificate", file)
}
