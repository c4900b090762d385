//go:build long

package zeoserver_test

import (
	"strings"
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

func TestNonReadingClientIsDroppedWithoutDelayingOthers(t *testing.T) {
	t.Parallel()
	srv := serve(t, zeoserver.Config{SendBufferBytes: 4 << 10})
	stuck, other := srv.connectUnix(t), srv.connect(t)
	var writes []write
	for i := range 5000 {
		writes = append(writes, write{uint64(i + 1), 0, "x"})
	}
	last := storage.TID(0)
	for range 1000 {
		for i := range writes {
			writes[i].serial = last
		}
		last = other.commit(writes...)
		if srv.Status()["1"].Connections == 1 {
			break
		}
	}
	srv.until(t, "one connection, and why", func(st zeoserver.Status) bool {
		return st.Connections == 1 && strings.Contains(srv.log.String(), "is not reading")
	})
	stuck.closed()
}
