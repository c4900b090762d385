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
