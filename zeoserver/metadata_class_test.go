package zeoserver_test

import (
	"encoding/binary"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// beginWithValue begins transaction 7 with the extension {"k": value}, and stores an object in it.
func (c *client) beginWithValue(pickled string) {
	body := "\x80\x03(K\x00\x88X\x09\x00\x00\x00tpc_begin(K\x07C\x00C\x00}X\x01\x00\x00\x00k" + pickled + "sNX\x01\x00\x00\x00 tt."
	if _, err := c.nc.Write(append(binary.BigEndian.AppendUint32(nil, uint32(len(body))), body...)); err != nil {
		c.t.Fatal(err)
	}
	c.queue("storea", oid(1), tid(0), data("x"), number(7))
}

func TestUnknownClassInMetadataFailsOnlyItsTransaction(t *testing.T) {
	t.Parallel()
	db := memstorage.New("mem")
	s := serve(t, zeoserver.Config{Storages: map[string]storage.Storage{"1": db}})
	c := s.connect(t)
	c.beginWithValue("ccollections\nOrderedDict\n)RK\x01K\x02s")
	if e := c.fails(zeowire.ClassStorage, "vote", number(7)); !strings.Contains(e.Error(), "collections.OrderedDict") {
		t.Errorf("the error does not name the class: %v", e)
	}
	s.logged(t, "transaction rejected")

	const frozen = "cbuiltins\nfrozendict\n}K\x01K\x02s\x85\x81"
	c.beginWithValue(frozen)
	c.must("vote", number(7))
	c.must("tpc_finish", number(7))
	infos, err := db.History(t.Context(), 1, 1)
	if err != nil || len(infos) != 1 || !strings.Contains(string(infos[0].Extension), "frozendict") {
		t.Errorf("the stored metadata lacks the frozendict: %+v, %v", infos, err)
	}
}
