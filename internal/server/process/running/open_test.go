package running_test

import (
	"context"
	"errors"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/process/running"
	"github.com/zeoraid/raidstorage/internal/testkit/configtest"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zeoserver"
)

func TestTheDefaultOpensAndKeepsTheData(t *testing.T) {
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "data")
	c, err := config.Default(dir, "", "", "main")
	if err != nil {
		t.Fatal(err)
	}
	o := configtest.Open(t, c)
	if status := o.Mirrors["main"].Status(); status.Name != "main" || status.Condition.String() != "optimal" {
		t.Errorf("status %+v", status)
	}
	oid := configtest.Commit(t, o.Storages["main"], "kept")
	if err := o.Close(); err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"1/Data.fs", "1/blobs", "2/Data.fs", "2/blobs", "state/membership.json"} {
		if _, err := os.Stat(filepath.Join(dir, name)); err != nil {
			t.Error(err)
		}
	}
	configtest.CheckData(t, configtest.Open(t, c).Storages["main"], oid, "kept")
}

func TestEveryStorageTypeOpens(t *testing.T) {
	t.Parallel()
	dir := configtest.MakeDirs(t, "db")
	c := configtest.Load(t, `%define d `+dir+`
<zeo>
  address 127.0.0.1:0
</zeo>
<filestorage file>
  path $d/db/Data.fs
</filestorage>
<mappingstorage mem/>
<blobstorage blobs>
  blob-dir $d/blobs
  <filestorage>
    path $d/Data.fs
    pack-gc off
  </filestorage>
</blobstorage>
<raidstorage outer>
  state-dir $d/outer
  <mappingstorage m/>
  <raidstorage inner>
    <filestorage a>
      path $d/a.fs
    </filestorage>
    <mappingstorage b/>
  </raidstorage>
</raidstorage>
`, nil)
	o := configtest.Open(t, c)
	for _, name := range []string{"file", "mem", "blobs", "outer"} {
		configtest.CheckData(t, o.Storages[name], configtest.Commit(t, o.Storages[name], name), name)
	}
	if len(o.Storages) != 4 || len(o.Mirrors) != 1 || o.Mirrors["outer"] == nil {
		t.Errorf("opened %v, mirrors %v", o.Storages, o.Mirrors)
	}
	if _, err := raidstorage.Can[raidstorage.BlobLoader](o.Storages["blobs"]); err != nil {
		t.Error(err)
	}
	if _, err := os.Stat(filepath.Join(dir, "inner-state", "membership.json")); err != nil {
		t.Error(err)
	}
	if err := o.Close(); err != nil {
		t.Error(err)
	}
	if _, err := o.Storages["file"].LastTID(t.Context()); !errors.Is(err, raidstorage.ErrClosed) {
		t.Errorf("after Close: %v", err)
	}
}

func TestPackWithoutGCKeepsUnreachableObjects(t *testing.T) {
	t.Parallel()
	for _, gc := range []bool{true, false} {
		dir := t.TempDir()
		file := func(name string) config.Storage {
			return config.Storage{Name: name, Kind: &config.FileStorage{Path: filepath.Join(dir, name), PackGC: gc}}
		}
		c := &config.Config{Storages: []config.Storage{
			file("alone"),
			{Name: "mirror", Kind: &config.Mirror{
				Members: []config.Storage{file("a"), file("b")}, StateDir: filepath.Join(dir, "state"),
			}},
		}}
		for name, s := range configtest.Open(t, c).Storages {
			const record = "N.N." // a class and a state without references
			configtest.CommitAt(t, s, 0, record)
			configtest.CommitAt(t, s, 1, record)
			configtest.CommitAt(t, s, 2, record)
			packer, err := raidstorage.Can[raidstorage.Packer](s)
			if err != nil {
				t.Fatal(err)
			}
			opts := raidstorage.PackOptions{Through: raidstorage.MaxTID, GC: true}
			estimator, err := raidstorage.Can[raidstorage.PackEstimator](s)
			if err != nil {
				t.Fatal(err)
			}
			want := int64(0)
			if gc {
				want = 2
			}
			if e, err := estimator.EstimatePack(t.Context(), opts); err != nil || e.Objects != want {
				t.Errorf("%s with pack-gc %v: the estimate is %+v, %v", name, gc, e, err)
			}
			if err := packer.Pack(t.Context(), opts); err != nil {
				t.Errorf("%s with pack-gc %v: %v", name, gc, err)
			}
			_, err = s.LoadBefore(t.Context(), 1, raidstorage.MaxTID)
			if kept := err == nil; kept == gc {
				t.Errorf("%s with pack-gc %v: %v", name, gc, err)
			}
		}
	}
}

func TestStorageWithoutGCRefusesAGarbageList(t *testing.T) {
	t.Parallel()
	c := &config.Config{Storages: []config.Storage{
		{Name: "1", Kind: &config.FileStorage{Path: filepath.Join(t.TempDir(), "Data.fs")}},
	}}
	s := configtest.Open(t, c).Storages["1"]
	configtest.CommitAt(t, s, 0, "N.N.")
	packer, err := raidstorage.Can[storage.GarbageFinder](s)
	if err != nil {
		t.Fatal(err)
	}
	opts := raidstorage.PackOptions{Through: raidstorage.MaxTID, Decided: true, Garbage: []raidstorage.OID{0}}
	if err := packer.Pack(t.Context(), opts); !isInvalid(err) {
		t.Errorf("Pack: %v", err)
	}
	estimator, err := raidstorage.Can[raidstorage.PackEstimator](s)
	if err != nil {
		t.Fatal(err)
	}
	if e, err := estimator.EstimatePack(t.Context(), opts); !isInvalid(err) {
		t.Errorf("EstimatePack: %+v, %v", e, err)
	}
	configtest.CheckData(t, s, 0, "N.N.")
}

// Alongside a server that also collects no garbage, nothing prevents a pack.
func TestStorageWithoutGCReportsNoKeptObjects(t *testing.T) {
	t.Parallel()
	c := &config.Config{Storages: []config.Storage{
		{Name: "1", Kind: &config.FileStorage{Path: filepath.Join(t.TempDir(), "Data.fs")}},
	}}
	s := configtest.Open(t, c).Storages["1"]
	configtest.CommitAt(t, s, 0, "N.N.")
	configtest.CommitAt(t, s, 1, "N.N.")
	finder, err := raidstorage.Can[storage.KeptFinder](s)
	if err != nil {
		t.Fatal(err)
	}
	decided := errors.New("decided")
	if garbage, kept, err := finder.FindKept(t.Context(), raidstorage.MaxTID, func(context.Context) error { return decided }); len(garbage) > 0 || len(kept) > 0 || !errors.Is(err, decided) {
		t.Errorf("FindKept: %v is garbage, %v is kept, %v", garbage, kept, err)
	}
}

func TestOpenIsAllOrNothing(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	good := config.Storage{Name: "good", Kind: &config.FileStorage{Path: filepath.Join(dir, "Data.fs")}}
	for name, bad := range map[string]config.Storage{
		"missing directory": {Name: "bad", Kind: &config.FileStorage{Path: filepath.Join(dir, "no", "Data.fs")}},
		"no kind":           {Name: "bad"},
		"same name":         {Name: "good", Kind: &config.MemStorage{}},
		"mirror of nothing": {Name: "bad", Kind: &config.Mirror{StateDir: filepath.Join(dir, "state")}},
		"member of no kind": {Name: "bad", Kind: &config.Mirror{Members: []config.Storage{{Name: "x"}}}},
	} {
		o, err := running.Open(t.Context(), (&config.Config{Storages: []config.Storage{good, bad}}), nil)
		if err == nil || o != nil || !strings.HasPrefix(err.Error(), "storage "+bad.Name+": ") {
			t.Errorf("%s: Open: %v", name, err)
		}
		// The valid storage has been unlocked.
		configtest.Open(t, &config.Config{Storages: []config.Storage{good}}).Close()
	}
}

func TestClientHonorsItsWaitSettings(t *testing.T) {
	t.Parallel()
	nobody := config.Address{Path: filepath.Join(t.TempDir(), "nobody")}
	client := &config.ZEOClient{Servers: []config.Address{nobody}, Storage: "1", Wait: true, WaitTimeout: time.Hour}
	c := &config.Config{Storages: []config.Storage{{Name: "1", Kind: client}}}
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	if _, err := running.Open(ctx, c, nil); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("Open: %v", err)
	}
	client.WaitTimeout = time.Millisecond
	if _, err := running.Open(t.Context(), c, nil); err == nil {
		t.Error("opened a client without a server")
	}
	client.Wait, client.WaitTimeout = false, time.Hour
	if _, err := running.Open(t.Context(), c, nil); err == nil {
		t.Error("opened a client without a server")
	}
}

func TestStaleSocketsAreReplacedAndOthersAreNot(t *testing.T) {
	t.Parallel()
	path := filepath.Join(testutil.ShortDir(t), "socket")
	server := config.Server{Addresses: []config.Address{{Host: "127.0.0.1"}, {Path: path}}}
	stale, err := net.ListenUnix("unix", &net.UnixAddr{Name: path, Net: "unix"})
	if err != nil {
		t.Fatal(err)
	}
	stale.SetUnlinkOnClose(false)
	if all, err := server.Listen(t.Context()); err == nil || !strings.Contains(err.Error(), "in use") {
		t.Errorf("Listen on a used socket: %v, %v", all, err)
	}
	if err := stale.Close(); err != nil {
		t.Fatal(err)
	}
	all, err := server.Listen(t.Context())
	if err != nil || len(all) != 2 {
		t.Fatalf("Listen on a stale socket: %v, %v", all, err)
	}
	for _, l := range all {
		if err := l.Close(); err != nil {
			t.Error(err)
		}
	}
	if _, err := os.Stat(path); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("the socket is left: %v", err)
	}
	if err := os.WriteFile(path, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if all, err := server.Listen(t.Context()); err == nil {
		t.Errorf("Listen replaced a file: %v", all)
	}
}

func TestServerSettingsReachTheZEOServer(t *testing.T) {
	t.Parallel()
	s := config.Server{
		ReadOnly: true, InvalidationQueueSize: 7, InvalidationAge: 1, TransactionTimeout: 2,
		ClientConflictResolution: true, Msgpack: true, MaxMessageBytes: 3, MaxConnections: 4, ClientMemoryBytes: 5,
		RefuseReadOnlyPack: true, DisableReadAhead: true, AllowPython2Data: true, EarlyVotes: true,
	}
	want := zeoserver.Config{
		ReadOnly: true, InvalidationQueueSize: 7, InvalidationAge: 1, TransactionTimeout: 2,
		ClientConflictResolution: true, Msgpack: true, MaxFrameBytes: 3, MaxConnections: 4, MemoryBytes: 5,
		RefuseReadOnlyPack: true, DisableReadAhead: true, AllowPython2: true,
	}
	if d := diff(s.ZEO(), want); d != "" {
		t.Error(d)
	}
}

// The first blob would remove such a backend from the mirror, and cost a replica.
func TestBackendWithoutABlobDirIsRefused(t *testing.T) {
	t.Parallel()
	c, mirror := defaultMirror(t, t.TempDir())
	second := &mirror.Members[1]
	second.Pos = config.Pos{File: "zeo.conf", Line: 12}
	file := second.Kind.(*config.FileStorage)
	file.BlobDir = ""
	o, err := running.Open(t.Context(), c, nil)
	if err == nil {
		o.Close()
	}
	says := `backend 2 has no blob-dir, but backend 1 has one; add the line "blob-dir ` + filepath.Dir(file.Path) + `/blobs-2" in the section of zeo.conf:12`
	if !isInvalid(err) || !strings.Contains(err.Error(), says) {
		t.Errorf("Open returned %v, want %s", err, says)
	}
	mirror.Members[0].Kind.(*config.FileStorage).BlobDir = ""
	configtest.Open(t, c) // a database without blobs
}

// The ZEO client must not time out before the mirror does.
func TestClientTimeoutCoversTheMirrorTimeouts(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		timeouts raidstorage.Timeouts
		want     time.Duration
	}{
		{raidstorage.Timeouts{}, 30 * time.Second},
		{raidstorage.Timeouts{Vote: time.Second, Read: time.Second}, 30 * time.Second},
		{raidstorage.Timeouts{Vote: time.Minute, Finish: 5 * time.Minute, Pack: time.Hour}, 5 * time.Minute},
	} {
		if got := config.CallTimeout((&config.Mirror{Timeouts: c.timeouts})); got != c.want {
			t.Errorf("with %+v a call may take %v, want %v", c.timeouts, got, c.want)
		}
	}
}

// Clients keep the oids that they have prefetched when their server is replaced.
func TestAFileOutsideAMirrorSkipsPrefetchedOIDs(t *testing.T) {
	t.Parallel()
	c := configtest.Load(t, "<zeo>\naddress 127.0.0.1:0\n</zeo>\n<filestorage 1>\npath "+t.TempDir()+"/Data.fs\n</filestorage>\n", nil)
	previous := configtest.Open(t, c)
	configtest.Commit(t, previous.Storages["1"], "stored")
	prefetched, err := previous.Storages["1"].NewOIDs(t.Context(), 100)
	if err != nil {
		t.Fatal(err)
	}
	if err := previous.Close(); err != nil {
		t.Fatal(err)
	}
	if oid := configtest.Commit(t, configtest.Open(t, c).Storages["1"], "new"); oid <= prefetched[99] {
		t.Errorf("the new object has oid %v, and clients hold oids up to %v", oid, prefetched[99])
	}
}

func TestAClientWaitsForItsServer(t *testing.T) {
	t.Parallel()
	socket := config.Address{Path: filepath.Join(testutil.ShortDir(t), "socket")}
	c := &config.Config{Storages: []config.Storage{{Name: "1", Kind: &config.ZEOClient{
		Servers: []config.Address{socket}, Storage: "1", Wait: true, WaitTimeout: time.Minute,
	}}}}
	opened := make(chan error, 1)
	go func() {
		o, err := running.Open(t.Context(), c, nil)
		if err == nil {
			err = o.Close()
		}
		opened <- err
	}()
	behind := &config.Config{
		Server:   config.Server{Addresses: []config.Address{socket}},
		Storages: []config.Storage{{Name: "1", Kind: &config.MemStorage{}}},
	}
	configtest.Serve(t, behind)
	if err := <-opened; err != nil {
		t.Error(err)
	}
}

// diff compares two values, ignoring source positions.
func diff(got, want any) string {
	return cmp.Diff(got, want, cmpopts.IgnoreTypes(config.Pos{}), cmp.AllowUnexported(zeoserver.Config{}, opening.Hidden[opening.Server]{}))
}
