package hostkey

import (
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

const old, next = "AAAAAAAAAAAAAAAAAAAAAAAAAA", "BBBBBBBBBBBBBBBBBBBBBBBBBB"

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func handshake(t *testing.T, server, client *tls.Config) error {
	l := must(tls.Listen("tcp", "127.0.0.1:0", server))
	defer l.Close()
	c := tls.Client(must(net.Dial("tcp", l.Addr().String())), client)
	defer c.Close()
	s := must(l.Accept()).(*tls.Conn)
	defer s.Close()
	accepted := make(chan error)
	go func() { accepted <- s.HandshakeContext(t.Context()) }()
	return errors.Join(c.HandshakeContext(t.Context()), <-accepted)
}

func TestWhichPeersAreAccepted(t *testing.T) {
	t.Parallel()
	host := func(s ...string) *tls.Config { return must(Secrets(s).TLS(Host)) }
	application := func(s ...string) *tls.Config {
		c, own := host(s...), must(Secrets(s).Issue(Client, "app"))
		c.Certificates = []tls.Certificate{must(tls.X509KeyPair(own, own))}
		return c
	}
	zeo := must(Secrets{old}.TLS(Client))
	anonymous := host(old)
	anonymous.Certificates = nil
	for name, test := range map[string]struct {
		server, client *tls.Config
		accepted       bool
	}{
		"same secret":               {host(old), host(old), true},
		"other secret":              {host(old), host(next), false},
		"rotation, first step":      {host(old), host(old, next), true},
		"rotation, second step":     {host(old, next), host(next, old), true},
		"rotation, third step":      {host(next, old), host(next), true},
		"rotation, skipped step":    {host(old), host(next, old), false},
		"no certificate":            {host(old), anonymous, false},
		"client at a host's port":   {host(old), application(old), false},
		"client at the ZEO port":    {zeo, application(old), true},
		"client with a foreign key": {zeo, application(next, old), false},
	} {
		if err := handshake(t, test.server, test.client); (err == nil) != test.accepted {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// Issued certificates and hosts of other versions depend on the derivation.
func TestAuthoritiesDoNotChangeBetweenVersions(t *testing.T) {
	t.Parallel()
	for kind, want := range map[Kind]string{Host: "4abc21c8a605445f", Client: "15c04dd9ea227352"} {
		c, _, err := authority(old, kind)
		if err != nil {
			t.Fatal(err)
		}
		sum := sha256.Sum256(slices.Concat(c.RawSubject, c.SubjectKeyId, must(x509.MarshalPKIXPublicKey(c.PublicKey))))
		if got := fmt.Sprintf("%x", sum[:8]); got != want {
			t.Errorf("the %s authority has the digest %s, want %s", kind, got, want)
		}
	}
}

func TestRead(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]string{
		"\ufeff" + old + " \r\n\r\n# next\r\n" + next: old + " " + next,
		"":                          "must contain 1 to 8 secrets",
		strings.Repeat(old+"\n", 9): "must contain 1 to 8 secrets",
		old + "\nhunter2":           ":2: a secret must be",
		old + " " + next:            ":1: a secret must be",
	} {
		path := filepath.Join(t.TempDir(), "secret")
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		secrets, err := Read(path)
		if err == nil && strings.Join(secrets, " ") != want || err != nil && (!strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "hunter2")) {
			t.Errorf("%q: %v, %v; want %s", text, secrets, err, want)
		}
	}
}
