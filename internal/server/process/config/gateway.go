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
func (c *Cluster) LeaderTimeout() time.Duration { return 2*c.Lease + leaderTimeoutMargin }

// DialTLS returns a function that returns the TLS configuration for the next connection to a cluster port,
// or nil for plain TCP. Only the zeoraid server needs it.
func (c *Cluster) DialTLS() func() (*tls.Config, error) {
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

// TransitDirs returns, by mirror, a writable directory for the blobs that a standby exchanges with the
// leader. It is empty where the system's temporary directory must do. Only the zeoraid server needs it.
func (c *Config) TransitDirs() map[string]string {
	dirs := make(map[string]string)
	for name, m := range mirrors(c.Storages) {
		dirs[name], _ = withDiskTimeout(func() string { return firstWritable(m.ownTempDirs()) })
	}
	return dirs
}
