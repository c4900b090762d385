//go:build interop

package interop_test

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/setup/hostaddr"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// The addresses of an isolated machine with two networks.
const privateIP, publicIP = "192.0.2.1", "203.0.113.1"

// isolateWithNetworks is like isolate. The machine then has privateIP in the subnet 192.0.2.0/24, and publicIP,
// from which it routes to 198.51.100.0/24.
func isolateWithNetworks(t *testing.T) bool {
	t.Helper()
	if !isolate(t) {
		return false
	}
	for _, line := range []string{
		"link set lo up", "address add " + privateIP + "/24 dev lo", "address add " + publicIP + " dev lo",
		"route add 198.51.100.0/24 dev lo src " + publicIP,
	} {
		must(t, "", "ip", strings.Fields(line)...)
	}
	return true
}

// wantReach checks at which of the machine's addresses l accepts connections, and closes it.
func wantReach(t *testing.T, what string, l net.Listener, want ...string) {
	t.Helper()
	defer l.Close()
	var got []string
	for _, ip := range []string{privateIP, publicIP, "127.0.0.1", "::1"} {
		if conn, err := net.Dial("tcp", config.Address{Host: ip, Port: l.Addr().(*net.TCPAddr).Port}.String()); err == nil {
			got = append(got, ip)
			conn.Close()
		}
	}
	if fmt.Sprint(got) != fmt.Sprint(want) {
		t.Errorf("%s: %v is reached at %v, want %v", what, l.Addr(), got, want)
	}
}

// loadHost loads the file of the first host of a cluster. Its own name resolves to loopback, as on Debian.
func loadHost(t *testing.T, listen, own, keys string) (context.Context, *config.Config) {
	t.Helper()
	dir := t.TempDir()
	text := fmt.Sprintf("<zeo>\naddress %s:8100\n</zeo>\n<admin>\naddress %[1]s:8180\n</admin>\n"+
		"<cluster>\netcd http://127.0.0.1:1\n%s\n<host one>\naddress %s:8200\n</host>\n<host two>\naddress two.test:8200\n</host>\n</cluster>\n"+
		"<raidstorage 1>\n<filestorage a>\nhost one\npath %s/Data.fs\n</filestorage>\n"+
		"<filestorage b>\nhost two\npath %[4]s/Data.fs\n</filestorage>\n</raidstorage>\n", listen, keys, own, dir)
	path := filepath.Join(dir, "zeoraid.conf")
	testutil.Must(t, os.WriteFile(path, []byte(text), 0o600))
	cfg, err := config.Load(path, config.Options{Host: "one"})
	testutil.Must(t, err)
	var names hostaddr.Cache
	names.Restore(hostaddr.Table{"one.test": {netip.MustParseAddr("127.0.1.1")}, "two.test": {netip.MustParseAddr("192.0.2.2")}})
	return hostaddr.With(t.Context(), &names), cfg
}

func TestPortsOpenOnlyTheConfiguredNetworks(t *testing.T) {
	t.Parallel()
	if !isolateWithNetworks(t) {
		return
	}
	const limit = "own-address-only true"
	ipv4 := []string{privateIP, publicIP, "127.0.0.1"}
	everywhere := []string{privateIP, publicIP, "127.0.0.1", "::1"}
	private := []string{privateIP, "127.0.0.1"}
	try := func(what, listen, own, keys string, want ...string) {
		ctx, cfg := loadHost(t, listen, own, keys)
		zeo, err := cfg.Server.Listen(ctx)
		testutil.Must(t, err)
		wantReach(t, what, zeo[0], want...)
		l, err := cfg.Admin.Listen(ctx)
		testutil.Must(t, err)
		wantReach(t, what, l, want...)
	}
	try("IPv4", "0.0.0.0", privateIP, "", ipv4...)
	try("both families", "[::]", privateIP, "", everywhere...)
	try("the own address", "0.0.0.0", privateIP, limit, private...)
	try("the own address, and both loopbacks", "[::]", privateIP, limit, privateIP, "127.0.0.1", "::1")
	try("a given address", publicIP, privateIP, limit, publicIP)
	try("a name for loopback", "0.0.0.0", "one.test", limit, private...)
	try("a cluster port on all interfaces", "0.0.0.0", privateIP, limit+"\nlisten 0.0.0.0", private...)
	try("NAT", "0.0.0.0", "198.51.100.1", limit+"\nlisten "+privateIP, private...)
	try("one machine", "0.0.0.0", "127.0.0.1", limit, "127.0.0.1")

	ctx, cfg := loadHost(t, "0.0.0.0", privateIP, "listen 0.0.0.0")
	l, err := config.ListenForHosts(ctx, cfg.Cluster)
	testutil.Must(t, err)
	wantReach(t, "the cluster port", l, everywhere...)

	must(t, "", "ip", "address", "del", "::1", "dev", "lo")
	try("no IPv6", "[::]", privateIP, "", ipv4...)
	try("the own address without IPv6", "[::]", privateIP, limit, private...)
}

// The private network may come up after the server, and the route to it then leads through the public one.
func TestAHostWithoutItsAddressOpensNoOther(t *testing.T) {
	t.Parallel()
	if !isolateWithNetworks(t) {
		return
	}
	must(t, "", "ip", "address", "del", privateIP+"/24", "dev", "lo")
	must(t, "", "ip", "route", "add", "192.0.2.0/24", "dev", "lo", "src", publicIP)
	for _, own := range []string{privateIP, "one.test"} {
		ctx, cfg := loadHost(t, "0.0.0.0", own, "own-address-only true\nlisten 0.0.0.0")
		l, err := cfg.Admin.Listen(ctx)
		if err == nil {
			t.Errorf("host %s listens at %v", own, l.Addr())
			l.Close()
		} else if !strings.Contains(err.Error(), "set listen in <cluster>") {
			t.Errorf("host %s: the error has no remedy: %v", own, err)
		}
	}
}

// The image has such a file, and a container may lack ::1.
func TestCommandsFindAServerOnAllAddressesWithoutIPv6(t *testing.T) {
	t.Parallel()
	if !isolateWithNetworks(t) {
		return
	}
	dir := t.TempDir()
	text := "<zeo>\naddress [::]:8100\n</zeo>\n<admin>\naddress [::]:8180\ntoken-file " + dir + "/token\n</admin>\n<mappingstorage 1/>\n"
	testutil.Must(t, os.WriteFile(dir+"/zeo.conf", []byte(text), 0o600))
	testutil.Must(t, os.WriteFile(dir+"/token", []byte(strings.Repeat("t", 32)), 0o600))
	r := serve(t.Context(), t, "-config", dir+"/zeo.conf")
	must(t, dir, r.program, "reload", "-config", "zeo.conf", "-admin", "[::1]:8180")
	must(t, "", "ip", "address", "del", "::1", "dev", "lo")
	must(t, dir, r.program, "reload", "-config", "zeo.conf")
	must(t, dir, r.program, "reload", "-config", "zeo.conf", "-admin", "127.0.0.1:8180")
}

func TestTheTokenGoesInClearTextOnlyToLoopback(t *testing.T) {
	t.Parallel()
	if !isolateWithNetworks(t) {
		return
	}
	const token = "the-token-of-the-live-server"
	var received testutil.Buffer
	// Like a reverse proxy, it takes no proof.
	record := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		io.WriteString(&received, r.Header.Get("Authorization"))
		w.WriteHeader(http.StatusUnauthorized)
	})
	serveAt := func(ip string, handler http.Handler) *httptest.Server {
		l, err := net.Listen("tcp", ip+":0")
		testutil.Must(t, err)
		s := &httptest.Server{Listener: l, Config: &http.Server{Handler: handler}}
		t.Cleanup(s.Close)
		return s
	}
	remote, local := serveAt(privateIP, record), serveAt("127.0.0.1", record)
	remote.Start()
	local.Start()
	testutil.Must(t, os.Setenv("HTTP_PROXY", local.URL)) // this process runs no other test

	_, err := admin.Client{URL: remote.URL, Token: token}.Reload(t.Context(), true, nil)
	if err == nil || !strings.Contains(err.Error(), "the token was not sent") {
		t.Errorf("the refusal is not explained: %v", err)
	}
	redirect := serveAt("127.0.0.1", http.RedirectHandler(local.URL, http.StatusTemporaryRedirect))
	redirect.StartTLS()
	secure := redirect.Client().Transport.(*http.Transport).TLSClientConfig
	if _, err := (admin.Client{URL: redirect.URL, Token: token, TLS: secure}).Reload(t.Context(), true, nil); err == nil {
		t.Error("a redirect counts as a result")
	}
	if got := received.String(); got != "" {
		t.Fatalf("the network has carried %q", got)
	}
	_, _ = admin.Client{URL: local.URL, Token: token}.Reload(t.Context(), true, nil) // the handler refuses it
	if got := received.String(); got != "Bearer "+token {
		t.Errorf("a reverse proxy on loopback has received %q", got)
	}
}
