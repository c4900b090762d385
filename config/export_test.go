package config

import "time"

// PlaceOf is what the status says of where a member is.
func PlaceOf(v Storage) string { return location(v) }

// CallTimeout is how long a call to a member may take that is a ZEO server.
func (m *Mirror) CallTimeout() time.Duration { return m.clientOptions("", nil).CallTimeout }

// InTime is what a start does with directories.
func InTime(do func()) (ended bool) {
	_, ended = withDiskTimeout(func() struct{} { do(); return struct{}{} })
	return ended
}

// NotOurs is the error of a storage that could not be opened.
func NotOurs(f *FileStorage, err error) error { return f.explainPermission(err) }

// The TLS configurations with which a leader and a ZEO client backend connect.
var (
	ClusterClientTLS = (*Cluster).clientTLS
	ZEOClientTLS     = (*ZEOClient).clientTLS
)
