//go:build long

package remote_test

import (
	"crypto/tls"
	"net"
	"os"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/server/hosts/remote"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/zeoclient"
)

// A partition is detected quickly during any call, however long the call's timeout is.
func TestPartitionIsDetected(t *testing.T) {
	t.Parallel()
	cert, pool := testutil.LoopbackCertificate(t)
	for name, config := range map[string]*tls.Config{"plain": nil, "TLS": {RootCAs: pool}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			checkPartition(t, cert, config)
		})
	}
}

func checkPartition(t *testing.T, cert tls.Certificate, config *tls.Config) {
	var link mutedListener
	wrap := link.wrap
	if config != nil {
		wrap = func(l net.Listener) net.Listener {
			return tls.NewListener(link.wrap(l), &tls.Config{Certificates: []tls.Certificate{cert}})
		}
	}
	address := serve(t, wrap, map[string]*remote.Exporter{"main/a": newExporter(t, inMemory(memstorage.New("a")))})
	o := dialOptions(t, address, 1)
	o.TLS = config
	o.Silence, o.Client.CallTimeout = 1500*time.Millisecond, time.Hour
	s := dial(t, o)
	if _, err := mirrorfixture.Commit(s, 1, "a"); err != nil {
		t.Fatal(err)
	}
	link.mute.Store(true)
	_, err := s.LoadBefore(t.Context(), 1, raidstorage.MaxTID)
	mirrorfixture.WantErr[*zeoclient.TimeoutError](t, "a load", err)
	o.Term = 2
	if _, err := remote.Dial(t.Context(), o); !os.IsTimeout(unwrapped(err)) {
		t.Errorf("borrowing of a silent host: %v", err)
	}
}
