package hostkey

import (
	"cmp"
	"crypto/x509"
	"fmt"
	"net/url"
	"slices"
)

// Limit restricts a ZEO client. The zero value allows everything.
type Limit struct {
	ReadOnly bool
	Storages []string // if not empty, the only storages that the client reaches
}

// A certificate states its limit in a subject alternative name, such as
// zeoraid:limit?read-only=true&storage=1. Issued certificates keep this form forever.
const (
	limitScheme, limitName  = "zeoraid", "limit"
	readOnlyKey, storageKey = "read-only", "storage"
)

// IsZero reports whether l allows everything.
func (l Limit) IsZero() bool { return !l.ReadOnly && len(l.Storages) == 0 }

// Reaches reports whether l allows the configured storage with this name.
func (l Limit) Reaches(storage string) bool {
	return len(l.Storages) == 0 || slices.Contains(l.Storages, storage)
}

// IssueClient is like Issue for a ZEO client. Unless limit is zero, the certificate comes from the
// authority [Limited], which the versions that would ignore the limit do not trust (rule J13).
func (s Secrets) IssueClient(name string, limit Limit) ([]byte, error) {
	if limit.IsZero() {
		return s.Issue(Client, name)
	}
	query := url.Values{storageKey: limit.Storages}
	if limit.ReadOnly {
		query.Set(readOnlyKey, "true")
	}
	c := template(name)
	c.URIs = []*url.URL{{Scheme: limitScheme, Opaque: limitName, RawQuery: query.Encode()}}
	return s.sign(Limited, c)
}

// NameOf returns the name under which the audit trail lists the owner of a certificate from any authority.
func NameOf(c *x509.Certificate) string {
	return cmp.Or(slices.Concat([]string{c.Subject.CommonName}, c.EmailAddresses, c.DNSNames, []string{"serial " + c.SerialNumber.Text(16)})...)
}

// LimitOf returns the limit that a certificate states. It fails for one that this version cannot enforce.
func LimitOf(c *x509.Certificate) (limit Limit, err error) {
	for _, u := range c.URIs {
		if u.Scheme != limitScheme || u.Opaque != limitName {
			continue
		}
		query, err := url.ParseQuery(u.RawQuery)
		understood := err == nil && len(query) > 0 && limit.IsZero()
		for key, values := range query {
			switch {
			case key == readOnlyKey && slices.Equal(values, []string{"true"}):
				limit.ReadOnly = true
			case key == storageKey:
				limit.Storages = values
			default:
				understood = false
			}
		}
		if !understood {
			return Limit{}, fmt.Errorf("certificate %q has a limit that this version cannot enforce: %q", c.Subject.CommonName, u.RawQuery)
		}
	}
	return limit, nil
}
