package member

import (
	"context"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/server/setup/hostaddr"
)

// Without rule H25: etcd cannot reconnect while the name server is down, so there is no failover.
func TestListedNamesResolveWithoutANameServer(t *testing.T) {
	t.Parallel()
	v4, v6 := netip.MustParseAddr("127.0.0.7"), netip.IPv6Loopback()
	table := hostaddr.Table{"Short-Name": {v4}, "two.invalid.": {v6}}
	r := newResolver(func() hostaddr.Table { return table }, func(_ context.Context, _, name string) ([]netip.Addr, error) {
		if !strings.HasPrefix(name, "other.invalid.") {
			t.Errorf("the name server was asked for %s", name)
		}
		return []netip.Addr{v4}, nil
	})
	for name, want := range map[string][]netip.Addr{"short-name": {v4}, "two.invalid": {v6}, "other.invalid": {v4}, "short-name.search.invalid.": nil} {
		if got, err := r.LookupNetIP(t.Context(), "ip", name); !slices.Equal(got, want) {
			t.Errorf("%s resolves to %v (%v), want %v", name, got, err, want)
		}
	}
}
