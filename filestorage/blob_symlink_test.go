package filestorage_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/storage"
)

// relink replaces the file at path with a relative symbolic link to target.
func relink(t *testing.T, path, target string) {
	t.Helper()
	remove(t, path)
	relative, err := filepath.Rel(filepath.Dir(path), target)
	if err == nil {
		err = os.Symlink(relative, path)
	}
	if err != nil {
		t.Fatal(err)
	}
}

func TestBlobThatLinksToARemovedBlobSurvives(t *testing.T) {
	t.Parallel()
	for _, removal := range []string{"pack", "truncation"} {
		s, dir := tempBlobs(t, filestorage.Options{})
		first, second := putBlob(t, s, 1, "same"), putBlob(t, s, 1, "same")
		kept, removed := second, first
		removeBlob := func() error { return s.Pack(t.Context(), storage.PackOptions{Through: second}) }
		if removal == "truncation" {
			kept, removed = first, second
			removeBlob = func() error { return s.TruncateAfter(t.Context(), first, second) }
		}
		relink(t, filepath.Join(dir, bushyPath(1, kept)), filepath.Join(dir, bushyPath(1, removed)))
		if err := removeBlob(); err != nil {
			t.Fatal(err)
		}
		wantNoBlob(t, s, 1, removed)
		wantBlob(t, s, 1, kept, "same")
	}
}

func TestVerificationFollowsBlobLinks(t *testing.T) {
	t.Parallel()
	for _, content := range []string{"blob", "blub", ""} { // intact, damaged, dangling
		dir := t.TempDir()
		cfg := raidstorage.Config{Membership: new(raidstorage.MemoryRegister)}
		for _, name := range []string{"a", "b", "c"} {
			path := filepath.Join(dir, name)
			cfg.Backends = append(cfg.Backends, filestorage.Backend(name, path, filestorage.Options{BlobDir: path + ".blobs"}))
		}
		m, err := raidstorage.Open(t.Context(), cfg)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { m.Close() })
		tid := commit(t, m, storage.Meta{}, func(txn storage.Txn) error {
			return storage.StoreBlob(t.Context(), txn, 1, 0, []byte(blobRecord), strings.NewReader("blob"))
		})
		file, target := filepath.Join(dir, "a.blobs", bushyPath(1, tid)), filepath.Join(dir, "moved")
		if relink(t, file, target); content != "" {
			write(t, target, []byte(content))
		}
		report, err := m.Verify(t.Context(), raidstorage.VerifyOptions{Blobs: true, Repair: true})
		if err != nil || len(report.Unread) > 0 {
			t.Fatalf("link to %q: verification: %v, unread backends: %v", content, err, report.Unread)
		}
		if got, err := os.ReadFile(file); string(got) != "blob" {
			t.Errorf("link to %q: the blob is %q (%v) after the repair", content, got, err)
		}
		if got, _ := os.ReadFile(target); string(got) != content {
			t.Errorf("link to %q: the target has changed to %q", content, got)
		}
		kept, _ := filepath.Glob(filepath.Join(dir, "a.blobs", "damaged", "*"))
		for _, path := range kept {
			if got, err := os.ReadFile(path); string(got) != content {
				t.Errorf("link to %q: the backup of the damaged blob is %q (%v)", content, got, err)
			}
		}
	}
}
