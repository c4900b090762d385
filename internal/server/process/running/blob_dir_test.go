package running_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/server/process/running"
	"github.com/zeoraid/raidstorage/internal/testkit/configtest"
)

// mixedBlobs creates a mirror as the first release served it. Of its three files, only those in
// with have a blob directory, and no blob was ever stored.
func mixedBlobs(t *testing.T, dir string, with ...string) (file string) {
	t.Helper()
	cfg := raidstorage.Config{StateDir: filepath.Join(dir, "state")}
	file = "<zeo>\n address 1\n</zeo>\n<raidstorage main>\n state-dir " + dir + "/state\n open-timeout 2\n"
	for _, name := range []string{"a", "b", "c"} {
		path := filepath.Join(dir, name+".fs")
		opts, is, line := filestorage.Options{}, "file ../"+name+".fs", ""
		if slices.Contains(with, name) {
			opts.BlobDir = filepath.Join(dir, name+"-blobs")
			is, line = is+" with blobs in ../"+name+"-blobs", " blob-dir "+opts.BlobDir+"\n"
		}
		cfg.Backends = append(cfg.Backends, raidstorage.Backend{Name: name, Identity: is, Open: func(ctx context.Context) (raidstorage.Storage, error) {
			return filestorage.Open(ctx, path, opts)
		}})
		file += fmt.Sprintf(" <filestorage %s>\n path %s\n%s </filestorage>\n", name, path, line)
	}
	m, err := raidstorage.Open(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	configtest.Commit(t, m, "kept")
	if err := m.Close(); err != nil {
		t.Fatal(err)
	}
	return file + "</raidstorage>\n"
}

// After adding the lines that the error names, the mirror starts with all backends.
func TestAddingTheSuggestedBlobDirsFixesStartup(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	text := mixedBlobs(t, dir, "a")
	o, err := running.Open(t.Context(), configtest.Load(t, text, nil), nil)
	if err == nil {
		o.Close()
		t.Fatal("a mirror without a place for its blobs was opened")
	}
	named := regexp.MustCompile(`backend (\S+) has no blob-dir, .*?add the line "(.*?)"`).FindAllStringSubmatch(err.Error(), -1)
	if len(named) != 2 {
		t.Fatalf("the error names %q: %v", named, err)
	}
	for _, line := range named {
		text = strings.Replace(text, "<filestorage "+line[1]+">\n", "<filestorage "+line[1]+">\n "+line[2]+"\n", 1)
	}
	for range 2 { // at later starts, too
		wantOptimal(t, text)
	}
	if err := os.RemoveAll(filepath.Join(dir, "blobs-b")); err != nil {
		t.Fatal(err)
	}
	o = configtest.Open(t, configtest.Load(t, strings.Replace(text, "<filestorage a>", "auto-recover off\n <filestorage a>", 1), nil))
	if in := o.Mirrors["main"].Status().Membership.InSync; !slices.Equal(in, []string{"a", "c"}) {
		t.Errorf("without the blob directory of b in sync are %v", in)
	}
}

func TestAllBackendsCanGetTheirFirstBlobDir(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	text := mixedBlobs(t, dir)
	for _, name := range []string{"a", "b", "c"} {
		path := " path " + filepath.Join(dir, name+".fs") + "\n"
		text = strings.Replace(text, path, path+" blob-dir "+filepath.Join(dir, name+"-blobs")+"\n", 1)
	}
	wantOptimal(t, text)
}

// If another backend has blobs, a backend with a newly configured blob directory lacks them.
func TestBackendWithANewBlobDirIsNotInSyncIfOthersHaveBlobs(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	text := mixedBlobs(t, dir, "a", "b")
	blob := filepath.Join(dir, "a-blobs", "0x01", "0x01.blob")
	if err := errors.Join(os.MkdirAll(filepath.Dir(blob), 0o700), os.WriteFile(blob, nil, 0o600)); err != nil {
		t.Fatal(err)
	}
	text = strings.Replace(text, "<filestorage c>\n", "auto-recover off\n<filestorage c>\n blob-dir "+dir+"/c-blobs\n", 1)
	o := configtest.Open(t, configtest.Load(t, text, nil))
	if in := o.Mirrors["main"].Status().Membership.InSync; !slices.Equal(in, []string{"a", "b"}) {
		t.Errorf("in sync are %v", in)
	}
}

// wantOptimal opens the configured mirror, which must have all backends in sync immediately.
func wantOptimal(t *testing.T, text string) {
	t.Helper()
	o, err := running.Open(t.Context(), configtest.Load(t, text, nil), nil)
	if err != nil {
		t.Fatal(err)
	}
	if s := o.Mirrors["main"].Status(); s.Condition != raidstorage.Optimal {
		t.Errorf("the mirror is %v: %s", s.Condition, s.Reason)
	}
	if err := o.Close(); err != nil {
		t.Error(err)
	}
}

func TestReloadOfAKeyOfAllBackendsAdvisesARestartThatWorks(t *testing.T) {
	t.Parallel()
	for _, key := range []string{"pack-gc false", "pack-keep-old false", "blob-dir $1-blobs"} {
		text := mixedBlobs(t, t.TempDir())
		edited := regexp.MustCompile(`path (.*)\.fs`).ReplaceAllString(text, "$0\n"+key)
		o := configtest.Open(t, configtest.Load(t, text, nil))
		if _, err := o.Reload(t.Context(), configtest.Load(t, text, nil), configtest.Load(t, edited, nil), nil, false); !isInvalid(err) ||
			!strings.Contains(err.Error(), "requires a restart") {
			t.Errorf("%s: Reload returned %v", key, err)
		}
		if err := o.Close(); err != nil {
			t.Fatal(err)
		}
		wantOptimal(t, edited)
	}
}

// A restart would find no backend that the membership record knows.
func TestReloadThatMovesAllBlobDirsAdvisesSteps(t *testing.T) {
	t.Parallel()
	text := mixedBlobs(t, t.TempDir(), "a", "b", "c")
	before := configtest.Load(t, text, nil)
	o := configtest.Open(t, before)
	_, err := o.Reload(t.Context(), before, configtest.Load(t, strings.ReplaceAll(text, "-blobs", "-moved"), nil), nil, false)
	if hinted, ok := err.(interface{ Hint() string }); !ok || !strings.Contains(hinted.Hint(), "one backend per reload") {
		t.Errorf("Reload returned %v", err)
	}
	oneMoved := configtest.Load(t, strings.Replace(text, "-blobs", "-moved", 1), nil)
	if _, err := o.Reload(t.Context(), before, oneMoved, nil, false); err != nil {
		t.Errorf("the first step: %v", err)
	}
}
