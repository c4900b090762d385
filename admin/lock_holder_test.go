package admin_test

import (
	"crypto/tls"
	"crypto/x509"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/zeoserver"
)

func TestStatusHidesTheLockHolderLikeTheListOfClients(t *testing.T) {
	t.Parallel()
	const holder, token = "192.0.2.7:4711", "correct horse battery"
	certificate, _ := testutil.LoopbackCertificate(t)
	mutual := &tls.Config{Certificates: []tls.Certificate{certificate}, ClientAuth: tls.RequireAndVerifyClientCert, ClientCAs: x509.NewCertPool()}
	for name, c := range map[string]struct {
		token  string
		tls    *tls.Config
		header []string
		named  bool
	}{
		"an open server":          {named: true},
		"without the token":       {token: token},
		"with the token":          {token: token, header: []string{"Authorization", "Bearer " + token}, named: true},
		"without the certificate": {tls: mutual},
	} {
		r := newRig(t, func(cfg *admin.Config) {
			cfg.Token, cfg.TLS = c.token, c.tls
			cfg.Server = func() map[string]zeoserver.Status { return map[string]zeoserver.Status{"main": {LockHolder: holder}} }
		})
		if _, text := r.ask("GET", "/status", "", c.header...); !strings.Contains(text, `"waiting"`) || strings.Contains(text, holder) != c.named {
			t.Errorf("%s: %s", name, text)
		}
	}
}
