package door_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/door"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/seeded"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
	"github.com/zeoraid/raidstorage/zeoclient"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// origin is a standalone server of one file, which can restart at the same address.
type origin struct {
	*testing.T
	dir    string
	file   *filestorage.Storage
	server *zeoserver.Server
	stop   func()
}

func newOrigin(t *testing.T, cfg zeoserver.Config) *origin {
	t.Parallel()
	o := &origin{T: t, dir: testutil.ShortDir(t)}
	o.start(cfg)
	t.Cleanup(func() { o.stop() })
	return o
}

func (o *origin) check(err error) {
	o.Helper()
	testutil.Must(o, err)
}

func (o *origin) path(name string) string { return filepath.Join(o.dir, name) }

func (o *origin) start(cfg zeoserver.Config) {
	var err error
	o.file, err = filestorage.Open(o.Context(), o.path("Data.fs"), filestorage.Options{Durability: filestorage.NoSync})
	o.check(err)
	cfg.Storages = map[string]storage.Storage{"1": o.file, "other": storagetest.NewMirror(o, "a", "b")}
	o.server, err = zeoserver.New(cfg)
	o.check(err)
	l, err := net.Listen("unix", o.path("server"))
	o.check(err)
	var serving sync.WaitGroup
	serving.Go(func() { _ = o.server.Serve(l) })
	o.stop = sync.OnceFunc(func() {
		o.check(o.server.Close())
		serving.Wait()
		o.check(o.file.Close())
	})
}

// proxy runs a caching proxy at the socket name until the test ends or stop is called.
func (o *origin) proxy(name string, servers ...string) (stop func()) {
	l, err := net.Listen("unix", o.path(name))
	o.check(err)
	opts := door.Options{CacheBytes: 4 << 20, Name: name, Logger: slog.New(slog.NewTextHandler(o.Output(), nil)).With("proxy", name)}
	for _, server := range servers {
		opts.Servers = append(opts.Servers, o.path(server))
	}
	ctx, cancel := context.WithCancel(context.Background())
	served := make(chan error, 1)
	go func() { served <- door.Serve(ctx, l, opts) }()
	stop = sync.OnceFunc(func() {
		cancel()
		if err := <-served; err != nil {
			o.Error(err)
		}
	})
	o.Cleanup(stop)
	return stop
}

func (o *origin) await(what string, done func() bool) {
	o.Helper()
	testutil.Eventually(o, 30*time.Second, 5*time.Millisecond, what, done)
}

// client connects to the socket name. It retries, because a proxy may be about to drop its clients.
func (o *origin) client(name string, opts zeoclient.Options) (c *zeoclient.Storage) {
	o.Helper()
	opts.Addresses = []string{o.path(name)}
	o.await("connect to "+name, func() bool {
		var err error
		c, err = zeoclient.Open(o.Context(), opts)
		return err == nil
	})
	o.Cleanup(func() { c.Close() })
	return c
}

func (o *origin) loads() int64 { return o.server.Status()["1"].Loads }

// chain commits n objects, each of which refers to the next.
func (o *origin) chain(n storage.OID) {
	objects := make(map[storage.OID]string)
	for oid := range n {
		objects[oid] = storagetest.Pickled("first", min(oid+1, n-1))
	}
	storagetest.Commit(o, o.client("server", zeoclient.Options{}), objects)
}

func TestClientsShareTheCacheAndTheServerReadsAhead(t *testing.T) {
	o := newOrigin(t, zeoserver.Config{})
	o.chain(200)
	o.proxy("proxy", "absent", "server")
	for _, limit := range []int64{50, 0} {
		c, before := o.client("proxy", zeoclient.Options{}), o.loads()
		for oid := range storage.OID(200) {
			_, err := c.LoadBefore(t.Context(), oid, storage.MaxTID)
			o.check(err)
		}
		if n := o.loads() - before; n > limit {
			t.Errorf("%d of 200 loads reached the server; want at most %d", n, limit)
		}
	}
}

// Only the credit for its clients' commits pays for this many bytes.
func TestACachingProxyReloadsChangedObjectsTogether(t *testing.T) {
	now := time.Now()
	o := newOrigin(t, zeoserver.Config{Clock: func() time.Time { return now }}) // a busy machine must omit no extras
	o.proxy("proxy", "server")
	c, direct := o.client("proxy", zeoclient.Options{}), o.client("server", zeoclient.Options{})
	rewriteAndRead := func(version string) (roundTrips int64) {
		objects := make(map[storage.OID]string)
		for oid := range storage.OID(100) {
			objects[oid] = storagetest.Pickled(strings.Repeat(version, 8000))
		}
		storagetest.Commit(o, direct, objects)
		last := storagetest.Commit(o, c, map[storage.OID]string{storage.OID(1000 + int(version[0])): "own"})
		before := o.loads()
		for oid, want := range objects { // in a new order each time, which cannot be learned
			if rev, err := c.LoadBefore(t.Context(), oid, last+1); err != nil || string(rev.Data) != want {
				t.Fatalf("object %v is not of version %s: %v", oid, version, err)
			}
		}
		return o.loads() - before
	}
	rewriteAndRead("a")
	if n := rewriteAndRead("b"); n > 3 {
		t.Errorf("100 changed objects took %d round trips", n)
	}
}

func TestACachingProxyAdoptsTheServersStoragesAndSettings(t *testing.T) {
	o := newOrigin(t, zeoserver.Config{Msgpack: true})
	o.proxy("proxy", "server")
	other := o.client("proxy", zeoclient.Options{Storage: "other"})
	first := storagetest.Commit(t, other, map[storage.OID]string{0: "first"})
	storagetest.Commit(t, other, map[storage.OID]string{0: "second"})
	view := o.client("proxy", zeoclient.Options{Storage: "other@" + first.String(), ReadOnly: true})
	if rev, err := view.LoadBefore(t.Context(), 0, storage.MaxTID); err != nil || string(rev.Data) != "first" {
		t.Errorf("the view has %q, %v", rev.Data, err)
	}
	reader := o.client("proxy", zeoclient.Options{ReadOnly: true})
	if got := exchange(t, o.path("proxy"), "\x00\x00\x00\x04ruok"); !bytes.Contains(got, []byte(`"other"`)) || !bytes.HasPrefix(got, []byte("\x00\x00\x00\x02M5")) {
		t.Errorf("the status is %q", got)
	}
	o.stop()
	o.start(zeoserver.Config{ReadOnly: true})
	o.await("a read-only client reconnects", func() bool {
		_, err := reader.LastTID(t.Context())
		return err == nil
	})
	if c := o.client("proxy", zeoclient.Options{ReadOnlyFallback: true}); !c.ReadOnly() {
		t.Error("a client may write to a read-only server")
	}
}

// exchange sends a request without waiting for the handshake, and returns all replies.
func exchange(t *testing.T, socket, request string) []byte {
	nc, err := net.Dial("unix", socket)
	if err != nil {
		t.Fatal(err)
	}
	defer nc.Close()
	_ = nc.SetDeadline(time.Now().Add(30 * time.Second))
	_, _ = nc.Write([]byte(request))
	replies, _ := io.ReadAll(nc)
	return replies
}

// A client that stayed connected would keep oids that the restarted server allocates again.
func TestARestartOfAStandaloneServerDisconnectsTheClients(t *testing.T) {
	o := newOrigin(t, zeoserver.Config{})
	o.proxy("proxy", "server")
	var dials atomic.Int64
	c := o.client("proxy", zeoclient.Options{Dial: func(ctx context.Context, network, address string) (net.Conn, error) {
		dials.Add(1)
		return (&net.Dialer{}).DialContext(ctx, network, address)
	}})
	before := dials.Load()
	o.stop()
	o.start(zeoserver.Config{})
	o.await("the client is served", func() bool {
		_, err := c.LastTID(t.Context())
		return err == nil
	})
	if dials.Load() == before {
		t.Error("the client has kept its connection")
	}
}

func TestAStoppingProxyLetsAVotedTransactionFinish(t *testing.T) {
	o := newOrigin(t, zeoserver.Config{})
	stop := o.proxy("proxy", "server")
	txn := o.voted("proxy", "1")
	go stop()
	o.await("the socket is removed", func() bool {
		_, err := os.Stat(o.path("proxy"))
		return err != nil
	})
	o.finish(txn)
}

// voted returns a transaction that has voted through the socket name.
func (o *origin) voted(name, storageName string) storage.Txn {
	o.Helper()
	txn, err := o.client(name, zeoclient.Options{Storage: storageName}).Begin(o.Context(), storage.Meta{})
	o.check(err)
	o.check(txn.Store(o.Context(), 0, 0, []byte("data")))
	_, err = txn.Vote(o.Context())
	o.check(err)
	return txn
}

func (o *origin) finish(txns ...storage.Txn) {
	o.Helper()
	for _, txn := range txns {
		_, err := txn.Finish(o.Context())
		o.check(err)
	}
}

func TestAStoppingServerWaitsForTheVotesOfACachingProxy(t *testing.T) {
	o := newOrigin(t, zeoserver.Config{})
	o.proxy("proxy", "server")
	first, second := o.voted("proxy", "1"), o.voted("proxy", "other")
	stopped := make(chan error, 1)
	go func() { stopped <- o.server.Shutdown(t.Context()) }()
	o.await("the socket is removed", func() bool {
		_, err := os.Stat(o.path("server"))
		return err != nil
	})
	o.finish(first, second)
	o.check(<-stopped)
}

func TestAFullServerAcceptsTheVotesOfAConnectedProxy(t *testing.T) {
	const limit = 8
	o := newOrigin(t, zeoserver.Config{MaxConnections: limit})
	o.proxy("proxy", "server")
	first := o.voted("proxy", "1")
	o.await("direct clients fill the server", func() bool {
		c, err := zeoclient.Open(t.Context(), zeoclient.Options{Addresses: []string{o.path("server")}})
		if err == nil {
			t.Cleanup(func() { c.Close() })
		}
		return err != nil
	})
	o.finish(first, o.voted("proxy", "other"))
}

const historyObjects = 12

// Clients behind two proxies read while others commit, undo and pack. Between rounds the server
// restarts, sometimes from a backup. RAIDSTORAGE_PROXY_HISTORIES sets the number of histories.
func TestClientsOfCachingProxiesReadNothingStale(t *testing.T) {
	t.Parallel()
	count, first := seeded.Histories(t, "RAIDSTORAGE_PROXY_HISTORIES", seeded.Size(1, 3))
	for seed := first; seed < first+count; seed++ {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			o, random := newOrigin(t, zeoserver.Config{}), rand.New(rand.NewPCG(seed, 0))
			o.chain(historyObjects)
			o.proxy("a", "server")
			o.proxy("b", "server")
			var backup []byte
			for range 4 {
				o.round(random)
				o.stop()
				if backup != nil && random.IntN(3) > 0 {
					o.check(errors.Join(os.WriteFile(o.path("Data.fs"), backup, 0o600), os.RemoveAll(o.path("Data.fs.index"))))
				} else {
					backup, _ = os.ReadFile(o.path("Data.fs"))
				}
				o.start(zeoserver.Config{})
			}
		})
	}
}

// round makes random changes, while readers compare what they load with the file.
func (o *origin) round(random *rand.Rand) {
	var acknowledged atomic.Uint64
	var packing sync.RWMutex // a pack would remove the snapshot of a comparison
	ctx, cancel := context.WithCancel(o.Context())
	var readers sync.WaitGroup
	defer readers.Wait()
	defer cancel()
	var writers []*zeoclient.Storage
	for _, name := range []string{"server", "a", "b"} {
		writer := o.client(name, zeoclient.Options{})
		defer writer.Close()
		writers = append(writers, writer)
	}
	for i, name := range []string{"a", "a", "b", "b"} {
		c := o.client(name, zeoclient.Options{ReadAhead: i%2 == 1, CacheBytes: int64(i%2) << 20})
		choice := rand.New(rand.NewPCG(random.Uint64(), 0))
		readers.Go(func() {
			defer c.Close()
			for ctx.Err() == nil && !o.Failed() {
				packing.RLock()
				o.compare(c, storage.TID(acknowledged.Load()), storage.OID(choice.IntN(historyObjects)))
				packing.RUnlock()
			}
		})
	}
	var last storage.TID
	for range 40 {
		writer := writers[random.IntN(len(writers))]
		_, err := writer.LastTID(ctx) // it must see the last change
		o.check(err)
		switch action := random.IntN(10); {
		case action == 0 && last != 0:
			packing.Lock()
			err := writer.Pack(ctx, storage.PackOptions{Through: last, GC: true})
			packing.Unlock()
			o.check(err)
			last = 0
			continue
		case action < 3 && last != 0:
			last = storagetest.Transact(o, writer, storage.Meta{}, func(txn storage.Txn) error { return txn.(storage.UndoTxn).Undo(ctx, last) })
		default:
			oid := storage.OID(random.IntN(historyObjects))
			last = storagetest.Commit(o, writer, map[storage.OID]string{oid: storagetest.Pickled(fmt.Sprint(random.Uint64()), (oid+1)%historyObjects)})
		}
		acknowledged.Store(uint64(last))
	}
}

func (o *origin) compare(c *zeoclient.Storage, acknowledged storage.TID, oid storage.OID) {
	last, err := c.LastTID(o.Context())
	if err != nil || last < acknowledged {
		o.Errorf("the last tid is %v, %v, after %v was acknowledged", last, err, acknowledged)
		return
	}
	got, err := c.LoadBefore(o.Context(), oid, last+1)
	want, wantErr := o.file.LoadBefore(o.Context(), oid, last+1)
	if err != nil || wantErr != nil || got.Serial != want.Serial || !bytes.Equal(got.Data, want.Data) || got.Next != 0 && got.Next != want.Next {
		o.Errorf("object %v as of %v is %+v, %v; the file has %+v, %v", oid, last, got, err, want, wantErr)
	}
}
