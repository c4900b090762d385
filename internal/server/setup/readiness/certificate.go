package readiness

import (
	"bytes"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage/internal/access/secretfile"
)

const (
	// expiryNotice is the longest notice. It is also at most a quarter of the life, because ACME clients
	// renew when a third is left.
	expiryNotice = 21 * 24 * time.Hour
	// A certificate that is valid for at most shortLife is renewed by a program. It is reported only in
	// the last fifth of its life.
	shortLife = 3 * 24 * time.Hour
)

// Credentials are the certificates of one end of a TLS connection.
type Credentials struct {
	certFile, caPath   string
	chain, authorities []*x509.Certificate
}

// ReadCredentials reads a certificate file, and a file or directory of CAs. Each may be "". It skips what
// it cannot read, because loading the TLS configuration reports that.
func ReadCredentials(certFile, caPath string) Credentials {
	c := Credentials{certFile, caPath, readCertificates(certFile), readCertificates(caPath)}
	entries, _ := os.ReadDir(caPath)
	for _, e := range entries {
		if hashed, _ := filepath.Match("????????.[0-9]*", e.Name()); hashed {
			c.authorities = append(c.authorities, readCertificates(filepath.Join(caPath, e.Name()))...)
		}
	}
	return c
}

func readCertificates(path string) (all []*x509.Certificate) {
	text, _ := secretfile.Read(path)
	for block, rest := pem.Decode([]byte(text)); block != nil; block, rest = pem.Decode(rest) {
		if c, err := x509.ParseCertificate(block.Bytes); err == nil {
			all = append(all, c)
		}
	}
	return all
}

// issuers returns the CAs that vouch for the chain.
func (c Credentials) issuers() (all []*x509.Certificate) {
	for _, ca := range c.authorities {
		vouched := func(v *x509.Certificate) bool {
			return v.Equal(ca) || bytes.Equal(v.RawIssuer, ca.RawSubject) && v.CheckSignatureFrom(ca) == nil
		}
		if slices.ContainsFunc(c.chain, vouched) {
			all = append(all, ca)
		}
	}
	return all
}

// Trusted reports whether one of the CAs vouches for the certificate.
func (c Credentials) Trusted() bool { return len(c.issuers()) > 0 }

// CheckDates returns an error if the certificate or its CA is invalid at now, or will be soon. A bundle may
// hold retired CAs, so only the last one to expire counts: of the issuers, or else of all.
func (c Credentials) CheckDates(now time.Time) error {
	for _, v := range c.chain {
		if err := checkDates(v, c.certFile, now); err != nil {
			return err
		}
	}
	needed := c.issuers()
	if needed == nil {
		needed = slices.Clone(c.authorities)
	}
	slices.SortFunc(needed, func(a, b *x509.Certificate) int { return a.NotAfter.Compare(b.NotAfter) })
	var err error
	for _, ca := range needed {
		if err = checkDates(ca, c.caPath, now); err == nil {
			break
		}
	}
	return err
}

func checkDates(c *x509.Certificate, path string, now time.Time) error {
	const layout = "2006-01-02 15:04 UTC"
	life := c.NotAfter.Sub(c.NotBefore)
	notice := min(expiryNotice, life/4)
	if life <= shortLife {
		notice = life / 5
	}
	switch end := c.NotAfter.UTC().Format(layout); {
	case now.Before(c.NotBefore):
		return fmt.Errorf("a certificate in %q is not valid before %s; check the clock", path, c.NotBefore.UTC().Format(layout))
	case now.After(c.NotAfter):
		return fmt.Errorf("a certificate in %q expired on %s, so new connections fail; renew it", path, end)
	case now.Add(notice).After(c.NotAfter):
		return fmt.Errorf("a certificate in %q expires on %s; renew it", path, end)
	}
	return nil
}
