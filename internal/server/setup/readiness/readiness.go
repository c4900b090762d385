// Package readiness holds the input and the results of the checks that a running server repeats: whether it
// could restart now, and lead now. The table of checks is in package config.
package readiness

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage/internal/disk/tempdir"
	"github.com/zeoraid/raidstorage/internal/server/setup/hostaddr"
)

// The kinds of findings. Each is raised as a warning "check-KIND".
const (
	Config      = "config"
	Address     = "address"
	Certificate = "certificate"
	Secret      = "secret"
	State       = "state"
	Backend     = "backend"
	Backup      = "backup"
	Hung        = "hung"
)

// Topic is what a finding is about.
type Topic struct {
	Kind string `json:"kind"`
	// Subject is MIRROR/NAME for a backend or backup, and the IP address for one that may move with the
	// leader. Otherwise it is empty.
	Subject string `json:"subject,omitempty"`
}

// Finding is a problem that a restart or a failover would meet. Its text must not change while it lasts.
type Finding struct {
	Topic
	Text string `json:"text"`
}

// Result is the outcome of the checks on one host. Hosts of different versions exchange it, so it may only
// gain fields.
type Result struct {
	Findings []Finding `json:"findings,omitempty"`
	// Secrets has the [Digest] of each cluster secret that the host accepts.
	Secrets []string `json:"secrets,omitempty"`
	// Archives identifies the archive that the host finds for each backup, by MIRROR/NAME.
	Archives map[string]string `json:"archives,omitempty"`
	// ReadOnly means that the host may lead, but would refuse commits. With StillWritable, it would do so only
	// after a restart.
	ReadOnly      bool `json:"read_only,omitempty"`
	StillWritable bool `json:"still_writable,omitempty"`
	// Sites is a [Digest] of the <site> sections in effect, or empty if there are none.
	Sites string `json:"sites,omitempty"`
	// OutOfService lists the failed and disabled backends, by mirror. Only the leader announces it.
	OutOfService map[string][]string `json:"out_of_service,omitempty"`
}

// RefusesCommits reports whether a host that announces the encoded [Result] would refuse commits as the leader.
func RefusesCommits(encoded string) bool {
	var r Result
	return json.Unmarshal([]byte(encoded), &r) == nil && r.ReadOnly && !r.StillWritable
}

// Server describes a running server, which may differ from what its files now say.
type Server struct {
	Host        string // its name in a cluster
	ChangedUser bool   // root has started it, and may read files that it cannot
	AdminFlag   bool   // a flag overrides the address in <admin>
	// ZEOHosts has the host part of each ZEO address, and Names the addresses of host names.
	ZEOHosts []string
	Names    hostaddr.Table
	// Loaded has the [Digest] of each secret that is read only at the start, by its configuration key.
	Loaded map[string]string
	// Shared has the cluster's settings in effect, unless an agreed configuration overrides the file.
	Shared map[string]string
	// Places has the paths and URLs of the data in use, by a description of their keys.
	Places map[string]string
	// Election is the [Digest] of the cluster's name and etcd's sorted URLs.
	Election string
	// BackendFaults has the errors of the health checks of a standby's open backends, by MIRROR/NAME.
	BackendFaults map[string]string
	// Records has the id of each standalone mirror, by name.
	Records map[string]string
	// StateFiles and Sockets must exist while it runs.
	StateFiles, Sockets []string
	// TLS and Programs are the certificates and the on-event programs in use.
	TLS      []TLSFiles
	Programs []string
}

// TLSFiles are the paths of one end of a connection. Each may be empty.
type TLSFiles struct{ Certificate, Key, CA string }

// Watch is the state of the repeated checks of a server. It serves one round at a time.
type Watch struct {
	Server Server
	Result Result // of the last round

	Disks   tempdir.Disks      // so that a disk that hangs holds one thread, and not one for each round
	Buckets map[string]*Bucket // by MIRROR/NAME
	Trusted map[string]bool    // the certificates that the CAs of their section have accepted in any round
}

// NewWatch returns the state before the first round.
func NewWatch() *Watch {
	return &Watch{Buckets: make(map[string]*Bucket), Trusted: make(map[string]bool)}
}

// Digest identifies values without revealing them, provided that they cannot be guessed.
func Digest(values ...string) string {
	return fmt.Sprintf("%.8x", sha256.Sum256(fmt.Appendf(nil, "zeoraid check %q", values)))
}

// Election returns [Server.Election].
func Election(cluster string, etcd []string) string {
	return Digest(append(slices.Sorted(slices.Values(etcd)), cluster)...)
}

// The pause between the checks of a bucket that works, and the longest for one that does not.
const bucketInterval, maxBucketRetry = 15 * time.Minute, time.Minute

// Bucket limits the checks of an archive whose requests cost money.
type Bucket struct {
	settings any
	due      time.Time
	retry    time.Duration
	err      error
}

// Check calls open if that is due or settings, which must be comparable, have changed. It returns the first
// error of the current outage, because the text of later ones may differ.
func (b *Bucket) Check(settings any, open func() error) error {
	if settings != b.settings {
		*b = Bucket{settings: settings}
	}
	if time.Now().Before(b.due) {
		return b.err
	}
	switch err := open(); {
	case err == nil:
		*b = Bucket{settings: settings, due: time.Now().Add(bucketInterval)}
	case b.err == nil: // the next round confirms it
		b.err = err
	default:
		b.retry = min(2*b.retry+time.Second, maxBucketRetry)
		b.due = time.Now().Add(b.retry)
	}
	return b.err
}
