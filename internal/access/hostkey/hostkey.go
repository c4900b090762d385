// Package hostkey derives the certificates of a cluster from the secret that its hosts share.
//
// Each secret yields a certificate authority for hosts, one for ZEO clients and one for limited ones. The
// secret alone suffices to issue a certificate, so certificates neither expire nor name an address.
// Replacing the secret revokes them.
package hostkey

import (
	"crypto/ed25519"
	"crypto/hkdf"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"math/big"
	"slices"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage/internal/access/secretfile"
)

// ServerName is the name for which the certificate of every host is valid.
const ServerName = "zeoraid.invalid"

const (
	minSecret  = 26 // the length of rand.Text, which has 130 random bits
	maxSecrets = 8
)

// Secrets lists the secrets of a cluster. The first one signs, and all are trusted.
type Secrets []string

// Read returns the secrets in a file, which has one per line.
func Read(path string) (Secrets, error) {
	text, err := secretfile.Read(path)
	if err != nil {
		return nil, err
	}
	var all Secrets
	for i, line := range strings.Split(text, "\n") {
		switch {
		case line == "" || line[0] == '#':
		case len(line) < minSecret || strings.ContainsFunc(line, func(r rune) bool { return r <= ' ' || r > '~' }):
			return nil, fmt.Errorf("%s:%d: a secret must be a single word of at least %d random ASCII characters", path, i+1, minSecret)
		default:
			all = append(all, line)
		}
	}
	if len(all) == 0 || len(all) > maxSecrets {
		return nil, fmt.Errorf("%s: the file must contain 1 to %d secrets, but has %d", path, maxSecrets, len(all))
	}
	return all, nil
}

// Kind selects an authority. Its values are part of the derivation, and must not change.
type Kind string

// The kinds of certificates.
const (
	Host    Kind = "host"
	Client  Kind = "client"
	Limited Kind = "limited client" // only for a server that enforces each [Limit]
)

// template returns a certificate that is valid whatever the clocks say.
func template(name string) *x509.Certificate {
	return &x509.Certificate{
		Subject: pkix.Name{CommonName: name}, BasicConstraintsValid: true,
		NotBefore: time.Unix(0, 0), NotAfter: time.Date(9999, 12, 31, 23, 59, 59, 0, time.UTC),
	}
}

// authority returns the same certificate and key on every host.
func authority(secret string, kind Kind) (*x509.Certificate, ed25519.PrivateKey, error) {
	seed, err := hkdf.Key(sha256.New, []byte(secret), nil, "zeoraid "+string(kind)+" authority", ed25519.SeedSize)
	if err != nil {
		return nil, nil, err
	}
	key := ed25519.NewKeyFromSeed(seed)
	id := sha256.Sum256(key.Public().(ed25519.PublicKey))
	c := template(fmt.Sprintf("zeoraid %s authority %x", kind, id[:8]))
	c.SerialNumber = big.NewInt(1)
	c.SubjectKeyId = id[:20]
	c.IsCA = true
	c.KeyUsage = x509.KeyUsageCertSign
	der, err := x509.CreateCertificate(rand.Reader, c, c, key.Public(), key)
	if err != nil {
		return nil, nil, err
	}
	c, err = x509.ParseCertificate(der)
	return c, key, err
}

// Authorities returns the trusted authorities of a kind, in PEM format.
func (s Secrets) Authorities(kind Kind) (text []byte, err error) {
	for _, secret := range s {
		c, _, err := authority(secret, kind)
		if err != nil {
			return nil, err
		}
		text = append(text, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: c.Raw})...)
	}
	return text, nil
}

// Issue returns a new certificate followed by its key, in PEM format.
func (s Secrets) Issue(kind Kind, name string) ([]byte, error) { return s.sign(kind, template(name)) }

func (s Secrets) sign(kind Kind, c *x509.Certificate) ([]byte, error) {
	if len(s) == 0 {
		return nil, errors.New("there is no secret")
	}
	parent, signer, err := authority(s[0], kind)
	if err != nil {
		return nil, err
	}
	public, key, err := ed25519.GenerateKey(nil)
	if err != nil {
		return nil, err
	}
	c.KeyUsage, c.ExtKeyUsage = x509.KeyUsageDigitalSignature, []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}
	if kind == Host {
		c.ExtKeyUsage, c.DNSNames = append(c.ExtKeyUsage, x509.ExtKeyUsageServerAuth), []string{ServerName, "*." + ServerName}
	}
	der, err := x509.CreateCertificate(rand.Reader, c, parent, public, signer)
	if err != nil {
		return nil, err
	}
	keyDER, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return nil, err
	}
	text := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})
	return append(text, pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: keyDER})...), nil
}

// TLS returns the configuration with which a host accepts or makes connections to peers of the given kinds.
func (s Secrets) TLS(peers ...Kind) (*tls.Config, error) {
	own, err := s.Issue(Host, "zeoraid host")
	if err != nil {
		return nil, err
	}
	cert, err := tls.X509KeyPair(own, own)
	if err != nil {
		return nil, err
	}
	pool := x509.NewCertPool()
	for _, kind := range peers {
		trusted, err := s.Authorities(kind)
		if err != nil {
			return nil, err
		}
		pool.AppendCertsFromPEM(trusted)
	}
	c := &tls.Config{
		MinVersion: tls.VersionTLS13, Certificates: []tls.Certificate{cert}, ServerName: ServerName,
		RootCAs: pool, ClientCAs: pool, ClientAuth: tls.RequireAndVerifyClientCert,
	}
	if slices.Contains(peers, Client) {
		c.MinVersion = tls.VersionTLS12 // ZEO 5 disables later versions in some Pythons
	}
	return c, nil
}

// NameFor returns the server name with which a host states the etcd store that it belongs to, if any.
func NameFor(store string) string {
	if store == "" {
		return ServerName
	}
	return store + "." + ServerName
}

// Admits reports whether a host of store serves a peer that has asked for serverName. Terms of
// different stores cannot be compared, so their hosts must not use each other's backends (rule J8).
func Admits(store, serverName string) bool {
	return store == "" || serverName == ServerName || serverName == NameFor(store)
}
