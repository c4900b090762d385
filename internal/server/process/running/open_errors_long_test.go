//go:build long

package running_test

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/server/process/running"
	"github.com/zeoraid/raidstorage/internal/testkit/configtest"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// The only backend's blob disk is not mounted. Nothing is served without it, and the command in the
// error works.
func TestOnlyBackendIsNotServedWithoutItsBlobs(t *testing.T) {
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "the site's data")
	if err := os.Mkdir(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	blobs := filepath.Join(dir, "blobs")
	c := configtest.Load(t, fmt.Sprintf(`<zeo>
address 8100
</zeo>
<raidstorage 1>
  state-dir %[1]s/state
  open-timeout 1
  <filestorage a>
    path %[1]s/Data.fs
    blob-dir %[1]s/blobs
  </filestorage>
</raidstorage>
`, dir), nil)
	o := configtest.Open(t, c)
	oid := configtest.Commit(t, o.Storages["1"], "kept")
	if err := errors.Join(o.Close(), os.RemoveAll(blobs)); err != nil {
		t.Fatal(err)
	}
	o, err := running.Open(t.Context(), c, nil)
	if err == nil {
		o.Close()
		t.Fatal("Open succeeded, although the storage lacks its blobs")
	}
	refused, _ := errors.AsType[*raidstorage.StartError](err)
	lines := refused.Lines()
	i := slices.IndexFunc(lines, func(line string) bool {
		return strings.Contains(line, "the blob directory "+blobs+" is missing or empty; mount its disk")
	})
	if i < 0 {
		t.Fatalf("the error is %v", err)
	}
	_, command, _ := strings.Cut(lines[i], "run: ")
	testutil.Shell(t, command)
	configtest.CheckData(t, configtest.Open(t, c).Storages["1"], oid, "kept")
}

// The disk with the membership record has a bad sector. The command in the error works, and nothing
// is lost.
func TestCorruptMembershipRecordErrorSuggestsAWorkingCommand(t *testing.T) {
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "the site's data")
	if err := os.Mkdir(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	c := configtest.Load(t, fmt.Sprintf(`<zeo>
address 8100
</zeo>
<raidstorage 1>
  state-dir %[1]s/state
  <filestorage a>
    path %[1]s/a.fs
  </filestorage>
  <filestorage b>
    path %[1]s/b.fs
  </filestorage>
</raidstorage>
`, dir), nil)
	o := configtest.Open(t, c)
	var oid raidstorage.OID
	for _, name := range []string{"membership.json", "marks.json"} {
		oid = configtest.Commit(t, o.Storages["1"], "kept")
		if err := errors.Join(o.Close(), os.WriteFile(filepath.Join(dir, "state", name), make([]byte, 512), 0o600)); err != nil {
			t.Fatal(err)
		}
		_, err := running.Open(t.Context(), c, nil)
		if err == nil {
			t.Fatalf("%s is rubbish, and the mirror starts", name)
		}
		_, command, _ := strings.Cut(err.Error(), "run: ")
		testutil.Shell(t, command)
		if err := os.RemoveAll(filepath.Join(dir, "state.damaged")); err != nil {
			t.Fatal(err)
		}
		o = configtest.Open(t, c)
	}
	configtest.CheckData(t, o.Storages["1"], oid, "kept")
}
