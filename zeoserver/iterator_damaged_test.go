package zeoserver_test

import (
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/filefixture"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zeoserver"
)

func TestIteratorGivesDamagedRecordsOnlyToClientsThatKnowTheMark(t *testing.T) {
	t.Parallel()
	path := t.TempDir() + "/Data.fs"
	s := filefixture.Open(t, path, filestorage.Options{})
	filefixture.Put(t, s, 1, "balance=1000")
	c := serve(t, zeoserver.Config{Storages: map[string]storage.Storage{"1": s}}).connect(t)
	filefixture.Write(t, path, []byte(strings.Replace(string(filefixture.Read(t, path)), "=1000", "=9000", 1)))
	records := func() zeowire.Value {
		id := c.must("iterator_start", zeowire.None(), zeowire.None())
		txn, _ := c.must("iterator_next", id).Items()
		return c.must("iterator_record_start", id, txn[0])
	}
	if rec, err := c.call("iterator_record_next", records()); err == nil {
		t.Errorf("ZEO's client gets %v", rec)
	}
	c.must(zeowire.Progress) // as package zeoclient does
	c.must("iterator_record_next", records())
}
