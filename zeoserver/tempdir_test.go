package zeoserver_test

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/zeoraid/raidstorage/internal/zeowire"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// TestUploadsUseTheFirstDirectoryThatThereIs, and make no folder on a disk that is not
// mounted.
func TestUploadsUseTheFirstDirectoryThatThereIs(t *testing.T) {
	t.Parallel()
	root := t.TempDir()
	lost, inReader := filepath.Join(root, "lost", "tmp"), filepath.Join(root, "tmp")
	srv := serve(t, zeoserver.Config{
		TempDir:  filepath.Join(root, "none", "none"),
		TempDirs: map[string][]string{"1": {lost, inReader}},
	})
	c := srv.connect(t)
	c.tpcBegin(1)
	c.queue("storeBlobStart")
	c.queue("storeBlobChunk", data("blob"))
	c.must("ping")
	if files, err := os.ReadDir(inReader); err != nil || len(files) != 1 {
		t.Errorf("%v %v in the directory that there is", files, err)
	}
	if _, err := os.Stat(filepath.Dir(lost)); err == nil {
		t.Error("a directory was made where a disk may come")
	}
	c.queue("storeBlobEnd", oid(1), tid(0), data("record"), number(1))
	c.must("vote", number(1))
	serial, _ := c.must("tpc_finish", number(1)).TID()
	if got := c.loadBlob(1, serial); string(got) != "blob" {
		t.Errorf("got %q", got)
	}
}

func TestReadOnlyClientsPackUnlessTheyAreKeptFromIt(t *testing.T) {
	t.Parallel()
	for _, refuse := range []bool{false, true} {
		srv := serve(t, zeoserver.Config{RefuseReadOnlyPack: refuse})
		srv.connect(t).must("pack", zeowire.Float(0), zeowire.Bool(true))
		c := srv.dial(t, zeowire.Pickle)
		c.must("register", text("1"), zeowire.Bool(true))
		if refuse {
			c.fails(zeowire.ClassReadOnly, "pack", zeowire.Float(0), zeowire.Bool(true))
		} else {
			c.must("pack", zeowire.Float(0), zeowire.Bool(true))
		}
	}
}
