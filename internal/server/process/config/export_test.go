package config

import "time"

// Location returns the location of a backend as the status shows it.
func Location(v Storage) string { return location(v) }

// CallTimeout returns the call timeout for a backend that is a ZEO server.
func (m *Mirror) CallTimeout() time.Duration { return m.clientOptions("", nil).CallTimeout }

// WithDiskTimeout runs do with the timeout that startup uses for directories, and reports whether it
// returned.
func WithDiskTimeout(do func()) (ended bool) {
	_, ended = withDiskTimeout(func() struct{} { do(); return struct{}{} })
	return ended
}

// ExplainPermission returns the explained error for a storage that could not be opened.
func ExplainPermission(f *FileStorage, err error) error { return f.explainPermission(err) }

// The TLS configurations with which a leader and a ZEO client backend connect.
var (
	ClusterClientTLS = (*Cluster).clientTLS
	ZEOClientTLS     = (*ZEOClient).clientTLS
)

// TempDirs returns the directories for spooling large transactions and blobs, by storage name.
func (c *Config) TempDirs() map[string][]string {
	all := make(map[string][]string)
	for _, v := range c.Here() {
		if dirs := tempDirs(v); dirs != nil {
			all[v.Name] = dirs
		}
	}
	return all
}

// Empty reports whether there are no changes.
func (d Difference) Empty() bool { return len(d.Changes)+len(d.Hosts)+len(d.Sites)+len(d.Fixed) == 0 }
