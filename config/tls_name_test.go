package config_test

import (
	"crypto/rand"
	"crypto/x509"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// Certificates for ZEO were often made by hand, with the name of the server as Common Name
// alone. Python's client takes them for that name, and so do we.
func TestAServerMayBeNamedByItsCommonName(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	ca, key := newAuthority(t, dir, "ca"), newKey(t)
	old := template("localhost")
	old.DNSNames = nil
	der, err := x509.CreateCertificate(rand.Reader, old, ca.cert, &key.PublicKey, ca.key)
	if err != nil {
		t.Fatal(err)
	}
	keyDER, err := x509.MarshalECPrivateKey(key)
	if err != nil {
		t.Fatal(err)
	}
	server := filepath.Join(dir, "server.pem")
	writePEM(t, server, "CERTIFICATE", der)
	writePEM(t, server, "EC PRIVATE KEY", keyDER)
	modern := ca.sign(t, dir, "db.example")

	port := func(certificate string) string {
		t.Helper()
		c := load(t, "<zeo>\naddress 127.0.0.1:0\n<ssl>\ncertificate "+certificate+"\nauthenticate "+ca.file+"\n</ssl>\n</zeo>\n<mappingstorage/>\n", nil)
		_, port, _ := strings.Cut(serve(t, c)[0].Addr().String(), ":")
		return port
	}
	client := "certificate " + ca.sign(t, dir, "app.example") + "\nauthenticate " + ca.file
	common, alternative := port(server), port(modern)
	for what, test := range map[string]struct{ server, more, says string }{
		"its name":               {"localhost:" + common, "", ""},
		"its name, given":        {"127.0.0.1:" + common, "server-hostname localhost", ""},
		"its address":            {"127.0.0.1:" + common, "", "server-hostname localhost"},
		"another name":           {"localhost:" + common, "server-hostname db.example", "for localhost, not for db.example"},
		"a name that it has":     {"127.0.0.1:" + alternative, "server-hostname db.example", ""},
		"a name that it has not": {"localhost:" + alternative, "", "add to <ssl>: server-hostname db.example"},
		"whoever signed it":      {"localhost:" + alternative, "check-hostname off", ""},
	} {
		c := load(t, "<zeo>\naddress 1\n</zeo>\n<zeoclient 1>\nserver "+test.server+"\nwait off\n<ssl>\n"+client+"\n"+test.more+"\n</ssl>\n</zeoclient>\n", nil)
		o, err := c.Open(t.Context(), nil)
		if err == nil {
			o.Close()
		}
		if test.says == "" && err != nil || test.says != "" && (err == nil || !strings.Contains(err.Error(), test.says)) {
			t.Errorf("%s: %v, want %q", what, err, test.says)
		}
	}
}

func TestAKeyThatEverybodyReadsIsWarnedOf(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	ca := newAuthority(t, dir, "ca")
	own := ca.sign(t, dir, "own")
	for mode, want := range map[os.FileMode]int{0o640: 0, 0o644: 1} {
		if err := os.Chmod(own, mode); err != nil {
			t.Fatal(err)
		}
		c := load(t, "<zeo>\naddress 1\n<ssl>\ncertificate "+own+"\nauthenticate "+ca.file+"\n</ssl>\n</zeo>\n<mappingstorage/>\n", nil)
		if len(c.Warnings) != want || want > 0 && !strings.Contains(c.Warnings[0].Message, "chmod o= "+own) {
			t.Errorf("%v: %v", mode, c.Warnings)
		}
	}
}
