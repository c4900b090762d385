//go:build long

package main

import (
	"crypto/x509"
	"os"
	"testing"

	"golang.org/x/crypto/x509roots/fallback/bundle"
)

func TestPublicAuthoritiesAreTrustedWithoutSystemCertificates(t *testing.T) {
	if ranInChild(t) {
		return
	}
	d := t.TempDir()
	if err := os.Symlink(d+"/missing", d+"/ca-bundle.crt"); err != nil { // as when Red Hat's directory is mounted
		t.Fatal(err)
	}
	t.Setenv("SSL_CERT_DIR", d)
	t.Setenv("SSL_CERT_FILE", d+"/missing")
	for root := range bundle.Roots() {
		public, err := x509.ParseCertificate(root.Certificate)
		if err == nil && root.Constraint == nil {
			_, err = public.Verify(x509.VerifyOptions{CurrentTime: public.NotBefore})
		}
		if err != nil {
			t.Fatal(err)
		}
	}
}
