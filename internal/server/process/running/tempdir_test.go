package running_test

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/server/process/running"
	"github.com/zeoraid/raidstorage/internal/testkit/configtest"
	"github.com/zeoraid/raidstorage/zeoclient"
)

func TestTempDirsAreOnTheBlobDisks(t *testing.T) {
	t.Parallel()
	c := configtest.Load(t, `
<zeo>
  address 1
</zeo>
<raidstorage m>
  state-dir /s
  temp-dir /t
  <filestorage 1>
    path /1/Data.fs
    blob-dir /1/blobs
  </filestorage>
  <filestorage 2>
    path /2/Data.fs
    blob-dir /2/blobs
  </filestorage>
  <zeoclient 3>
    server 2
  </zeoclient>
</raidstorage>
<filestorage f>
  path /Data.fs
</filestorage>
<filestorage r>
  path /r.fs
  read-only yes
</filestorage>
<mappingstorage m2/>
`, nil)
	want := map[string][]string{"m": {"/t", "/1/blobs/tmp/.", "/2/blobs/tmp/.", "/s/tmp"}, "f": {"/"}}
	if d := cmp.Diff(running.TempDirs(c), want); d != "" {
		t.Error(d)
	}
}

func TestStartupRemovesStaleTemporaryFiles(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	c, _ := defaultMirror(t, dir)
	if err := configtest.Open(t, c).Close(); err != nil {
		t.Fatal(err)
	}
	temp := filepath.Join(dir, "2", "blobs", "tmp")
	for _, name := range []string{"zeoserver-blob-12", "zeoserver-txn-3", "zeoclient-4.blob", "BUD5.tmp"} {
		if err := os.WriteFile(filepath.Join(temp, name), nil, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	configtest.Open(t, c)
	entries, err := os.ReadDir(temp)
	if err != nil || len(entries) != 1 || entries[0].Name() != "BUD5.tmp" { // belongs to a Python client
		t.Errorf("left are %v, %v", entries, err)
	}
}

// Blobs are spooled on the backends' disks. If one disk is lost, they must be spooled elsewhere.
func TestBlobsAreSpooledElsewhereAfterADiskIsLost(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	c, _ := defaultMirror(t, dir)
	if err := configtest.Open(t, c).Close(); err != nil { // creates the directories
		t.Fatal(err)
	}
	listener := configtest.Serve(t, c)[0]
	if err := os.RemoveAll(filepath.Join(dir, "1")); err != nil {
		t.Fatal(err)
	}
	s, err := zeoclient.Open(t.Context(), zeoclient.Options{Addresses: []string{listener.Addr().String()}})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	txn, err := s.Begin(t.Context(), raidstorage.Meta{})
	if err == nil {
		err = raidstorage.StoreBlob(t.Context(), txn, 1, 0, []byte("cZODB.blob\nBlob\n.N."), strings.NewReader("content"))
	}
	if err == nil {
		_, err = txn.Vote(t.Context())
	}
	if err == nil {
		_, err = txn.Finish(t.Context())
	}
	if err != nil {
		t.Error(err)
	}
}

// A mirror starts without a backend whose disk hangs. It does not wait to remove a killed server's
// temporary files there either.
func TestAStartWaitsForNoFilesOnADiskThatHangs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		answers := make(chan struct{})
		began := time.Now()
		if running.EndsWithinDiskTimeout(func() { <-answers }) || time.Since(began) > time.Minute {
			t.Errorf("the call to a hung disk returned after %v, want a timeout within a minute", time.Since(began))
		}
		close(answers)
		if !running.EndsWithinDiskTimeout(func() {}) {
			t.Error("a disk that answers passes for one that hangs")
		}
	})
}

// Two sites may share a temp-dir. Starting one must not delete uploads to the other.
func TestStartupKeepsTheUploadsOfOtherServers(t *testing.T) {
	t.Parallel()
	temp := filepath.Join(t.TempDir(), "temp")
	site := func() *running.Opened {
		c, mirror := defaultMirror(t, t.TempDir())
		mirror.TempDir = temp
		return configtest.Open(t, c)
	}
	first, upload := site(), filepath.Join(temp, "zeoserver-blob-12")
	if err := os.WriteFile(upload, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	second := site()
	if _, err := os.Stat(upload); err != nil {
		t.Error(err)
	}
	if err := errors.Join(first.Close(), second.Close()); err != nil {
		t.Fatal(err)
	}
	site()
	if _, err := os.Stat(upload); err == nil {
		t.Error("the upload was not removed, although no other server uses the directory")
	}
}
