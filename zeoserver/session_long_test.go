//go:build long

package zeoserver_test

import (
	"testing"

	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zeoserver"
)

func TestUnreadLoadsApplyBackpressure(t *testing.T) {
	t.Parallel()
	s := memstorage.New("mem")
	fill(t, s, 1, 1<<20)
	srv := serve(t, zeoserver.Config{Storages: map[string]storage.Storage{"1": s}, SendBufferBytes: 4 << 20, MaxInFlight: 4})
	c, other := srv.connect(t), srv.connect(t)
	const n = 100
	go func() {
		for i := range n {
			c.w.LoadBefore(zeowire.IntID(int64(i)), 1, storage.MaxTID)
		}
		c.nc.Write(c.w.Bytes())
	}()
	srv.until(t, "loads", func(st zeoserver.Status) bool { return st.Loads > 4 })
	other.load(1, storage.MaxTID) // others are served
	for range n {
		if m := c.message(); m.Flag == zeowire.Error {
			t.Fatalf("%v", m.Args)
		}
	}
}
