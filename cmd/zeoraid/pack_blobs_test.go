package main

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/runzeofile"
)

func TestPackAndItsDryRunReportBlobs(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	path, opts := filepath.Join(dir, "Data.fs"), filestorage.Options{BlobDir: filepath.Join(dir, "blobs")}
	runzeofile.Write(t, path, opts.BlobDir)
	backends := []raidstorage.Backend{filestorage.Backend("a", path, opts)}
	m, err := raidstorage.Open(t.Context(), raidstorage.Config{Membership: &raidstorage.MemoryRegister{}, Backends: backends})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { m.Close() })
	url := serveAdmin(t, map[string]*raidstorage.Mirror{"main": m})
	const retained = "; the disk gets 10 KB back only when the previous files are deleted"
	for _, c := range []struct{ flag, want string }{
		{"-dry-run", "10000  (blob files)\n"},
		{"-dry-run", ", including 10000 bytes of blobs" + retained},
		{"-yes", "the database shrank by 10 KB, including 10 KB of blobs" + retained},
		{"-yes", "the database shrank by 0 bytes\n"},
	} {
		if status, out, errs := runContext(t.Context(), "pack", c.flag, "-admin", url); status != 0 || !strings.Contains(out, c.want) {
			t.Errorf("status %d, want %q in\n%s%s", status, c.want, out, errs)
		}
	}
}
