package hostkey

import (
	"crypto/tls"
	"crypto/x509"
	"net/url"
	"reflect"
	"testing"
)

func TestLimitedCertificateOpensOnlyPortsThatEnforceIt(t *testing.T) {
	t.Parallel()
	secrets, limit := Secrets{old}, Limit{ReadOnly: true, Storages: []string{"1", "a&b=c #é%"}}
	own := must(secrets.IssueClient("report", limit))
	certificate := must(tls.X509KeyPair(own, own))
	if got := must(LimitOf(certificate.Leaf)); !reflect.DeepEqual(got, limit) {
		t.Errorf("the certificate states %+v", got)
	}
	client := must(secrets.TLS(Host))
	client.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &certificate, nil }
	for kind, want := range map[Kind]bool{Host: false, Client: false, Limited: true} {
		if err := handshake(t, must(secrets.TLS(kind)), client); (err == nil) != want {
			t.Errorf("a port for the kind %s: %v", kind, err)
		}
	}
}

func TestUnknownLimitsAreRefused(t *testing.T) {
	t.Parallel()
	for name, want := range map[string]*Limit{
		"zeoraid:limit?read-only=true&storage=1&storage=2": {ReadOnly: true, Storages: []string{"1", "2"}},
		"spiffe://example.org/app":                         {},
		"zeoraid:limit?storage=1&no-pack=true":             nil, "zeoraid:limit?read-only=yes": nil, "zeoraid:limit": nil, "zeoraid:limit?storage=%": nil,
	} {
		got, err := LimitOf(&x509.Certificate{URIs: []*url.URL{must(url.Parse(name))}})
		if (err != nil) != (want == nil) || want != nil && !reflect.DeepEqual(got, *want) {
			t.Errorf("%s: %+v, %v", name, got, err)
		}
	}
}
