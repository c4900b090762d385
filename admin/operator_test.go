package admin_test

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"sync"
	"testing"

	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/internal/base/opening"
)

func TestPrivateLeaderTakesOnlyRequestsThatAStandbyHasChecked(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	opening.Private[*admin.Server]().Control(r.server).RequireOperator(func() bool { return true })
	for call, want := range map[string]int{
		`{"at":"127.0.0.1:8180"}`:                       http.StatusForbidden,
		`{"at":"127.0.0.1:8180","operator":true}`:       http.StatusOK,
		`{"at":"127.0.0.1:8180","certificate":"alice"}`: http.StatusOK,
		`{"socket":"/run/zeoraid/control"}`:             http.StatusOK,
	} {
		standby, leader := net.Pipe()
		var serving sync.WaitGroup
		serving.Go(func() { r.server.ServeForwarded(leader, "two") })
		_, _ = io.ReadFull(standby, make([]byte, 16)) // the challenge; a failure shows below
		fmt.Fprintf(standby, "GET /mirrors/main/transactions HTTP/1.0\r\nHost: localhost\r\nZeoraid-Caller: %s\r\n\r\n", call)
		response, err := http.ReadResponse(bufio.NewReader(standby), nil)
		if err != nil || response.StatusCode != want {
			t.Errorf("%s: got %v, %v; want status %d", call, response, err, want)
		}
		standby.Close()
		serving.Wait()
	}
}
