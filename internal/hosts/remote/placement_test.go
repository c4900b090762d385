package remote_test

import (
	"bufio"
	"context"
	"fmt"
	"net"
	"strings"
	"sync"
	"testing"

	"github.com/zeoraid/raidstorage/internal/disk/placement"
	"github.com/zeoraid/raidstorage/internal/hosts/remote"
	"github.com/zeoraid/raidstorage/internal/mirror/openargs"
	"github.com/zeoraid/raidstorage/memstorage"
)

// During an upgrade, the leader must be able to resync the backend of a host that has any released version.
func TestReleasedHostsThatRefuseAPlacementAreAskedAgain(t *testing.T) {
	t.Parallel()
	for version, refusal := range map[string]string{
		"0.2.0":           "failed this host does not know the word %q: the hosts have different versions\n",
		"0.3.0 and 0.4.0": "failed unknown request option %q: the hosts have different versions\n",
	} {
		t.Run(version, func(t *testing.T) {
			t.Parallel()
			o := dialOptions(t, serve(t, nil, map[string]*remote.Exporter{"main/a": newExporter(t, inMemory(memstorage.New("a")))}), 1)
			var released sync.WaitGroup
			var refused string
			first := make(chan net.Conn, 1)
			leader, host := net.Pipe()
			first <- leader
			released.Go(func() {
				defer host.Close()
				line, _ := bufio.NewReader(host).ReadString('\n')
				refused = strings.TrimSpace(line[strings.LastIndex(line, " ")+1:])
				fmt.Fprintf(host, refusal, refused)
			})
			o.Client.Dial = func(ctx context.Context, network, address string) (net.Conn, error) {
				select {
				case nc := <-first:
					return nc, nil
				default:
					return new(net.Dialer).DialContext(ctx, network, address)
				}
			}
			ctx, _ := openargs.WithPlacement(t.Context(), placement.Request{Resync: true, Redundant: true})
			s, err := remote.Dial(ctx, o)
			released.Wait()
			if err != nil {
				t.Fatal(err)
			}
			defer s.Close()
			if !strings.HasPrefix(refused, "placement=") {
				t.Errorf("the first request ended with %q, want a placement", refused)
			}
		})
	}
}
