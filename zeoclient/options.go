package zeoclient

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"log/slog"
	"math"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/internal/zeo/gatewayproto"
	"github.com/zeoraid/raidstorage/storage"
)

// serverArgs holds what only zeoraid sets.
type serverArgs = opening.Hidden[opening.Client]

// Options selects the storage that [Open] connects to and configures the
// client. A zero field selects its default.
type Options struct {
	// Addresses lists the server's addresses, which are tried in order. At least
	// one is required. An address is "host:port" or the path of a Unix socket,
	// which must contain a slash.
	Addresses []string
	// Storage is the name of the storage on the server. The default is "1".
	Storage string
	// ReadOnly opens the storage read-only. ReadOnlyFallback opens it read-only
	// only while no server accepts writes. At most one of them may be set.
	ReadOnly, ReadOnlyFallback bool
	// TLS configures encryption. If it is nil, connections are not encrypted. If
	// its ServerName is empty, the certificate is verified against the host of
	// the address.
	TLS *tls.Config
	// Dial opens the underlying connections; TLS, if configured, runs on top of
	// them. The default is a [net.Dialer].
	Dial func(ctx context.Context, network, address string) (net.Conn, error)
	// DialTimeout limits connection setup, including the handshake and
	// registration. The default is 10 s.
	DialTimeout time.Duration
	// CallTimeout limits each call, not counting the time that a long message
	// takes on a slow link. The default is 30 s. For a vote it includes the wait
	// for the server's commit lock. Pack is limited only by its context, as long
	// as the server answers pings. A server of this project reports the progress of
	// long commits, iterations and searches, which restarts the timeout.
	CallTimeout time.Duration
	// SilenceTimeout closes a connection, and fails its calls, when nothing
	// arrives from the server for this long. The client sends heartbeats
	// continuously, so the server must answer pings while it is busy, which the
	// Python server does not. If it is 0, a silent connection is closed after
	// CallTimeout.
	SilenceTimeout time.Duration
	// CacheBytes limits the in-memory cache of revisions. 0 disables the cache.
	CacheBytes int64
	// ReadAhead asks the server to add the objects that are likely to be needed
	// next to each load, which saves most round trips of a client that follows
	// references. It requires CacheBytes, and has no effect on a server that does
	// not offer it, such as Python's.
	ReadAhead bool
	// MaxFrameBytes limits the size of a message from the server, and thus of a
	// record. The default is the protocol's maximum of 4 GiB, as in the server.
	// A client that stores a longer record cannot read it back.
	MaxFrameBytes int64
	// TempDir holds blobs in transit. The default is [os.TempDir].
	TempDir string
	// SharedBlobDir is the server's blob directory as mounted on this machine.
	// If it is set, blobs are read and written there instead of being sent over
	// the connection, as with shared-blob-dir in the Python client. Server and
	// client both need permission to write there and to read each other's files.
	SharedBlobDir string
	// Overlap makes transactions implement [storage.FinishStarter]. It
	// requires a server that rejects a vote unless the vote follows the
	// preceding finish on the same connection. Cluster hosts do so for the files
	// that they export; the Python ZEO server does not.
	Overlap bool
	// NoPackGC makes [Storage.Pack] remove only old revisions, with or without
	// GC in its options. Python's server, and this module's up to release 0.10,
	// must have pack-gc false, because a client can neither request nor check
	// that. A mirror refuses a pack with GC if a full backend has this option,
	// and another backend that is not a spare lacks it.
	NoPackGC bool
	// Label, if set, identifies the client in the server's log.
	Label string
	// Name is returned by [Storage.Name]. The default consists of the addresses
	// and the storage's name.
	Name string
	// Logger records connects and disconnects. If it is nil, nothing is logged.
	Logger *slog.Logger

	serverArgs                        //lint:ignore U1000 opening.Args finds it by its method
	tap              gatewayproto.Tap // see gateway.go
	writableRetry    time.Duration    // how often a read-only fallback looks for a writable server
	closeTimeout     time.Duration    // how long the server may take to close its side
	heartbeatTimeout time.Duration    // how long Check waits for any message
}

const (
	defaultDialTimeout   = 10 * time.Second
	defaultCallTimeout   = 30 * time.Second
	defaultMaxFrame      = math.MaxUint32
	defaultWritableRetry = 30 * time.Second
	defaultCloseTimeout  = time.Second
	minHeartbeatTimeout  = 8 * time.Second // raised to 80% of CallTimeout/6, to match a mirror's heartbeat timeout
)

// Validate checks the options and returns a [*storage.InvalidError] for
// each problem, joined.
func (o Options) Validate() error {
	var errs []error
	invalid := func(reason string) {
		errs = append(errs, &storage.InvalidError{Op: "zeoclient options", Reason: reason})
	}
	if len(o.Addresses) == 0 {
		invalid("no address")
	}
	for _, address := range o.Addresses {
		if address == "" {
			invalid("empty address")
		}
	}
	if o.DialTimeout < 0 || o.CallTimeout < 0 || o.SilenceTimeout < 0 {
		invalid("negative timeout")
	}
	if o.CacheBytes < 0 || o.MaxFrameBytes < 0 {
		invalid("negative size")
	}
	if o.ReadAhead && o.CacheBytes == 0 {
		invalid("ReadAhead requires CacheBytes")
	}
	if o.ReadOnly && o.ReadOnlyFallback {
		invalid("ReadOnly and ReadOnlyFallback are mutually exclusive")
	}
	return errors.Join(errs...)
}

// withDefaults returns a copy with the defaults filled in.
func (o Options) withDefaults() Options {
	o.Addresses = slices.Clone(o.Addresses)
	o.Storage = cmp.Or(o.Storage, "1")
	o.DialTimeout = cmp.Or(o.DialTimeout, defaultDialTimeout)
	o.CallTimeout = cmp.Or(o.CallTimeout, defaultCallTimeout)
	o.MaxFrameBytes = cmp.Or(o.MaxFrameBytes, defaultMaxFrame)
	o.writableRetry = cmp.Or(o.writableRetry, defaultWritableRetry)
	o.closeTimeout = cmp.Or(o.closeTimeout, defaultCloseTimeout)
	o.heartbeatTimeout = cmp.Or(o.heartbeatTimeout, max(minHeartbeatTimeout, o.CallTimeout/6*4/5))
	if o.Dial == nil {
		o.Dial = (&net.Dialer{}).DialContext
	}
	if o.Name == "" {
		o.Name = strings.Join(o.Addresses, ",") + "/" + o.Storage
	}
	if o.Logger == nil {
		o.Logger = slog.New(slog.DiscardHandler)
	}
	if o.TLS != nil {
		o.TLS = o.TLS.Clone()
	}
	return o
}
