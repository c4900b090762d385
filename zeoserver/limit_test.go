package zeoserver_test

import (
	"crypto/tls"
	"net"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/access/hostkey"
	"github.com/zeoraid/raidstorage/internal/zeo/gatewayproto"
	"github.com/zeoraid/raidstorage/internal/zeo/readahead"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zeoserver"
)

const testSecret = "TheSecretOfTheTestsOfLimits"

func noError(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// serveCertified serves the storages "1" and "payroll" to the clients that have a certificate.
func serveCertified(t *testing.T, cfg zeoserver.Config) *server {
	t.Helper()
	config, err := hostkey.Secrets{testSecret}.TLS(hostkey.Client, hostkey.Limited)
	noError(t, err)
	l, err := tls.Listen("tcp", "127.0.0.1:0", config)
	noError(t, err)
	cfg.Storages = map[string]storage.Storage{"1": memstorage.New("one"), "payroll": memstorage.New("two")}
	return serveOn(t, cfg, l, nil).as(t, "app", hostkey.Limit{})
}

// as returns the server for clients that have a new certificate.
func (s *server) as(t *testing.T, name string, limit hostkey.Limit) *server {
	t.Helper()
	secrets := hostkey.Secrets{testSecret}
	config, err := secrets.TLS(hostkey.Host)
	noError(t, err)
	own, err := secrets.IssueClient(name, limit)
	noError(t, err)
	config.Certificates[0], err = tls.X509KeyPair(own, own)
	noError(t, err)
	return &server{s.Server, s.addr, s.log, func() (net.Conn, error) { return tls.Dial("tcp", s.addr, config) }}
}

// gateway registers as a gateway of storage "1". With follow, it returns the leader's reply to that.
func (s *server) gateway(t *testing.T, readOnly, follow bool) (c *client, leader gatewayproto.Followed) {
	t.Helper()
	c = s.dial(t, zeowire.Pickle)
	c.must("register", text(gatewayproto.Prefix+"1"), zeowire.Bool(readOnly))
	if follow {
		reply, _ := c.must(gatewayproto.MethodFollow, gatewayproto.Encode(gatewayproto.Follow{After: storage.MaxTID})).Items()
		noError(t, gatewayproto.Decode(reply[0], &leader))
	}
	return c, leader
}

// sideToken registers read-only, and returns the token for side channels.
func (s *server) sideToken(t *testing.T, name string) zeowire.Value {
	t.Helper()
	c := s.dial(t, zeowire.Pickle)
	c.must("register", text(name), zeowire.Bool(true))
	offer, _ := c.must("get_info").Get(readahead.InfoKey)
	items, _ := offer.Items()
	return items[1]
}

func TestLimitedClientUsesOnlyItsOwnStorages(t *testing.T) {
	t.Parallel()
	s := serveCertified(t, zeoserver.Config{})
	tenant := s.as(t, "tenant", hostkey.Limit{Storages: []string{"1", "removed"}})
	first := tenant.connect(t).commit(write{0, 0, "root"})
	view := "1@" + first.String()
	tenant.dial(t, zeowire.Pickle).must(readahead.AttachLoads, tenant.sideToken(t, view))
	tenant.dial(t, zeowire.Pickle).fails(zeowire.ClassStorage, readahead.AttachLoads, data("of another host"))

	nc, err := tenant.open()
	noError(t, err)
	probe := &client{t: t, nc: nc, frames: zeowire.NewFrameReader(nc, 0)}
	defer nc.Close()
	noError(t, probe.w.Raw(zeowire.RUOK()))
	probe.flush()
	_, err = probe.frames.Next()
	noError(t, err)
	status, err := probe.frames.Next()
	noError(t, err)
	gateway, leader := tenant.gateway(t, false, true)
	settings, _ := gateway.must(gatewayproto.MethodSettings).Bytes()
	for what, answer := range map[string]string{
		"ruok": string(status), "settings": string(settings), "follow": strings.Join(leader.Settings.Storages, " "),
		"register": tenant.dial(t, zeowire.Pickle).fails(zeowire.ClassValueError, "register", text("removed"), zeowire.Bool(true)).Error(),
	} {
		if strings.Contains(answer, "payroll") || !strings.Contains(answer, "1") {
			t.Errorf("%s: %s", what, answer)
		}
	}

	listed := make(chan []zeoserver.Client)
	go func() { listed <- s.Clients() }()
	m := gateway.message()
	for m.Name != gatewayproto.MethodClients {
		m = gateway.message()
	}
	request, _ := m.Args.Items()
	gateway.must(gatewayproto.MethodReport, request[0], gatewayproto.Encode([]zeoserver.Client{{Storage: "payroll", Certificate: "app"}}))
	for _, c := range <-listed {
		if c.Storage != "1" && c.Storage != view || c.Certificate != "tenant" {
			t.Errorf("the clients include %+v", c)
		}
	}
}
