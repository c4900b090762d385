package config

import (
	"context"
	"fmt"
	"slices"

	"github.com/zeoraid/raidstorage/cluster"
)

// FetchStatus fetches the status of the named host through its cluster port. See [cluster.FetchStatus].
func (c *Cluster) FetchStatus(ctx context.Context, host string) ([]byte, error) {
	i := slices.IndexFunc(c.Hosts, func(h Host) bool { return h.Name == host })
	if i < 0 {
		return nil, fmt.Errorf("host %s is not in the configuration", quote(host))
	}
	secure, err := c.clientTLS()
	if err != nil {
		return nil, err
	}
	return cluster.FetchStatus(ctx, c.Hosts[i].Address.String(), secure)
}
