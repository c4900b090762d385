package config

import (
	"crypto/tls"
	"sync"
	"time"
)

// leaderTimeoutMargin is what a failover may take beyond two leases: an election in etcd, and the
// wait for the backend of the lost host.
const leaderTimeoutMargin = 4 * time.Second

// LeaderTimeout returns how long a standby keeps its clients after it has lost the leader.
func LeaderTimeout(c *Cluster) time.Duration { return 2*c.Lease + leaderTimeoutMargin }

// DialTLS returns a function that returns the TLS configuration for the next connection to a cluster port,
// or nil for plain TCP.
func DialTLS(c *Cluster) func() (*tls.Config, error) {
	if c.SecretFile == "" {
		return c.clientTLS // reads the files each time, because they may have been renewed
	}
	// A takeover dials several times for each database. A resumed session needs no signatures, and the
	// secrets change only with a restart, which ends the sessions of both sides.
	issue := sync.OnceValues(func() (*tls.Config, error) {
		tlsConfig, err := c.issueTLS()
		if err == nil {
			tlsConfig.ClientSessionCache = tls.NewLRUClientSessionCache(0)
		}
		return tlsConfig, err
	})
	return func() (*tls.Config, error) {
		tlsConfig, err := issue()
		if err != nil {
			return nil, err
		}
		return c.bindToStore(tlsConfig), nil
	}
}
