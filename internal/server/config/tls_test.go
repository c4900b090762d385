package config_test

import (
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"fmt"
	"io"
	"log"
	"math/big"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/process/running"
	"github.com/zeoraid/raidstorage/internal/testkit/configtest"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// authority signs certificates.
type authority struct {
	*testutil.Certificate
	file string // the path of its certificate
}

func template(name string) x509.Certificate {
	return x509.Certificate{Subject: pkix.Name{CommonName: name}, DNSNames: []string{name}}
}

// issue writes name.pem with a certificate and its key, and returns the path. A nil issuer makes it
// self-signed. The key has the SEC 1 format; the tests of other packages use PKCS #8.
func issue(t testing.TB, dir, name string, tmpl x509.Certificate, issuer *testutil.Certificate) string {
	t.Helper()
	c, path := testutil.NewCertificate(t, tmpl, issuer), filepath.Join(dir, name+".pem")
	key, err := x509.MarshalECPrivateKey(c.Key)
	if err != nil {
		t.Fatal(err)
	}
	testutil.AppendPEM(t, path, "CERTIFICATE", c.Leaf.Raw)
	testutil.AppendPEM(t, path, "EC PRIVATE KEY", key)
	return path
}

func newAuthority(t testing.TB, dir, name string) *authority {
	t.Helper()
	tmpl := template(name)
	tmpl.IsCA, tmpl.BasicConstraintsValid, tmpl.KeyUsage = true, true, x509.KeyUsageCertSign
	a := &authority{testutil.NewCertificate(t, tmpl, nil), filepath.Join(dir, name+".pem")}
	testutil.AppendPEM(t, a.file, "CERTIFICATE", a.Leaf.Raw)
	return a
}

// sign makes name.pem with the certificate and the key.
func (a *authority) sign(t testing.TB, dir, name string) string {
	t.Helper()
	return issue(t, dir, name, template(name), a.Certificate)
}

// clientTLS parses the lines of a client's <ssl> section.
func clientTLS(t testing.TB, lines ...string) *config.TLS {
	t.Helper()
	c := configtest.Load(t, "<zeo>\naddress 1\n</zeo>\n<zeoclient 1>\nserver db.example:1\n<ssl>\n"+
		strings.Join(lines, "\n")+"\n</ssl>\n</zeoclient>\n", nil)
	return c.Storages[0].Kind.(*config.ZEOClient).TLS
}

func TestServersAskForCertificates(t *testing.T) {
	t.Parallel()
	dir := configtest.MakeDirs(t, "hashed")
	ca, other := newAuthority(t, dir, "ca"), newAuthority(t, dir, "other")
	server, client := ca.sign(t, dir, "db.example"), ca.sign(t, dir, "app.example")
	stranger := other.sign(t, dir, "stranger.example")
	data, err := os.ReadFile(ca.file)
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(dir, "hashed", "0123abcd.0"), data, 0o600); err != nil {
		t.Fatal(err)
	}

	ask := func(lines ...string) *config.TLS { return clientTLS(t, lines...) }
	for _, authenticate := range []string{ca.file, filepath.Join(dir, "hashed")} {
		c := configtest.Load(t, "<zeo>\naddress 127.0.0.1:0\n<ssl>\ncertificate "+server+"\nauthenticate "+authenticate+
			"\n</ssl>\n</zeo>\n<mappingstorage/>\n", nil)
		all, err := c.Server.Listen(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		l := all[0]
		t.Cleanup(func() { l.Close() })
		trust := "authenticate " + ca.file
		name := "server-hostname db.example"
		for what, test := range map[string]struct {
			tls  *config.TLS
			want string // in the client's or the server's error
		}{
			"right":                   {ask("certificate "+client, trust, name), ""},
			"right, by key":           {ask("certificate "+client, "key "+client, trust, name), ""},
			"no check of the name":    {ask("certificate "+client, trust, "check-hostname off"), ""},
			"wrong name":              {ask("certificate "+client, trust, "server-hostname x.example"), "db.example"},
			"strange server":          {ask("certificate "+client, "authenticate "+other.file, name), "unknown authority"},
			"strange server, no name": {ask("certificate "+client, "authenticate "+other.file, "check-hostname off"), "unknown authority"},
			"the system's":            {ask("certificate "+client, name), "unknown authority"},
			"strange client":          {ask("certificate "+stranger, trust, name), "didn't provide a certificate"},
		} {
			if got := handshake(t, l, test.tls); test.want == "" && got != "" || !strings.Contains(got, test.want) {
				t.Errorf("%s: %q, want %q", what, got, test.want)
			}
		}
	}
}

// handshake connects, and returns the errors of both sides.
func handshake(t testing.TB, l net.Listener, v *config.TLS) string {
	t.Helper()
	cfg, err := v.ClientConfig()
	if err != nil {
		t.Fatal(err)
	}
	served := make(chan error, 1)
	go func() {
		conn, err := l.Accept()
		if err == nil {
			err = conn.(*tls.Conn).HandshakeContext(t.Context())
			conn.Close()
		}
		served <- err
	}()
	conn, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	clientErr := tls.Client(conn, cfg).HandshakeContext(t.Context())
	conn.Close()
	serverErr := <-served
	switch {
	case clientErr != nil:
		return clientErr.Error()
	case serverErr != nil:
		return serverErr.Error()
	}
	return ""
}

func TestConfiguredSelfSignedCertificateIsTrusted(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	own := func(name string) string { return issue(t, dir, name, template(name), nil) }
	server, client, other := own("db.example"), own("app.example"), own("other.example")
	c := configtest.Load(t, "<zeo>\naddress 127.0.0.1:0\n<ssl>\ncertificate "+server+"\nauthenticate "+client+
		"\n</ssl>\n</zeo>\n<mappingstorage/>\n", nil)
	all, err := c.Server.Listen(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { all[0].Close() })
	trust, name := "authenticate "+server, "server-hostname db.example"
	if got := handshake(t, all[0], clientTLS(t, "certificate "+client, trust, name)); got != "" {
		t.Errorf("the named client: %s", got)
	}
	if got := handshake(t, all[0], clientTLS(t, "certificate "+client, trust, "check-hostname off")); got != "" {
		t.Errorf("the named client, without a check of the name: %s", got)
	}
	if got := handshake(t, all[0], clientTLS(t, "certificate "+other, trust, name)); got == "" {
		t.Error("another client was let in")
	}
}

func TestCertificatesAreCheckedWhenTheFileIsRead(t *testing.T) {
	t.Parallel()
	dir := configtest.MakeDirs(t, "empty", "bad")
	ca := newAuthority(t, dir, "ca")
	own := ca.sign(t, dir, "own")
	crl, err := x509.CreateRevocationList(rand.Reader, &x509.RevocationList{
		Number: big.NewInt(1), ThisUpdate: time.Now(), NextUpdate: time.Now().Add(time.Hour),
	}, withCRLSign(ca.Leaf), ca.Key)
	if err != nil {
		t.Fatal(err)
	}
	revoking := filepath.Join(dir, "revoking.pem")
	testutil.AppendPEM(t, revoking, "CERTIFICATE", ca.Leaf.Raw)
	testutil.AppendPEM(t, revoking, "X509 CRL", crl)
	testutil.AppendPEM(t, filepath.Join(dir, "bad", "00000000.0"), "CERTIFICATE", []byte("x"))
	testutil.AppendPEM(t, filepath.Join(dir, "nothing"), "X", nil)
	for what, lines := range map[string]string{
		"no such file":                 "certificate " + own + "\nauthenticate " + dir + "/none",
		"hashed names":                 "certificate " + own + "\nauthenticate " + dir + "/empty",
		"malformed certificate":        "certificate " + own + "\nauthenticate " + dir + "/bad",
		"contains no certificate":      "certificate " + own + "\nauthenticate " + dir + "/nothing",
		"revocation lists":             "certificate " + own + "\nauthenticate " + revoking,
		`failed to find "CERTIFICATE"`: "certificate " + dir + "/nothing\nauthenticate " + own,
		"rather than a key":            "certificate " + ca.file + "\nauthenticate " + own,
		"needs the key authenticate":   "certificate " + own,
	} {
		path := configtest.Write(t,
			map[string]string{"zeo.conf": "<zeo>\naddress 1\n<ssl>\n" + lines + "\n</ssl>\n</zeo>\n<mappingstorage/>\n"})
		_, err := config.Load(path, configtest.Env(nil))
		if err == nil || !strings.Contains(err.Error(), what) || !strings.Contains(err.Error(), "zeo.conf:3: ") {
			t.Errorf("%s: %v", what, err)
		}
	}
	path := configtest.Write(t, map[string]string{"zeo.conf": "<zeo>\naddress 1\n</zeo>\n<zeoclient 1>\nserver /a/b\n<ssl>\ncertificate " +
		own + "\n</ssl>\n</zeoclient>\n"})
	if _, err := config.Load(path, configtest.Env(nil)); err == nil ||
		!strings.Contains(err.Error(), "zeo.conf:6: <ssl> needs the key server-hostname") {
		t.Errorf("a Unix socket: %v", err)
	}
	if all, err := (config.Server{TLS: &config.TLS{Certificate: own}}).Listen(t.Context()); err == nil {
		t.Errorf("listens without authenticate: %v", all)
	}
}

func withCRLSign(c *x509.Certificate) *x509.Certificate {
	signing := *c
	signing.KeyUsage |= x509.KeyUsageCRLSign
	signing.SubjectKeyId = []byte{1}
	return &signing
}

// A server outlives its certificate, so a renewal must not need a restart.
func TestARenewedCertificateIsUsedAtOnce(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	old, ca := newAuthority(t, dir, "old"), newAuthority(t, dir, "ca")
	server, trusted := old.sign(t, dir, "db.example"), filepath.Join(dir, "trusted.pem")
	replace := func(from, to string) {
		t.Helper()
		data, err := os.ReadFile(from)
		if err == nil {
			err = os.WriteFile(to, data, 0o600)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	replace(old.file, trusted)
	c := configtest.Load(t,
		"<zeo>\naddress 127.0.0.1:0\n<ssl>\ncertificate "+server+"\nauthenticate "+trusted+"\n</ssl>\n</zeo>\n<mappingstorage/>\n", nil)
	listener := configtest.Serve(t, c)[0]
	connect := func(by *authority, client string) error {
		cfg, err := clientTLS(t, "certificate "+client, "authenticate "+by.file, "server-hostname db.example").ClientConfig()
		if err != nil {
			t.Fatal(err)
		}
		conn, err := tls.Dial("tcp", listener.Addr().String(), cfg)
		if err != nil {
			return err
		}
		defer conn.Close()
		_, err = conn.Read(make([]byte, 1)) // the server greets accepted clients
		return err
	}
	if err := connect(old, old.sign(t, dir, "first.example")); err != nil {
		t.Fatal(err)
	}
	replace(ca.sign(t, t.TempDir(), "db.example"), server)
	replace(ca.file, trusted)
	if err := connect(ca, ca.sign(t, dir, "second.example")); err != nil {
		t.Errorf("with new certificates: %v", err)
	}
	if err := os.WriteFile(server, nil, 0o600); err != nil { // the file is being rewritten
		t.Fatal(err)
	}
	if err := connect(ca, ca.sign(t, dir, "third.example")); err != nil {
		t.Errorf("while the new one is not whole: %v", err)
	}
}

// ZEO certificates were often made by hand, with the server's name only in the Common Name.
// Python's client accepts that, and so do we.
func TestAServerMayBeNamedByItsCommonName(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	ca := newAuthority(t, dir, "ca")
	old := template("localhost")
	old.DNSNames = nil
	server := issue(t, dir, "server", old, ca.Certificate)
	modern := ca.sign(t, dir, "db.example")

	port := func(certificate string) string {
		t.Helper()
		c := configtest.Load(t, "<zeo>\naddress 127.0.0.1:0\n<ssl>\ncertificate "+certificate+"\nauthenticate "+ca.file+"\n</ssl>\n</zeo>\n<mappingstorage/>\n", nil)
		_, port, _ := strings.Cut(configtest.Serve(t, c)[0].Addr().String(), ":")
		return port
	}
	client := "certificate " + ca.sign(t, dir, "app.example") + "\nauthenticate " + ca.file
	common, alternative := port(server), port(modern)
	for what, test := range map[string]struct{ server, more, says string }{
		"the common name":                                        {"localhost:" + common, "", ""},
		"the common name in server-hostname":                     {"127.0.0.1:" + common, "server-hostname localhost", ""},
		"an IP address without server-hostname":                  {"127.0.0.1:" + common, "", "server-hostname localhost"},
		"another name in server-hostname":                        {"localhost:" + common, "server-hostname db.example", "for localhost, not for db.example"},
		"a subject alternative name":                             {"127.0.0.1:" + alternative, "server-hostname db.example", ""},
		"a name that is not among the subject alternative names": {"localhost:" + alternative, "", "add to <ssl>: server-hostname db.example"},
		"any name with check-hostname off":                       {"localhost:" + alternative, "check-hostname off", ""},
	} {
		c := configtest.Load(t, "<zeo>\naddress 1\n</zeo>\n<zeoclient 1>\nserver "+test.server+"\nwait off\n<ssl>\n"+client+"\n"+test.more+"\n</ssl>\n</zeoclient>\n", nil)
		o, err := running.Open(t.Context(), c, nil)
		if err == nil {
			o.Close()
		}
		if test.says == "" && err != nil || test.says != "" && (err == nil || !strings.Contains(err.Error(), test.says)) {
			t.Errorf("%s: %v, want %q", what, err, test.says)
		}
	}
}

func TestWorldReadableKeyCausesAWarning(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	ca := newAuthority(t, dir, "ca")
	own := ca.sign(t, dir, "own")
	for mode, want := range map[os.FileMode]int{0o640: 0, 0o644: 1} {
		if err := os.Chmod(own, mode); err != nil {
			t.Fatal(err)
		}
		c := configtest.Load(t,
			"<zeo>\naddress 1\n<ssl>\ncertificate "+own+"\nauthenticate "+ca.file+"\n</ssl>\n</zeo>\n<mappingstorage/>\n", nil)
		if len(c.Warnings) != want || want > 0 && !strings.Contains(c.Warnings[0].Message, "chmod o= "+own) {
			t.Errorf("%v: %v", mode, c.Warnings)
		}
	}
}

// renewal is a client's certificate and CA files, and a server that accepts only their latest generation.
type renewal struct {
	cert, ca string
	server   atomic.Pointer[tls.Config]
}

func newRenewal(t *testing.T) *renewal {
	dir := t.TempDir()
	r := &renewal{cert: filepath.Join(dir, "client.pem"), ca: filepath.Join(dir, "ca.pem")}
	r.renew(t)
	return r
}

// renew replaces the CA and both certificates.
func (r *renewal) renew(t *testing.T) {
	t.Helper()
	dir := t.TempDir()
	ca := newAuthority(t, dir, "ca")
	for from, to := range map[string]string{ca.sign(t, dir, "client"): r.cert, ca.file: r.ca} {
		if err := os.Rename(from, to); err != nil {
			t.Fatal(err)
		}
	}
	file := ca.sign(t, dir, "localhost")
	own, err := tls.LoadX509KeyPair(file, file)
	if err != nil {
		t.Fatal(err)
	}
	pool := x509.NewCertPool()
	pool.AddCert(ca.Leaf)
	r.server.Store(&tls.Config{Certificates: []tls.Certificate{own}, ClientCAs: pool, ClientAuth: tls.RequireAndVerifyClientCert})
}

// serve starts a server that answers like an empty etcd, and returns its URL.
func (r *renewal) serve(t *testing.T) string {
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Connection", "close") // each request takes a handshake
		io.WriteString(w, "{}")
	}))
	server.Config.ErrorLog = log.New(io.Discard, "", 0)
	server.TLS = &tls.Config{GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) { return r.server.Load(), nil }}
	server.StartTLS()
	t.Cleanup(server.Close)
	_, port, _ := net.SplitHostPort(server.Listener.Addr().String())
	return "https://localhost:" + port
}

// check connects before a renewal, after it, and while the files are being rewritten.
func (r *renewal) check(t *testing.T, connect func() error) {
	t.Helper()
	if err := connect(); err != nil {
		t.Fatalf("before the renewal: %v", err)
	}
	r.renew(t)
	if err := connect(); err != nil {
		t.Fatalf("after the renewal: %v", err)
	}
	for _, file := range []string{r.cert, r.ca} {
		if err := os.Truncate(file, 10); err != nil {
			t.Fatal(err)
		}
	}
	if err := connect(); err != nil {
		t.Fatalf("with incomplete files: %v", err)
	}
}

func TestClientsReloadCertificatesAndCAs(t *testing.T) {
	t.Parallel()
	for name, build := range map[string]func(*config.TLS) (*tls.Config, error){
		"proxy":  (*config.TLS).ClientConfig,
		"leader": func(v *config.TLS) (*tls.Config, error) { return config.ClusterClientTLS(&config.Cluster{TLS: v}) },
		"ZEO client backend": func(v *config.TLS) (*tls.Config, error) {
			v.CheckHostname = true
			return config.ZEOClientTLS(&config.ZEOClient{TLS: v})
		},
	} {
		t.Run(name, func(t *testing.T) {
			r := newRenewal(t)
			tlsConfig, err := build(&config.TLS{Certificate: r.cert, Authenticate: r.ca})
			if err != nil {
				t.Fatal(err)
			}
			client, url := http.Client{Transport: &http.Transport{TLSClientConfig: tlsConfig}}, r.serve(t)
			r.check(t, func() error {
				response, err := client.Get(url)
				if err != nil {
					return err
				}
				return response.Body.Close()
			})
		})
	}
}

// loadEtcd loads a cluster with other keys for etcd.
func loadEtcd(t *testing.T, keys string) (*config.Config, error) {
	var lines []string
	for line := range strings.Lines(configtest.ClusterText()) {
		if !strings.HasPrefix(strings.TrimSpace(line), "etcd ") {
			lines = append(lines, line)
		}
		if strings.HasPrefix(line, "<cluster") {
			lines = append(lines, keys+"\n")
		}
	}
	return configtest.LoadHost(t, strings.Join(lines, ""), "one")
}

func TestEtcdClientCertificateIsPresentedAndReloaded(t *testing.T) {
	t.Parallel()
	r := newRenewal(t)
	c, err := loadEtcd(t, "etcd "+r.serve(t)+"\nlease 1m\netcd-ca "+r.ca+"\netcd-certificate "+r.cert+"\netcd-key "+r.cert)
	if err != nil {
		t.Fatal(err)
	}
	election, err := config.Election(c.Cluster)
	if err != nil {
		t.Fatal(err)
	}
	r.check(t, func() error {
		_, err := election.Leader(t.Context())
		return err
	})
}

func TestEtcdCertificateMistakesAreReported(t *testing.T) {
	t.Parallel()
	r := newRenewal(t)
	for want, keys := range map[string]string{
		"etcd-key: the key etcd-certificate is missing":   "etcd https://127.0.0.1:1\netcd-key " + r.cert,
		"etcd-certificate: no address in etcd begins":     "etcd http://127.0.0.1:1\netcd-certificate " + r.cert,
		"etcd-certificate: open " + r.cert + ".missing":   "etcd https://127.0.0.1:1\netcd-certificate " + r.cert + ".missing",
		"etcd-certificate: tls: found a certificate rath": "etcd https://127.0.0.1:1\netcd-certificate " + r.ca,
	} {
		if _, err := loadEtcd(t, keys); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

func TestMirrorOfZEOClientsIsServedAsConfigured(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	ca := newAuthority(t, dir, "ca")
	server, client := ca.sign(t, dir, "localhost"), ca.sign(t, dir, "app.example")
	socket := filepath.Join(testutil.ShortDir(t), "socket")
	behind := configtest.Load(t, fmt.Sprintf(`<zeo>
  address 127.0.0.1:0
  address %s
  <ssl>
    certificate %s
    authenticate %s
  </ssl>
</zeo>
<mappingstorage one/>
<mappingstorage two/>
`, socket, server, ca.file), nil)
	tcp := configtest.Serve(t, behind)[0].Addr()
	front := configtest.Load(t, fmt.Sprintf(`<zeo>
  address 127.0.0.1:0
</zeo>
<raidstorage main>
  <zeoclient 1>
    server %s
    storage one
    <ssl>
      certificate %s
      authenticate %s
      server-hostname localhost
    </ssl>
  </zeoclient>
  <zeoclient 2>
    server %s
    storage two
    <ssl>
      certificate %[2]s
      authenticate %[3]s
      check-hostname off
    </ssl>
  </zeoclient>
</raidstorage>
`, tcp, client, ca.file, socket), nil)
	application := configtest.Load(t, fmt.Sprintf("<zeo>\naddress 1\n</zeo>\n<zeoclient 1>\nserver %s\nstorage main\n</zeoclient>\n",
		configtest.Serve(t, front)[0].Addr()), nil)
	s := configtest.Open(t, application).Storages["1"]
	oid := configtest.Commit(t, s, "through all of it")
	configtest.CheckData(t, s, oid, "through all of it")
}
