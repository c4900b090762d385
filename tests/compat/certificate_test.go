package compat

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/access/hostkey"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// writeSecret writes the file "secret" in dir, as it is during a rotation, and returns its secrets.
func writeSecret(t *testing.T, dir string) hostkey.Secrets {
	t.Helper()
	const text = "# These secrets protect only test data.\nTheFirstSecretSignsCertificates\n\nTheSecondSecret+/IsOnlyTrusted==\n"
	path := filepath.Join(dir, "secret")
	testutil.Must(t, os.WriteFile(path, []byte(text), 0o600))
	secrets, err := hostkey.Read(path)
	testutil.Must(t, err)
	return secrets
}

// TestDerivedAuthorities checks that a secret yields the same authorities, and a store the same server name.
func TestDerivedAuthorities(t *testing.T) {
	t.Parallel()
	lines := []string{"a host without a store asks for " + hostkey.NameFor(""), "a host of store 12ab asks for " + hostkey.NameFor("12ab")}
	for _, kind := range []hostkey.Kind{hostkey.Host, hostkey.Client, hostkey.Limited} {
		text, err := writeSecret(t, t.TempDir()).Authorities(kind)
		testutil.Must(t, err)
		for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
			c, err := x509.ParseCertificate(block.Bytes)
			testutil.Must(t, err)
			lines = append(lines, fmt.Sprintf("%s: %v has the key id %x and the %v key %x", kind, c.Subject, c.SubjectKeyId, c.PublicKeyAlgorithm, c.PublicKey))
		}
	}
	keep(t, "authorities", lines)
}

// TestIssuedCertificates connects the hosts and clients of a release to a current host, and a current
// host to those of the release. Each released side has only the files that the release wrote.
func TestIssuedCertificates(t *testing.T) {
	t.Parallel()
	secrets := writeSecret(t, t.TempDir())
	if dir := recording(); dir != "" {
		makeCertificates(t, secrets, filepath.Join(dir, "certificates"))
	}
	current := func(peers hostkey.Kind) *tls.Config {
		config, err := secrets.TLS(peers)
		testutil.Must(t, err)
		return config
	}
	for _, fixture := range released(t, "certificates") {
		host, client := loadTLS(t, fixture, "host"), loadTLS(t, fixture, "client")
		ofStore := current(hostkey.Host)
		ofStore.ServerName = hostkey.NameFor("12ab")
		for what, err := range map[string]error{
			"its client to a current host":    handshake(t, client, current(hostkey.Client)),
			"its host to a current host":      handshake(t, host, current(hostkey.Host)),
			"a current host to its host":      handshake(t, current(hostkey.Host), host),
			"a host with a store to its host": handshake(t, ofStore, host),
		} {
			if err != nil {
				t.Errorf("%s: connect %s: %v", fixture, what, err)
			}
		}
		if handshake(t, client, current(hostkey.Host)) == nil {
			t.Errorf("%s: a current host accepts its client as a host", fixture)
		}
	}
}

// makeCertificates writes the files of a client and of a host, as zeoraid certificate names them.
func makeCertificates(t *testing.T, secrets hostkey.Secrets, to string) {
	t.Helper()
	trusted, err := secrets.Authorities(hostkey.Host)
	testutil.Must(t, err)
	for _, kind := range []hostkey.Kind{hostkey.Host, hostkey.Client} {
		own, err := secrets.Issue(kind, string(kind))
		testutil.Must(t, err)
		writeListing(t, filepath.Join(to, string(kind)+".pem"), []string{"# This key protects only test data.", string(own)})
		writeListing(t, filepath.Join(to, string(kind)+"-ca.pem"), []string{string(trusted)})
	}
}

// loadTLS returns a configuration for either end of a connection, from NAME.pem and NAME-ca.pem in dir.
func loadTLS(t *testing.T, dir, name string) *tls.Config {
	t.Helper()
	base := filepath.Join(dir, name)
	own, err := tls.LoadX509KeyPair(base+".pem", base+".pem")
	testutil.Must(t, err)
	trusted, err := os.ReadFile(base + "-ca.pem")
	testutil.Must(t, err)
	pool := x509.NewCertPool()
	pool.AppendCertsFromPEM(trusted)
	return &tls.Config{
		Certificates: []tls.Certificate{own}, RootCAs: pool, ClientCAs: pool, ClientAuth: tls.RequireAndVerifyClientCert,
		ServerName: "zeoraid.invalid", // clients have it in their configuration
	}
}

// handshake returns the errors of both ends of a TLS handshake.
func handshake(t *testing.T, client, server *tls.Config) error {
	t.Helper()
	l := listen(t)
	defer l.Close()
	dialed, err := net.Dial("tcp", l.Addr().String())
	testutil.Must(t, err)
	defer dialed.Close()
	accepted, err := l.Accept()
	testutil.Must(t, err)
	defer accepted.Close()
	deadline := time.Now().Add(time.Minute)
	testutil.Must(t, errors.Join(dialed.SetDeadline(deadline), accepted.SetDeadline(deadline)))
	served := make(chan error, 1)
	go func() { served <- tls.Server(accepted, server).Handshake() }()
	return errors.Join(tls.Client(dialed, client).Handshake(), <-served)
}
