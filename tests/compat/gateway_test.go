package compat

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/door"
	"github.com/zeoraid/raidstorage/internal/server/hosts/gateway"
	"github.com/zeoraid/raidstorage/internal/server/hosts/remote"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/internal/zeo/gatewayproto"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storagetest"
	"github.com/zeoraid/raidstorage/zeoclient"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// TestStandbyProtocol has a standby serve a client through the leader's cluster port. The listing holds
// what each side sent, and the test checks that the other side acted on it. While both stay the same,
// either side can be replaced by a released version.
func TestStandbyProtocol(t *testing.T) {
	t.Parallel()
	ctx, wire, names := t.Context(), &wiretap{}, symbols{}
	mirror := newQuicklySizedMirror(t)
	root := names.tid("ROOT", storagetest.Commit(t, mirror, map[raidstorage.OID]string{0: storagetest.Pickled("root", 1, 2)}))
	leader, leaderAddress := newGateway(t, gateway.Config{})
	port := remote.NewServer(remote.ServerConfig{
		Exporter: func(string) *remote.Exporter { return nil },
		Answer:   func(context.Context, string) (string, func(net.Conn)) { return "member", leader.Peers() },
		Status:   func() ([]byte, error) { return []byte(`{"version":1}`), nil },
	})
	l, served := listen(t), make(chan error, 1)
	go func() { served <- port.Serve(l) }()
	t.Cleanup(func() { testutil.Must(t, errors.Join(port.Close(), <-served)) })
	address := wire.listen(t, l.Addr().String())
	if status, err := remote.FetchStatus(ctx, address, nil); string(status) != `{"version":1}` {
		t.Errorf("the status is %q, %v", status, err)
	}
	fresh := func(context.Context, string) error { return nil }
	testutil.Must(t, leader.Lead(ctx, gateway.Leader{Term: 57, Storages: map[string]raidstorage.Storage{"main": mirror}, Fresh: fresh}))
	stepDown := sync.OnceFunc(func() { testutil.Must(t, leader.StepDown(context.Background())) })
	defer stepDown()

	var partitioned atomic.Bool
	closed := func() (raidstorage.Storage, func() bool) { return nil, nil }
	standby, standbyAddress := newGateway(t, gateway.Config{
		Leaders:  func() ([]string, error) { return []string{address}, nil },
		Replicas: map[string][]gateway.Replica{"main": {{Name: "unknown", Hold: closed}, {Name: "b", Hold: closed}}},
		Client: zeoclient.Options{Label: "two", TempDir: t.TempDir(), Dial: func(ctx context.Context, _, address string) (net.Conn, error) {
			if partitioned.Load() {
				return nil, errors.New("the network is partitioned")
			}
			_, nc, err := remote.Ask(ctx, address, nil, "gateway")
			return nc, err
		}},
	})
	eventually(t, "the standby to serve", standby.Serving)
	client, direct := connect(t, standbyAddress, "app"), connect(t, leaderAddress, "direct")
	useGateway(t, client, direct, names)

	// After a lost connection, the leader lists the missed transactions and the outcomes of finishes.
	partitioned.Store(true)
	wire.cut()
	missed := names.tid("MISSED", storagetest.Commit(t, direct, map[raidstorage.OID]string{300: storagetest.Pickled("missed")}))
	partitioned.Store(false)
	awaitTID(t, client, missed)
	checkReportedClient(t, leader.Server(), "two", names)
	testutil.Must(t, mirror.Pack(ctx, raidstorage.PackOptions{Through: root}))
	wire.awaitZEO(t, "gateway_state", fmt.Sprint("horizon = ", uint64(root)))
	stepDown()
	wire.awaitZEO(t, "gateway_state", "drained = true")
	// Whether the report during the step-down has the disconnected client again depends on timing.
	returned := regexp.MustCompile(`gateway_report: \[0\]\.(ID = "[a-z0-9]+"|(Commits|Conflicts) = 0)$`)
	keep(t, "standby-wire", slices.DeleteFunc(gatewayListing(t, wire, names), returned.MatchString))
}

// TestProxyProtocol is like TestStandbyProtocol for a caching proxy, which connects to the ZEO address
// and takes its settings from the server.
func TestProxyProtocol(t *testing.T) {
	t.Parallel()
	wire, names := &wiretap{}, symbols{}
	mirror := newQuicklySizedMirror(t)
	names.tid("ROOT", storagetest.Commit(t, mirror, map[raidstorage.OID]string{0: storagetest.Pickled("root", 1, 2)}))
	server, address := serveZEO(t, zeoserver.Config{
		Storages: map[string]raidstorage.Storage{"main": mirror}, InvalidationQueueSize: 77, InvalidationAge: time.Hour,
		TransactionTimeout: time.Minute, MaxFrameBytes: 1 << 20, RefuseReadOnlyPack: true, AllowPython2: true,
	})
	useGateway(t, connect(t, serveProxy(t, wire.listen(t, address)), "app"), connect(t, address, "direct"), names)
	checkReportedClient(t, server, "proxy", names)
	keep(t, "proxy-wire", gatewayListing(t, wire, names))
}

// TestKeptVoteProtocol has a gateway lose its link between a vote and its finish. The listing holds
// the messages with which it claims and finishes the vote.
func TestKeptVoteProtocol(t *testing.T) {
	t.Parallel()
	ctx, wire, mirror := t.Context(), &wiretap{}, newMirror(t)
	_, address := serveZEO(t, zeoserver.Config{Storages: map[string]raidstorage.Storage{"main": mirror}})
	txn, err := connect(t, serveProxy(t, wire.listen(t, address)), "app").Begin(ctx, raidstorage.Meta{})
	testutil.Must(t, err)
	testutil.Must(t, txn.Store(ctx, 0, 0, []byte(storagetest.Pickled("root"))))
	_, err = txn.Vote(ctx)
	testutil.Must(t, err)
	wire.cut()
	wire.awaitZEO(t, "gateway_follow", "kept = ")
	tid, err := txn.Finish(ctx)
	testutil.Must(t, err)
	awaitTID(t, mirror, tid)
	wire.awaitZEO(t, "gateway_end", "True")
	keep(t, "kept-vote-wire", only(`gateway_end: |gateway_follow: (votes|claims|kept) `, gatewayListing(t, wire, symbols{})))
}

// TestLastReportProtocol lists the report with which a gateway that stops releases a switchover from waiting for it.
func TestLastReportProtocol(t *testing.T) {
	t.Parallel()
	wire := &wiretap{}
	_, address := serveZEO(t, zeoserver.Config{Storages: map[string]raidstorage.Storage{"main": newMirror(t)}})
	address = wire.listen(t, address)
	var lines []string
	eventually(t, "the last report", func() bool { // a gateway that is short of processor time omits it
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		l, served := listen(t), make(chan error, 1)
		go func() { served <- door.Serve(ctx, l, door.Options{Servers: []string{address}, CacheBytes: 1 << 20}) }()
		testutil.Must(t, connect(t, l.Addr().String(), "app").Close())
		stop()
		testutil.Must(t, <-served)
		_, messages := wire.zeoMessages(t)
		for _, m := range messages {
			if m.fromClient && m.method == "gateway_report" {
				lines = append(lines, prefixed("gateway: "+m.kind+" gateway_report: ", symbols{}.lines(m.value))...)
			}
		}
		return len(lines) > 0
	})
	keep(t, "last-report-wire", lines)
}

// serveProxy runs a caching proxy for a server until the test ends, and returns its address.
func serveProxy(t *testing.T, server string) string {
	t.Helper()
	ctx, stop := context.WithCancel(t.Context())
	l, served := listen(t), make(chan error, 1)
	options := door.Options{Servers: []string{server}, CacheBytes: 1 << 20, Name: "proxy"}
	go func() { served <- door.Serve(ctx, l, options) }()
	t.Cleanup(func() {
		stop()
		testutil.Must(t, <-served)
	})
	return l.Addr().String()
}

// useGateway loads and commits with client, which is connected to a gateway. direct is a client of the leader.
func useGateway(t *testing.T, client, direct raidstorage.Storage, names symbols) {
	t.Helper()
	ctx := t.Context()
	if rev, err := client.LoadBefore(ctx, 0, raidstorage.MaxTID); err != nil || string(rev.Data) != storagetest.Pickled("root", 1, 2) {
		t.Fatalf("load the root: %+v, %v", rev, err)
	}
	_, err := client.NewOIDs(ctx, 1)
	testutil.Must(t, err)
	commit := func(name string, change func(raidstorage.Txn) error) (raidstorage.TID, error) {
		txn, err := client.Begin(ctx, raidstorage.Meta{User: []byte("jim"), Description: []byte(name)})
		testutil.Must(t, err)
		testutil.Must(t, change(txn))
		if _, err := txn.Vote(ctx); err != nil {
			testutil.Must(t, txn.Abort(ctx))
			return 0, err
		}
		tid, err := txn.Finish(ctx)
		return names.tid(name, tid), err
	}
	store := func(serial raidstorage.TID, text string) func(raidstorage.Txn) error {
		return func(txn raidstorage.Txn) error { return txn.Store(ctx, 1, serial, []byte(storagetest.Pickled(text))) }
	}
	first, err := commit("FIRST", store(0, "one"))
	testutil.Must(t, err)
	second, err := commit("SECOND", store(first, "two"))
	testutil.Must(t, err)
	if _, err := commit("STALE", store(first, "three")); !errors.As(err, new(*raidstorage.ConflictError)) {
		t.Errorf("a stale serial caused %v", err)
	}
	_, err = commit("UNDO", func(txn raidstorage.Txn) error { return txn.(raidstorage.UndoTxn).Undo(ctx, second) })
	testutil.Must(t, err)
	_, err = commit("BLOB", func(txn raidstorage.Txn) error {
		return txn.(raidstorage.BlobTxn).StoreBlob(ctx, 2, 0, []byte("\x80\x03cZODB.blob\nBlob\n.\x80\x03N."), strings.NewReader("a photo"))
	})
	testutil.Must(t, err)
	awaitTID(t, client, names.tid("DIRECT", storagetest.Commit(t, direct, map[raidstorage.OID]string{3: storagetest.Pickled("direct")})))
	same(t, "through the gateway", contents(t, client), contents(t, direct))
}

// checkReportedClient finds the client "app" of a gateway in the leader's list, and disconnects it.
func checkReportedClient(t *testing.T, leader *zeoserver.Server, host string, names symbols) {
	t.Helper()
	var app zeoserver.Client
	eventually(t, "the report of the gateway's client", func() bool {
		all := leader.Clients()
		i := slices.IndexFunc(all, func(c zeoserver.Client) bool { return c.Label == "app" && c.Host == host })
		if i >= 0 {
			app = all[i]
		}
		return i >= 0
	})
	if app.Commits != 4 || app.Conflicts != 1 {
		t.Errorf("the gateway reported %+v", app)
	}
	names[app.ID] = "CLIENT"
	eventually(t, "the disconnect", func() bool { // the leader waits only briefly for the gateway's answer
		_, err := leader.Disconnect(t.Context(), app.ID)
		return err == nil || !slices.ContainsFunc(leader.Clients(), func(c zeoserver.Client) bool { return c.ID == app.ID })
	})
}

// gatewayListing lists the gateway methods with their values, and the other ZEO methods with their types.
func gatewayListing(t *testing.T, wire *wiretap, names symbols) []string {
	t.Helper()
	handshakes, messages := wire.zeoMessages(t)
	lines := append(prefixed("handshake: ", handshakes), fmt.Sprint("a token modulo ", gatewayproto.Slots, " is its slot"))
	for _, m := range messages {
		for _, line := range (symbols{}).lines(m.value) {
			if id := regexp.MustCompile(`^(server|session|link) = "(.+)"$`).FindStringSubmatch(line); id != nil {
				names[id[2]] = strings.ToUpper(id[1])
			}
		}
	}
	calls := make(map[string][]string)
	for _, m := range messages {
		side := map[bool]string{true: "gateway", false: "leader"}[m.fromClient]
		head := fmt.Sprintf("%s: %s %s: ", side, m.kind, m.method)
		extension := strings.HasPrefix(m.method, "gateway_")
		if extension && (m.kind == "call" || m.kind == "one-way") {
			calls[side] = append(calls[side], m.method)
		}
		switch pairs, isDict := m.value.Pairs(); {
		case slices.Contains([]string{"info", "ping", "iterator_gc"}, m.method): // these depend on timing
		case m.kind == "error":
			items, _ := m.value.Items()
			lines = append(lines, head+items[0].String())
		case extension, m.method == "register", m.method == "invalidateTransaction":
			for _, line := range names.lines(m.value) {
				lines = append(lines, withoutVolatile(head+line))
			}
		case m.kind == "reply" && m.method == "new_oids": // their number is free to change
			lines = append(lines, head+strings.ReplaceAll(shape(m.value), ", bytes", "")+" repeated")
		case isDict:
			for pair := range slices.Chunk(pairs, 2) {
				lines = append(lines, head+"has "+pair[0].String())
			}
		default:
			lines = append(lines, head+shape(m.value))
		}
	}
	// A peer does not ignore a call that it does not know, so one more call changes these lines.
	for side, methods := range calls {
		lines = append(lines, side+": calls no other gateway method than "+strings.Join(slices.Compact(slices.Sorted(slices.Values(methods))), ", "))
	}
	return lines
}

// withoutVolatile replaces the values that depend on timing, or that one side chooses freely.
func withoutVolatile(line string) string {
	for _, r := range [][2]string{
		{`(token = |gateway_finish: \()\d+`, "${1}TOKEN"},
		{`((?:votes|kept) = \[|gateway_end: \()\d+`, "${1}TOKEN"},
		{`((?:addresses = \[|caller\.from = )"127\.0\.0\.1):\d+`, "$1:PORT"},
		{`(gateway_finish: \(.*, \d+), \d+\)`, "$1, BYTES)"},
		{`(gateway_clients|gateway_report): \(\d+`, "$1: (NUMBER"},
		{`(\.(Address|Connected) = )".*"`, "${1}TEXT"},
		{`(\.(Loads|LoadRate|CommitRate) = )[\d.e-]+$`, "${1}NUMBER"},
	} {
		line = regexp.MustCompile(r[0]).ReplaceAllString(line, r[1])
	}
	return line
}

// newMirror opens a mirror of the backends a and b until the test ends.
func newMirror(t *testing.T) *raidstorage.Mirror {
	t.Helper()
	return mirrorOf(t, memstorage.New("a"), memstorage.New("b"))
}

// quicklySizedMirror takes its size directly from a backend. A server reports a cached size if queries are slow, as
// those of a mirror are under the race detector, and the listings have the exact number of objects after each commit.
type quicklySizedMirror struct {
	*raidstorage.Mirror
	backend *memstorage.Storage
}

func (m quicklySizedMirror) Size(ctx context.Context) (objects, bytes int64, err error) {
	return m.backend.Size(ctx)
}

func newQuicklySizedMirror(t *testing.T) quicklySizedMirror {
	t.Helper()
	a := memstorage.New("a")
	return quicklySizedMirror{mirrorOf(t, a, memstorage.New("b")), a}
}

// mirrorOf opens a mirror of the stores, and closes them all when the test ends.
func mirrorOf(t *testing.T, stores ...*memstorage.Storage) *raidstorage.Mirror {
	t.Helper()
	cfg := raidstorage.Config{Membership: &raidstorage.MemoryRegister{}}
	for _, store := range stores {
		name := store.Name()
		t.Cleanup(func() { store.Close() })
		open := func(context.Context) (raidstorage.Storage, error) { return store.Another(name), nil }
		cfg.Backends = append(cfg.Backends, raidstorage.Backend{Name: name, Open: open})
	}
	m, err := raidstorage.Open(t.Context(), cfg)
	testutil.Must(t, err)
	t.Cleanup(func() { closeStored(t, m) })
	return m
}

// newGateway runs a gateway for the storage main until the test ends, and returns it with its address.
func newGateway(t *testing.T, cfg gateway.Config) (*gateway.Gateway, string) {
	t.Helper()
	l := listen(t)
	cfg.Storages, cfg.Timeout, cfg.Silence = []string{"main"}, time.Minute, time.Minute
	cfg.ZEO.TempDir, cfg.ZEO.Logger = t.TempDir(), slog.New(slog.NewTextHandler(t.Output(), nil))
	cfg.Listen = func(context.Context) ([]net.Listener, error) { return []net.Listener{l}, nil }
	g := gateway.New(cfg)
	t.Cleanup(func() {
		testutil.Must(t, g.Shutdown(context.Background()))
		l.Close()
	})
	return g, l.Addr().String()
}

// serveZEO runs a ZEO server until the test ends, and returns it with its address.
func serveZEO(t *testing.T, cfg zeoserver.Config) (*zeoserver.Server, string) {
	t.Helper()
	l := listen(t)
	return serveZEOOn(t, cfg, l), l.Addr().String()
}

// serveZEOOn runs a ZEO server on l until the test ends.
func serveZEOOn(t *testing.T, cfg zeoserver.Config, l net.Listener) *zeoserver.Server {
	t.Helper()
	cfg.TempDir = t.TempDir()
	server, err := zeoserver.New(cfg)
	testutil.Must(t, err)
	served := make(chan error, 1)
	go func() { served <- server.Serve(l) }()
	t.Cleanup(func() {
		testutil.Must(t, server.Close())
		<-served
	})
	return server
}

// connect returns a client of the storage main, which is closed when the test ends.
func connect(t *testing.T, address, label string) *zeoclient.Storage {
	t.Helper()
	return connectStorage(t, address, "main", label)
}

// connectStorage is like [connect], for any storage.
func connectStorage(t *testing.T, address, storage, label string) *zeoclient.Storage {
	t.Helper()
	s, err := zeoclient.Open(t.Context(), zeoclient.Options{Addresses: []string{address}, Storage: storage, Label: label, TempDir: t.TempDir()})
	testutil.Must(t, err)
	t.Cleanup(func() { s.Close() })
	return s
}

// awaitTID waits until tid is the last transaction of s.
func awaitTID(t *testing.T, s raidstorage.Storage, tid raidstorage.TID) {
	t.Helper()
	eventually(t, "transaction "+tid.String(), func() bool {
		last, err := s.LastTID(t.Context())
		return err == nil && last == tid
	})
}
