//go:build interop && linux

package staging

import (
	"path/filepath"
	"testing"

	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/testkit/disktest"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// Like NFS, FUSE keeps a deleted file under a hidden name while it is open.
func TestStagedDataIsInstalledOrDiscardedOnFUSE(t *testing.T) {
	dir := disktest.NewNetwork(t).Dir
	s := &site{t: t, Backend: Backend{Path: filepath.Join(dir, "Data.fs"), BlobDir: filepath.Join(dir, "blobs")}}
	s.open()
	t.Cleanup(func() { s.db.Close() })
	at := s.add(2)
	want := contents(t, s.live())
	s.add(1)
	s.mustStage(s.live(), at)
	testutil.Must(t, s.Discard())
	if osfile.Exists(s.stagingDir()) {
		t.Error("the discarded staging area is left")
	}
	s.restore(s.live(), at)
	wantContents(t, s.live(), want)
	if osfile.Exists(s.stagingDir()) {
		t.Error("the installed staging area is left")
	}
}
