//go:build interop

package interop_test

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/internal/testkit/disktest"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// A deleted file is moved only if nothing else has it open, so no earlier work of the server may leave a descriptor behind.
func TestDeletedFileIsSavedOnAFullDiskAfterAllKindsOfMaintenance(t *testing.T) {
	t.Parallel()
	disk, archive := disktest.New(t, "ext4", 32<<20), filepath.Join(t.TempDir(), "archive")
	second := t.TempDir()
	s := newCheckedSite(t, disk.Dir, checkedFile("second", second)+"\n<backup safe>\n url "+archive+"\n interval 100ms\n</backup>")
	conf := bytes.Replace(read(t, s.conf), []byte(filepath.Dir(s.conf)), []byte(disk.Dir), 1) // or state-dir would take the copy
	testutil.Must(t, os.WriteFile(s.conf, conf, 0o600))
	if out, failure, status := output(t, s.dir, build(s.ctx, t), "backup", "init", archive); status != 0 {
		t.Fatal(out, failure)
	}
	s.start()
	s.python(s.server.zeo, "write:ours", "pack", "write:more")
	offset, _ := s.locate("more")
	s.zero(offset, 10)
	s.python(s.server.zeo, "read:more")
	s.wantRepairs(1)
	s.server.expect(s.ctx, t, 0, "identical", "verify", "-blobs")
	s.server.expect(s.ctx, t, 0, "", "disable", "second")
	testutil.Must(t, errors.Join(os.RemoveAll(second), os.Mkdir(second, 0o700)))
	s.server.expect(s.ctx, t, 0, "", "recover", "-wait", "second") // a copy as bytes
	s.await("a verified backup", func(admin.Mirror) bool {
		verified, _ := filepath.Glob(filepath.Join(archive, "base/*/verified-*"))
		return len(verified) > 0
	})
	s.server.expect(s.ctx, t, 0, "", "disable", "second")
	s.python(s.server.zeo, "write:only here")

	want := read(t, s.file)
	disk.Fill()
	testutil.Must(t, os.Remove(s.file))
	s.stop()
	if !bytes.Equal(read(t, s.file+".tr0"), want) {
		t.Errorf("the saved file differs:\n%s", s.server.output())
	}
}
