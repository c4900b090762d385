package zeoserver_test

import (
	"net"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/zeowire"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// TestProbesAreNotWorthALogLine: they connect, and reset or close, before or after they have
// heard something.
func TestProbesAreNotWorthALogLine(t *testing.T) {
	t.Parallel()
	srv := serve(t, zeoserver.Config{})
	for i := range 20 {
		nc := rawDial(t, srv)
		if i%2 == 0 {
			nc.(*net.TCPConn).SetLinger(0)
		}
		if i%4 < 2 {
			nc.Write([]byte{0})
		}
		nc.Close()
	}
	srv.connect(t).must("ping")
	srv.Close()
	if log := srv.log.String(); log != "" {
		t.Errorf("log: %s", log)
	}
}

func TestLabelsCannotForgeLines(t *testing.T) {
	t.Parallel()
	srv := serve(t, zeoserver.Config{TempDir: "/none/none", StageMemoryBytes: 1})
	c := srv.connect(t)
	c.must("set_client_label", text("zope\nlevel=ERROR \x1b[2J\u009b1m é"))
	c.stage(1, write{1, 0, "x"})
	c.fails(zeowire.ClassStorage, "vote", number(1))
	if log := srv.log.String(); strings.Count(log, "\n") != 1 || strings.ContainsAny(log, "\x1b\u009b") || !strings.Contains(log, "é") {
		t.Errorf("log: %q", log)
	}
}

func TestAnUnknownStorageIsToldWithTheKnownOnes(t *testing.T) {
	t.Parallel()
	srv := serve(t, zeoserver.Config{Storages: map[string]storage.Storage{"1": memstorage.New("a"), "temp": memstorage.New("b")}})
	c := srv.dial(t, zeowire.Pickle)
	e := c.fails(zeowire.ClassValueError, "register", text("tmp"), zeowire.Bool(false))
	if want := "unknown storage: tmp; this server has temp, 1"; !strings.Contains(e.Error(), want) {
		t.Errorf("the client is told %v", e)
	}
	srv.logged(t, "unknown storage: tmp")
}
