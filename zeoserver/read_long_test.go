//go:build long

package zeoserver_test

import (
	"testing"

	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zeoserver"
)

func TestABlobIsSentWhileOthersAreServed(t *testing.T) {
	t.Parallel()
	s := memstorage.New("mem")
	srv := serve(t, zeoserver.Config{Storages: map[string]storage.Storage{"1": s}, SendBufferBytes: 1 << 20})
	c := srv.connect(t)
	c.tpcBegin(1)
	c.storeBlob(1, 1, 0, "record", make([]byte, 32<<20))
	c.must("vote", number(1))
	serial, _ := c.must("tpc_finish", number(1)).TID()
	id := c.begin("sendBlob", oid(1), tid(serial))
	ping := c.begin("ping")
	parts := 0
	for {
		m := c.message()
		if m.ID == ping && m.IsReply() {
			break
		}
		if m.ID == id && m.IsReply() {
			t.Fatal("the whole blob came first")
		}
		parts++
	}
	for {
		if m := c.message(); m.ID == id && m.IsReply() {
			break
		}
	}
}
