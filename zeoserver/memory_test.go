package zeoserver_test

import (
	"encoding/binary"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/zeoraid/raidstorage/zeoserver"
)

// One client exceeds the memory budget and stalls. The next client's message waits only until the
// first client is dropped.
func TestStalledLargeMessageDoesNotBlockOthersForever(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		srv := serveOnPipes(t, zeoserver.Config{MemoryBytes: 1 << 20, WriteTimeout: 2e9})
		stuck, other := srv.connect(t), srv.connect(t)
		stuck.nc.Write(binary.BigEndian.AppendUint32(nil, 64<<20))
		stuck.nc.Write(make([]byte, 3<<20))
		other.commit(write{1, 0, strings.Repeat("x", 4<<20)})
		stuck.closed()
	})
}
