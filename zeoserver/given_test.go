package zeoserver_test

import (
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/zeowire"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// TestIDsThatLeaveNoRoom fail their transaction, with a reason, and the next ones succeed.
func TestIDsThatLeaveNoRoom(t *testing.T) {
	t.Parallel()
	c := serve(t, zeoserver.Config{}).connect(t)
	c.commit(write{1, 0, "x"})
	c.queue("tpc_begin", number(1), data("u"), data("d"), zeowire.Dict(), tid(storage.MaxTID-1), text(" "))
	c.queue("storea", oid(2), tid(0), data("x"), number(1))
	if got := c.refused(zeowire.ClassStorage, 1); !strings.Contains(got, "future") {
		t.Errorf("the client is told %s", got)
	}
	c.stage(2, write{1<<64 - 1, 0, "x"})
	if got := c.refused(zeowire.ClassStorage, 2); !strings.Contains(got, "too large") {
		t.Errorf("the client is told %s", got)
	}
	c.must("new_oids", number(100))
}
