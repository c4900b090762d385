package remote_test

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/internal/base/progress"
	"github.com/zeoraid/raidstorage/internal/server/hosts/remote"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
	"github.com/zeoraid/raidstorage/zeoclient"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// serve serves the exporters by name until the test ends, and returns the address.
func serve(t testing.TB, wrap func(net.Listener) net.Listener, exporters map[string]*remote.Exporter) string {
	t.Helper()
	return serveWithLogger(t, wrap, exporters, nil)
}

// serveWithLogger is like serve, with a logger.
func serveWithLogger(t testing.TB, wrap func(net.Listener) net.Listener, exporters map[string]*remote.Exporter, logger *slog.Logger) string {
	t.Helper()
	p := remote.NewServer(remote.ServerConfig{
		Exporter: func(member string) *remote.Exporter { return exporters[member] },
		ZEO:      zeoserver.Config{TempDir: t.TempDir(), Logger: logger},
	})
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	address := l.Addr().String()
	if wrap != nil {
		l = wrap(l)
	}
	served := make(chan error, 1)
	go func() { served <- p.Serve(l) }()
	t.Cleanup(func() {
		if err := errors.Join(p.Close(), <-served); err != nil {
			t.Error(err)
		}
	})
	return address
}

// dialOptions returns the options of a leader whose term is always confirmed.
func dialOptions(t testing.TB, address string, term uint64) remote.DialOptions {
	return remote.DialOptions{
		Address: address, Member: "main/a", Host: "one", Term: term,
		Confirm: func(context.Context) error { return nil },
		Client:  zeoclient.Options{TempDir: t.TempDir()},
	}
}

// dial returns a remote backend that is closed after the test.
func dial(t testing.TB, o remote.DialOptions) raidstorage.Storage {
	t.Helper()
	s, err := remote.Dial(t.Context(), o)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := s.Close(); err != nil {
			t.Error(err)
		}
	})
	return s
}

// remoteCapabilities are the capabilities of a ZEO server.
const remoteCapabilities = storagetest.All &^ storagetest.Truncater &^ storagetest.GarbageFinder &^ storagetest.StagedPacker &^ storagetest.PackEstimator &^ storagetest.KeptFinder

// conformRemotely runs the conformance suite on backends that are accessed through the ZEO
// protocol.
func conformRemotely(t *testing.T, f storagetest.Fixture, alone bool) {
	for _, c := range f.Cases() {
		rule := c.Subject + "/" + c.Name
		if beyondProtocol(rule, f.Capabilities) || alone && c.Subject == "notify" { // there is no other writer
			continue
		}
		t.Run(rule, func(t *testing.T) {
			t.Parallel()
			c.Run(t)
		})
	}
}

// rpcOnlyCapabilities are the additional capabilities of a remote file.
const rpcOnlyCapabilities = storagetest.Truncater | storagetest.GarbageFinder | storagetest.StagedPacker | storagetest.PackEstimator | storagetest.KeptFinder

// A remote leader gets the capabilities of a ZEO server, and more.
func TestRemoteBackendConforms(t *testing.T) {
	t.Parallel()
	for name, fresh := range map[string]func(testing.TB) exported{"memory": freshMemory, "file": freshFile} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			conformRemotely(t, exportFixture(remoteCapabilities|rpcOnlyCapabilities,
				func(t testing.TB) exported {
					l := fresh(t)
					l.address = serve(t, nil, map[string]*remote.Exporter{"main/a": l.exporter})
					return l
				},
				func(t testing.TB, l exported) raidstorage.Storage {
					t.Helper()
					return dial(t, dialOptions(t, l.address, l.term))
				}), name == "file")
		})
	}
}

// viaZEO serves db with a plain ZEO server, and returns an opener that connects to it.
func viaZEO(t testing.TB, db *memstorage.Storage) opener {
	t.Helper()
	server, err := zeoserver.New(zeoserver.Config{Storages: map[string]raidstorage.Storage{"1": db.Another("served")}, TempDir: t.TempDir()})
	if err != nil {
		t.Fatal(err)
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	served := make(chan error, 1)
	go func() { served <- server.Serve(l) }()
	t.Cleanup(func() {
		if err := errors.Join(server.Close(), <-served); err != nil {
			t.Error(err)
		}
	})
	o := zeoclient.Options{Addresses: []string{l.Addr().String()}, TempDir: t.TempDir()}
	return func(ctx context.Context) (raidstorage.Storage, error) { return zeoclient.Open(ctx, o) }
}

// beyondProtocol reports whether the ZEO protocol cannot satisfy a conformance case. Its packs have
// no argument for garbage collection and a time resolution of 240 ns, and its extensions are dicts.
// A truncation fails open transactions with an error other than a conflict.
func beyondProtocol(rule string, has storagetest.Capability) bool {
	packs := strings.HasPrefix(rule, "pack/") || strings.HasPrefix(rule, "garbage collection/")
	return packs && !has.Has(storagetest.GarbageFinder) || rule == "restore/a copied log is identical" ||
		rule == "truncate/a transaction that began earlier is still checked afterwards"
}

// The former leader is fenced whatever it still sends, and however often it reconnects.
func TestLaterTermFencesARemoteLeader(t *testing.T) {
	t.Parallel()
	l := newExporter(t, inMemory(memstorage.New("a")))
	address := serve(t, nil, map[string]*remote.Exporter{"main/a": l})
	old := dial(t, dialOptions(t, address, 1))
	if _, err := mirrorfixture.Commit(old, 1, "old"); err != nil {
		t.Fatal(err)
	}
	txn, err := old.Begin(t.Context(), raidstorage.Meta{})
	if err != nil {
		t.Fatal(err)
	}
	if err := txn.Store(t.Context(), 2, 0, []byte("late")); err != nil {
		t.Fatal(err)
	}
	if _, err := txn.Vote(t.Context()); err != nil {
		t.Fatal(err)
	}
	next := export(t, l, 2) // a local session, which must not wait for the old vote
	if _, err := mirrorfixture.Commit(next, 2, "new"); err != nil {
		t.Fatal(err)
	}
	if _, err := txn.Finish(t.Context()); err == nil {
		t.Error("the late finish was taken")
	}
	for { // until it notices the disconnect and its reconnect is refused
		_, err := old.LoadBefore(t.Context(), 2, raidstorage.MaxTID)
		if err == nil {
			t.Fatal("a late read was answered")
		}
		if strings.Contains(err.Error(), "term 1 has ended: another host is the leader in term 2") {
			break
		}
	}
	mirrorfixture.WantData(t, next, 1, "old")
	mirrorfixture.WantData(t, next, 2, "new")
	_, err = remote.Dial(t.Context(), dialOptions(t, address, 1))
	mirrorfixture.WantErr[*raidstorage.DeposedError](t, "borrowing in the term before", err)
}

// Without rule H4: A backend restarts and knows no term. A fenced leader connects to it and
// truncates an acknowledged transaction.
func TestBackendIsNotUsedBeforeTheTermIsConfirmed(t *testing.T) {
	t.Parallel()
	f := storagetest.Faulty(memstorage.New("a"))
	address := serve(t, nil, map[string]*remote.Exporter{"main/a": newExporter(t, func(context.Context) (raidstorage.Storage, error) { return f, nil })})
	o := dialOptions(t, address, 7)
	asked := 0
	o.Confirm = func(context.Context) error {
		asked++
		return &raidstorage.DeposedError{Term: 7, Newest: 8}
	}
	_, err := remote.Dial(t.Context(), o)
	mirrorfixture.WantErr[*raidstorage.DeposedError](t, "borrowing", err)
	if asked != 1 {
		t.Errorf("Dial tried to confirm the term %d times, want 1", asked)
	}
}

// The exporting host may have restarted between two connections.
func TestAnotherConnectionIsGrantedAndConfirmed(t *testing.T) {
	t.Parallel()
	l := newExporter(t, inMemory(memstorage.New("a")))
	var conns connTracker
	address := serve(t, conns.wrap, map[string]*remote.Exporter{"main/a": l})
	o := dialOptions(t, address, 1)
	var asked atomic.Int32
	o.Confirm = func(context.Context) error {
		asked.Add(1)
		return nil
	}
	s := dial(t, o)
	if _, err := mirrorfixture.Commit(s, 1, "a"); err != nil {
		t.Fatal(err)
	}
	conns.cut()
	for {
		if _, err := s.LoadBefore(t.Context(), 1, raidstorage.MaxTID); err == nil {
			break
		}
	}
	if n := asked.Load(); n != 2 {
		t.Errorf("the term was confirmed %d times, want 2", n)
	}
	if err := s.(storage.Checker).Check(t.Context()); err == nil {
		t.Error("the mirror does not learn that the connection was lost")
	}
}

// connTracker records the connections that a listener accepts.
type connTracker struct {
	net.Listener
	conns chan net.Conn
}

func (k *connTracker) wrap(l net.Listener) net.Listener {
	k.Listener, k.conns = l, make(chan net.Conn, 10_000)
	return k
}

// Accept implements net.Listener.
func (k *connTracker) Accept() (net.Conn, error) {
	nc, err := k.Listener.Accept()
	if err == nil {
		k.conns <- nc
	}
	return nc, err
}

// cut closes the oldest connection.
func (k *connTracker) cut() { _ = (<-k.conns).Close() }

// Each error explains the problem, and no invalid request blocks other peers.
func TestInvalidRequestsAreRefused(t *testing.T) {
	t.Parallel()
	broken := newExporter(t, func(context.Context) (raidstorage.Storage, error) {
		return nil, errors.New("the disk is gone\nok")
	})
	address := serve(t, nil, map[string]*remote.Exporter{"main/a": newExporter(t, inMemory(memstorage.New("a"))), "broken": broken})
	for said, want := range map[string]string{
		"term 1 one main/b":         "failed this host has no backend main/b: the hosts have different configurations",
		"term 1 one broken":         "failed the disk is gone ok",
		"term 0 one main/a":         `failed invalid term "0"`,
		"term 1 one main/a quickly": `failed unknown request option "quickly": the hosts have different versions`,
		"GET / HTTP/1.1":            "failed this is the cluster port, which is for replication between hosts; clients must connect to the ZEO address",
		strings.Repeat("x", 5000):   "",
	} {
		nc, err := net.Dial("tcp", address)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := io.WriteString(nc, said+"\n"); err != nil {
			t.Error(err)
		}
		answer, _ := io.ReadAll(nc) // a reset if the server did not read everything
		if got := strings.TrimSuffix(string(answer), "\n"); got != want {
			t.Errorf("%.30q was answered with %q, want %q", said, got, want)
		}
		nc.Close()
	}
	o := dialOptions(t, address, 1)
	o.Member = "broken"
	if _, err := remote.Dial(t.Context(), o); err == nil || !strings.HasSuffix(err.Error(), "cannot export backend broken: the disk is gone ok") {
		t.Errorf("a broken member was lent: %v", err)
	}
	_, err := remote.Dial(t.Context(), remote.DialOptions{})
	mirrorfixture.WantErr[*raidstorage.InvalidError](t, "no options", err)
}

// The leader receives progress reports, and does not time out.
func TestSlowRemoteOpen(t *testing.T) {
	t.Parallel()
	reports := make(chan struct{}, 1)
	l := newExporter(t, func(ctx context.Context) (raidstorage.Storage, error) {
		if !raidstorage.MustExist(ctx) {
			t.Error("the storage need not exist")
		}
		for {
			raidstorage.StillOpening(ctx)
			select {
			case <-reports:
				return memstorage.New("large"), nil
			case <-time.After(10 * time.Millisecond):
			}
		}
	})
	o := dialOptions(t, serve(t, nil, map[string]*remote.Exporter{"main/a": l}), 1)
	ctx := opening.ForMirror(t.Context(), true, func() {
		select {
		case reports <- struct{}{}:
		default:
		}
	})
	s, err := remote.Dial(ctx, o)
	if err != nil {
		t.Fatal(err)
	}
	if err := s.Close(); err != nil {
		t.Error(err)
	}
}

func TestTheLeaderShowsTheProgressOfARemoteOpen(t *testing.T) {
	t.Parallel()
	var board progress.Board
	l := newExporter(t, func(ctx context.Context) (raidstorage.Storage, error) {
		task := progress.Start(ctx, "indexing Data.fs")
		defer task.End()
		task.Report(0.25)
		testutil.Poll(t.Context(), 10*time.Millisecond, func() bool {
			raidstorage.StillOpening(ctx)
			return board.Newest().Done == 0.25 && strings.HasPrefix(board.Newest().Title, "indexing Data.fs at 127.0.0.1:")
		})
		return memstorage.New("large"), nil
	})
	ctx, cancel := context.WithTimeout(progress.WithBoard(t.Context(), &board), time.Minute)
	defer cancel()
	s, err := remote.Dial(ctx, dialOptions(t, serve(t, nil, map[string]*remote.Exporter{"main/a": l}), 1))
	if err != nil {
		t.Fatal(err)
	}
	if err := s.Close(); err != nil || len(board.Estimates()) > 0 {
		t.Errorf("%v, %+v", err, board.Estimates())
	}
}

// By mistake, each machine has its own etcd, so each host leads in term 1.
func TestOneLeaderPerTerm(t *testing.T) {
	t.Parallel()
	l := newExporter(t, inMemory(memstorage.New("member")))
	address := serve(t, nil, map[string]*remote.Exporter{"main/a": l})
	own := export(t, l, 1)
	_, err := remote.Dial(t.Context(), dialOptions(t, address, 1))
	if err == nil || !strings.Contains(err.Error(), "separate etcd clusters") {
		t.Errorf("lent to another host: %v", err)
	}
	if _, err := own.LastTID(t.Context()); err != nil {
		t.Errorf("the leader of this host has lost it: %v", err)
	}
	dial(t, dialOptions(t, address, 2))
	if _, err := l.Export(t.Context(), 2); err == nil {
		t.Error("taken back by this host, in the same term")
	}
}
