package running_test

import (
	"net"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/process/running"
	"github.com/zeoraid/raidstorage/internal/testkit/configtest"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// serveMemory starts a ZEO server, and returns its address.
func serveMemory(t *testing.T) string {
	server, err := zeoserver.New(zeoserver.Config{Storages: map[string]storage.Storage{"1": memstorage.New("served")}})
	if err != nil {
		t.Fatal(err)
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	var serving sync.WaitGroup
	serving.Go(func() { server.Serve(l) })
	t.Cleanup(func() {
		server.Close()
		serving.Wait()
	})
	return l.Addr().String()
}

func TestZEOServersAreNotPackedWhileAnotherDatabaseMayUseTheirGarbage(t *testing.T) {
	t.Parallel()
	empty := storagetest.Pickled("")
	for name, c := range map[string]struct {
		otherRoot, keys string
		gc, refused     bool
	}{
		"referenced":                {otherRoot: referenceToOne, gc: true, refused: true},
		"unrelated":                 {otherRoot: empty, gc: true},
		"declared":                  {otherRoot: referenceToOne, keys: "pack-gc false", gc: true},
		"declared, and with -no-gc": {otherRoot: referenceToOne, keys: "pack-gc false"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			o := configtest.Open(t, siblingSections(t, t.TempDir(), configtest.RemoteSection(serveMemory(t), c.keys),
				configtest.MirrorSection("other", "", "")))
			remote := o.Storages["remote"]
			storagetest.Commit(t, remote, records{0: empty, 1: empty})
			storagetest.Commit(t, o.Storages["other"], records{0: c.otherRoot})
			err := remote.(storage.Packer).Pack(t.Context(), storage.PackOptions{Through: storage.MaxTID, GC: c.gc})
			if (err != nil) != c.refused || c.refused && !strings.Contains(err.Error(), "set pack-gc false") {
				t.Errorf("the pack has returned %v", err)
			}
			if _, err := remote.LoadBefore(t.Context(), 1, storage.MaxTID); c.refused && err != nil {
				t.Errorf("the object in use: %v", err)
			}
		})
	}
}

func TestDeclaringPackGCOfAZEOBackendAsksForARestart(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	before := siblingSections(t, dir, configtest.RemoteSection("127.0.0.1:1", ""))
	after := siblingSections(t, dir, configtest.RemoteSection("127.0.0.1:1", "pack-gc false"))
	if got := strings.Join(config.Diff(before, after).Fixed, "; "); got != "storage remote: changing pack-gc requires a restart" {
		t.Errorf("the reload is refused with %q", got)
	}
}

func TestRefusedPackOfZEOServersNamesTheRemedyForAnUnavailableDatabase(t *testing.T) {
	t.Parallel()
	dir, empty := t.TempDir(), storagetest.Pickled("")
	remote := configtest.RemoteSection(serveMemory(t), "")
	wantRefusal := func(o *running.Opened, remedy string) {
		t.Helper()
		err := o.Storages["remote"].(storage.Packer).Pack(t.Context(), storage.PackOptions{Through: storage.MaxTID, GC: true})
		if err == nil || !strings.Contains(err.Error(), remedy) {
			t.Errorf("the pack has returned %v, want the remedy %q", err, remedy)
		}
	}
	o := configtest.Open(t, siblingSections(t, dir, remote, configtest.MirrorSection("other", "", "")))
	storagetest.Commit(t, o.Storages["remote"], records{0: empty, 1: empty})
	storagetest.Commit(t, o.Storages["other"], records{0: referenceToOne})
	wantRefusal(o, "set pack-gc false")
	if err := o.Storages["other"].Close(); err != nil {
		t.Fatal(err)
	}
	wantRefusal(o, "repair it")
	if err := o.Close(); err != nil {
		t.Fatal(err)
	}
	wantRefusal(configtest.Open(t, siblingSections(t, dir, remote)), "bring that storage back")
}

// A survey would read the whole log of each database over the network.
func TestMirrorOfZEOServersSurveysNoLogWithoutAPack(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	o := configtest.Open(t, siblingSections(t, dir, configtest.RemoteSection(serveMemory(t), ""),
		configtest.MirrorSection("other", "pack-gc false", "state-dir $CONFIG_DIR/other")))
	storagetest.Commit(t, o.Storages["other"], records{0: referenceToOne})
	if err := o.Close(); err != nil { // a survey would end with the last commits, and remember the referrer
		t.Fatal(err)
	}
	if notes, _ := filepath.Glob(filepath.Join(dir, "state", "*referrers*")); len(notes) > 0 {
		t.Errorf("the logs were surveyed: %v", notes)
	}
}
