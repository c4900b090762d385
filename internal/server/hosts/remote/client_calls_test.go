package remote_test

import (
	"bufio"
	"context"
	"errors"
	"io"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/replica/native"
	"github.com/zeoraid/raidstorage/internal/server/hosts/remote"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// truncation is a backend with three transactions, which is to be truncated after the first.
type truncation struct {
	t        *testing.T
	backend  *storagetest.FaultyStorage // the exporting host's storage
	exporter *remote.Exporter
	address  string
	tids     []raidstorage.TID
}

func newTruncation(t *testing.T) *truncation {
	t.Helper()
	c := &truncation{t: t}
	db := memstorage.New("a")
	for i := range 3 {
		tid, err := mirrorfixture.Commit(db, raidstorage.OID(i), "data")
		if err != nil {
			t.Fatal(err)
		}
		c.tids = append(c.tids, tid)
	}
	c.backend = storagetest.Faulty(db)
	c.exporter = newExporter(t, func(context.Context) (raidstorage.Storage, error) { return c.backend, nil })
	c.address = serve(t, nil, map[string]*remote.Exporter{"main/a": c.exporter})
	return c
}

func (c *truncation) truncate(ctx context.Context, s raidstorage.Storage) error {
	c.t.Helper()
	truncater, err := raidstorage.Can[storage.Truncater](s)
	if err != nil {
		c.t.Fatal(err)
	}
	return truncater.TruncateAfter(ctx, c.tids[0], c.tids[2])
}

// want checks that s has n transactions.
func (c *truncation) want(s raidstorage.Storage, n int) {
	c.t.Helper()
	if log, err := storagetest.Log(c.t.Context(), s); err != nil || len(log) != n {
		c.t.Errorf("there are %d transactions, want %d: %v", len(log), n, err)
	}
}

// A truncation is refused after a later term has started, or after the leader has reconnected.
func TestStaleTruncationIsRefused(t *testing.T) {
	t.Parallel()
	c := newTruncation(t)
	old := dial(t, dialOptions(t, c.address, 1))
	next := export(t, c.exporter, 2)
	mirrorfixture.WantErr[*raidstorage.DeposedError](t, "a cut of the term before", c.truncate(t.Context(), old))
	c.want(next, 3)
	if err := next.Close(); err != nil {
		t.Error(err)
	}
}

// A canceled truncation has stopped by the time the call returns.
func TestCancelledTruncation(t *testing.T) {
	t.Parallel()
	c := newTruncation(t)
	c.backend.Inject(storagetest.Fault{Call: storagetest.CallTruncate, Kind: storagetest.Hang})
	s := dial(t, dialOptions(t, c.address, 1))
	ctx, cancel := context.WithCancel(t.Context())
	given := make(chan error, 1)
	go func() { given <- c.truncate(ctx, s) }()
	if err := c.backend.WaitFor(t.Context(), storagetest.CallTruncate, 1); err != nil {
		t.Fatal(err)
	}
	cancel()
	if err := <-given; !errors.Is(err, context.Canceled) {
		t.Errorf("the cut that was given up returned %v", err)
	}
	c.backend.Release()
	c.want(s, 3)
}

// The client does not know what was truncated, so it refuses all further calls.
func TestTruncationWithUnknownOutcome(t *testing.T) {
	t.Parallel()
	c := newTruncation(t)
	var link mutedListener
	o := dialOptions(t, serve(t, link.wrap, map[string]*remote.Exporter{"main/a": c.exporter}), 1)
	o.Silence = 1500 * time.Millisecond
	s := dial(t, o)
	c.backend.Inject(storagetest.Fault{Call: storagetest.CallTruncate, Kind: storagetest.Observe, Hook: func() { link.mute.Store(true) }})
	// If the ZEO connection times out first, the host closes the connection of the call.
	if err := c.truncate(t.Context(), s); !os.IsTimeout(unwrapped(err)) && !errors.Is(err, io.EOF) {
		t.Errorf("a cut without an answer returned %v", err)
	}
	if _, err := s.LastTID(t.Context()); !errors.Is(err, raidstorage.ErrClosed) {
		t.Errorf("the storage is still used: %v", err)
	}
	c.want(export(t, c.exporter, 2), 1)
}

// A remote backend offers the capabilities of the exported storage. A ZEO server's log cannot be
// truncated.
func TestOfferedCapabilities(t *testing.T) {
	t.Parallel()
	db := memstorage.New("a")
	for name, open := range map[string]opener{"memory": inMemory(db), "server": viaZEO(t, db)} {
		s := dial(t, dialOptions(t, serve(t, nil, map[string]*remote.Exporter{"main/a": newExporter(t, open)}), 1))
		want := remoteCapabilities
		if name == "memory" {
			want |= rpcOnlyCapabilities
		}
		if got := storagetest.CapabilitiesOf(s); got != want {
			t.Errorf("%s: %v, want %v", name, got, want)
		}
	}
}

// The server answers an invalid call with an error, or closes the connection.
func TestInvalidRPCsAreRefused(t *testing.T) {
	t.Parallel()
	c := newTruncation(t)
	says := func(line string) (net.Conn, string) {
		t.Helper()
		nc, err := net.Dial("tcp", c.address)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { nc.Close() })
		if _, err := io.WriteString(nc, line+"\n"); err != nil {
			t.Fatal(err)
		}
		var answer []byte
		for one := make([]byte, 1); one[0] != '\n'; answer = append(answer, one...) { // do not read into the ZEO protocol
			if _, err := io.ReadFull(nc, one); err != nil {
				t.Fatal(err)
			}
		}
		return nc, strings.TrimSpace(string(answer))
	}
	_, offer := says("term 1 one main/a")
	words := strings.Fields(offer)
	if len(words) < 3 || words[0] != "ok" || !slices.Contains(words[2:], "Truncater") {
		t.Fatalf("the port offers %q", offer)
	}
	const over = "failed the backend session has been closed"
	for line, want := range map[string]string{
		"term 1 one main/a use=another":     over,
		"term 2 one main/a use=" + words[1]: over, // that term has no session
		"term 1 one main/a use=" + words[1]: "ok",
	} {
		if _, answer := says(line); answer != want {
			t.Errorf("%q is answered with %q, want %q", line, answer, want)
		}
	}
	for said, want := range map[string]string{
		`{"say":"dance"}`: `{"say":"done","error":{"text":"unknown call \"dance\": the hosts have different versions"}}`,
		`{"say":"truncate","with":"all"}`: `{"say":"done","error":{"type":"InvalidError","text":"truncate: cannot decode the payload: the hosts have different versions",` +
			`"with":{"Op":"truncate","Reason":"cannot decode the payload: the hosts have different versions"}}}`,
		"GET / HTTP/1.1":             "",
		strings.Repeat("x", 100_000): "",
	} {
		nc, _ := says("term 1 one main/a use=" + words[1])
		_, _ = io.WriteString(nc, said+"\n") // the server may not read all of it
		if answer, _ := bufio.NewReader(nc).ReadString('\n'); strings.TrimSpace(answer) != want {
			t.Errorf("%.40q is answered with %q, want %q", said, answer, want)
		}
	}
	c.want(c.backend, 3)
}

func TestTheLeaderSeesTheDiskUsageOfAnotherHost(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "Data.fs")
	open := func(ctx context.Context) (raidstorage.Storage, error) {
		return filestorage.Open(ctx, path, filestorage.Options{})
	}
	s := dial(t, dialOptions(t, serve(t, nil, map[string]*remote.Exporter{"main/a": newExporter(t, open)}), 1))
	disk, err := raidstorage.Can[raidstorage.RoomTeller](s)
	if err != nil {
		t.Fatal(err)
	}
	if room, err := disk.Room(t.Context(), false); err != nil || room.Disk <= 0 || room.Free < 0 || filepath.Base(room.Path) != "Data.fs" {
		t.Errorf("disk usage is %+v, %v", room, err)
	}
}

// dialCounting returns a file backend on another host, and the number of connections to it.
func dialCounting(t *testing.T) (_ storage.Storage, dials *atomic.Int32) {
	o := dialOptions(t, serve(t, nil, map[string]*remote.Exporter{"main/a": newExporter(t, fileWithBlobs(t))}), 1)
	dials = new(atomic.Int32)
	o.Client.Dial = func(ctx context.Context, network, address string) (net.Conn, error) {
		dials.Add(1)
		return new(net.Dialer).DialContext(ctx, network, address)
	}
	return dial(t, o), dials
}

func TestSimultaneousQueriesOfTheSumsShareAConnection(t *testing.T) {
	t.Parallel()
	s, dials := dialCounting(t)
	var asking sync.WaitGroup
	for range 5 {
		asking.Go(func() {
			if _, err := native.Of(s).Sums.Coverage(t.Context()); err != nil {
				t.Error(err)
			}
		})
	}
	asking.Wait()
	if n := dials.Load(); n != 2 {
		t.Errorf("the session and five queries took %d connections, want 2", n)
	}
}

func TestQueriesOfTheDiskUsageShareAConnection(t *testing.T) {
	t.Parallel()
	s, dials := dialCounting(t)
	for range 5 {
		if _, err := s.(storage.RoomTeller).Room(t.Context(), false); err != nil {
			t.Fatal(err)
		}
	}
	if n := dials.Load(); n != 2 {
		t.Errorf("the session and five queries took %d connections, want 2", n)
	}
}

func TestTheSizeOfABackendOnAnotherHostIncludesItsBlobs(t *testing.T) {
	t.Parallel()
	s := dial(t, dialOptions(t, serve(t, nil, map[string]*remote.Exporter{"main/a": newExporter(t, fileWithBlobs(t))}), 1))
	commitTo(t, s, func(txn storage.Txn) error {
		return storage.StoreBlob(t.Context(), txn, 1, 0, []byte(storagetest.Pickled("upload")), strings.NewReader("12345"))
	})
	for countBlobs, want := range map[bool]int64{true: 5, false: -1} {
		if room, err := s.(storage.RoomTeller).Room(t.Context(), countBlobs); err != nil || room.Blobs != want {
			t.Errorf("with countBlobs %v, the blobs have %d bytes, want %d: %v", countBlobs, room.Blobs, want, err)
		}
	}
}

// A repair changes a revision without an invalidation, so the leader must not keep its cached copy.
func TestLoadAfterRepairReturnsTheRepairedRecord(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "Data.fs")
	open := func(ctx context.Context) (raidstorage.Storage, error) {
		return filestorage.Open(ctx, path, filestorage.Options{})
	}
	o := dialOptions(t, serve(t, nil, map[string]*remote.Exporter{"main/a": newExporter(t, open)}), 1)
	o.Client.CacheBytes = 1 << 20
	s := dial(t, o)
	tid, err := mirrorfixture.Commit(s, 1, "dXta")
	if err != nil {
		t.Fatal(err)
	}
	damaged, err := s.LoadBefore(t.Context(), 1, storage.MaxTID)
	if err != nil {
		t.Fatal(err)
	}
	good := strings.Replace(string(damaged.Data), "dXta", "data", 1)
	if _, err := s.(storage.Mender).MendRecord(t.Context(), 1, tid, damaged.Data, []byte(good)); err != nil {
		t.Fatal(err)
	}
	if r, err := s.LoadBefore(t.Context(), 1, storage.MaxTID); err != nil || string(r.Data) != good {
		t.Errorf("loaded %q, want %q: %v", r.Data, good, err)
	}
}
