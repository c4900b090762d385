//go:build long

package zeoserver_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/access/hostkey"
	"github.com/zeoraid/raidstorage/internal/zeo/gatewayproto"
	"github.com/zeoraid/raidstorage/internal/zeo/readahead"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// Without rule J13: A reporting job registers read-only, which ZEO does not hold against a pack, and
// destroys the history. Or it connects to a host that has not been upgraded, which ignores its limit.
func TestLimitsHoldForEveryMethod(t *testing.T) {
	t.Parallel()
	// A method that is missing here must be refused, so a new one cannot be allowed by accident.
	harmless := strings.Fields(`get_info server_status set_client_label ping lastTransaction getInvalidations
		loadBefore loadSerial getTid sendBlob history undoLog undoInfo record_iternext
		iterator_start iterator_next iterator_record_start iterator_record_next iterator_gc
		gateway_settings gateway_join gateway_recent gateway_sync gateway_report gateway_origin`)
	harmless = append(harmless, zeowire.Progress, zeowire.BlobFlags, zeowire.IntactRecords, zeowire.HeadersOnly, zeowire.SearchStart, zeowire.ExactUndoLog, zeowire.RefusesWriters, readahead.AttachLoads, readahead.LoadAhead, readahead.SetHeld, readahead.Alive)
	s := serveCertified(t, zeoserver.Config{})
	reader, tenant := s.as(t, "report", hostkey.Limit{ReadOnly: true}), s.as(t, "tenant", hostkey.Limit{Storages: []string{"1"}})
	token := s.sideToken(t, "payroll")
	names, required := zeoserver.Methods()
	for _, name := range names {
		args := slices.Repeat([]zeowire.Value{zeowire.None()}, required[name])
		switch name {
		case zeowire.Register:
			args = []zeowire.Value{text("payroll"), zeowire.Bool(false)}
		case readahead.AttachLoads:
			args[0] = token
		case gatewayproto.MethodFollow:
			args[0] = gatewayproto.Encode(gatewayproto.Follow{Votes: []uint64{1}})
		}
		first := name == zeowire.Register || name == readahead.AttachLoads

		c := tenant.dial(t, zeowire.Pickle)
		for _, other := range []string{"payroll", "payroll@1s", gatewayproto.Prefix + "payroll"} {
			c.fails(zeowire.ClassValueError, "register", text(other), zeowire.Bool(true))
		}
		if first {
			if e := c.fails(zeowire.ClassValueError, name, args...); !strings.Contains(e.Error(), "certificate tenant is limited to the storages 1") {
				t.Errorf("%s: %v", name, e)
			}
		} else {
			c.begin(name, args...)
			if c.closed(); len(c.async) > 0 {
				t.Errorf("%s is answered without a storage: %v", name, c.async)
			}
		}

		if first {
			c = reader.dial(t, zeowire.Pickle)
		} else { // a gateway may call all the others
			c, _ = reader.gateway(t, true, name != gatewayproto.MethodFollow && name != gatewayproto.MethodJoin)
		}
		_, e := c.call(name, args...)
		refused := e != nil && e.Class == zeowire.ClassReadOnly && strings.Contains(e.Error(), "certificate report is read-only")
		if refused == slices.Contains(harmless, name) {
			t.Errorf("%s with a read-only certificate: %v", name, e)
		}
		c.nc.Close()
	}
}
