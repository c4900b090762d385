package zeoserver

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/storage"
)

// Config configures a [Server]. A zero field selects its default.
type Config struct {
	// Storages maps the names that clients register for to storages. At least
	// one is required. The caller must close the storages after closing the
	// server.
	Storages map[string]storage.Storage
	// ReadOnly rejects connections that request write access.
	ReadOnly bool
	// InvalidationQueueSize is the number of recent transactions that the server
	// remembers, so that reconnecting clients can learn which objects changed.
	// The default is 100.
	InvalidationQueueSize int
	// InvalidationAge applies when a client's last transaction is no longer in
	// the invalidation queue. If that transaction is at most this old, the
	// server reads the changes from the storage. 0 disables the lookup.
	InvalidationAge time.Duration
	// TransactionTimeout is how long a client may hold the commit lock after its
	// vote before the server closes its connection. 0 means no limit.
	TransactionTimeout time.Duration
	// ClientConflictResolution lets clients resolve the conflicts that the
	// server cannot merge.
	ClientConflictResolution bool
	// DisableReadAhead stops the server from adding likely next objects to the
	// loads of clients that ask for them, and from learning the order of loads.
	DisableReadAhead bool
	// Addresses returns the addresses of all servers that serve these storages at
	// the same time, as HOST:PORT. Each of them must return the same set. Clients
	// derive from it the order in which they vote in several databases. If it is
	// nil, the server reports the address at which it accepted the connection.
	Addresses func() []string
	// Msgpack makes MessagePack the preferred encoding. The client still makes
	// the final choice.
	Msgpack bool
	// RefuseReadOnlyPack rejects packs from read-only clients, which the Python
	// ZEO server allows.
	RefuseReadOnlyPack bool
	// NoPackGC makes the packs of all clients remove only old revisions, like
	// pack-gc false. Set it unless ZODB pickles refer to every object in use.
	// Otherwise a client such as zeopack removes the other objects as garbage.
	NoPackGC bool
	// AllowPython2 lets Python 3 clients open databases written by Python 2,
	// although they misread the strings in such records.
	AllowPython2 bool
	// Fresh guards against stale reads when another server can take over without
	// this one noticing. It must return nil only if this server was still the
	// leader at some moment after the call began, which proves that its state is
	// current. Leave it nil if there is no other server.
	//
	// The server calls Fresh before it reports its latest state to clients. On
	// an error it disconnects them, so that they look for the other server. New
	// clients receive the handshake only once Fresh returns nil. If the context
	// is already done, Fresh must not block, but should still return nil if
	// leadership is certain.
	Fresh func(context.Context) error

	// MaxFrameBytes limits the size of a message from a registered client, and
	// thus of a record. A longer message fails its transaction. The default is
	// the protocol's maximum, 4 GiB - 1.
	MaxFrameBytes int64
	// MaxConnections limits the number of connections. Further connections are
	// closed immediately. The default is 4096.
	MaxConnections int
	// MaxInFlight limits the number of concurrent loads per connection. The
	// default is 64.
	MaxInFlight int
	// SendBufferBytes limits the data queued for one client. A client that reads
	// so slowly that its invalidations exceed the limit is disconnected. The
	// default is 16 MiB.
	SendBufferBytes int
	// StageMemoryBytes limits how much of a transaction's records and small blobs
	// is buffered in memory until the vote. The rest spills to temporary files. The
	// default is 8 MiB.
	StageMemoryBytes int64
	// HandshakeTimeout limits the time from connecting to registering. The
	// default is 30 s.
	HandshakeTimeout time.Duration
	// WriteTimeout is how long a write to a client may make no progress before
	// the client is disconnected. The default is 2 minutes.
	WriteTimeout time.Duration
	// MemoryBytes limits the memory used by all clients together for partially
	// received messages, transactions that have not voted yet, loads, and
	// unread replies. Above the limit, clients wait or spill to files, and
	// those that read nothing are disconnected. One incoming message at a time
	// may exceed the limit, and so may two loaded records of each connection.
	// The default is 1 GiB.
	MemoryBytes int64
	// TempDir holds large transactions and large blobs. The default is
	// [os.TempDir].
	TempDir string
	// TempDirs overrides TempDir per storage name. The server uses the first
	// directory in which it can create a file, and falls back to TempDir. A
	// directory with less than 1 GiB free is used only if no other has more.
	// Prefer directories on the disk that will store the blobs. The last element
	// of a path is created if it is missing. Its parents are not, because the
	// disk may not be mounted.
	TempDirs map[string][]string

	// Logger receives the server's log. If it is nil, nothing is logged.
	Logger *slog.Logger
	// Clock returns the current time for the status, the log, the invalidation
	// age and the check of pack times. The default is [time.Now].
	Clock func() time.Time

	serverArgs //lint:ignore U1000 opening.Args finds it by its method
}

// serverArgs holds what only the zeoraid server sets.
type serverArgs = opening.Hidden[opening.Server]

const (
	defaultQueueSize        = 100
	defaultMaxFrame         = 1<<32 - 1
	defaultMaxConnections   = 4096
	defaultMaxInFlight      = 64
	defaultSendBuffer       = 16 << 20
	defaultStageMemory      = 8 << 20
	defaultMemory           = 1 << 30
	defaultHandshakeTimeout = 30 * time.Second
	defaultWriteTimeout     = 2 * time.Minute
)

// Validate checks the configuration and returns a [*storage.InvalidError]
// for each problem, joined.
func (c *Config) Validate() error {
	var errs []error
	invalid := func(format string, args ...any) {
		errs = append(errs, &storage.InvalidError{Op: "zeoserver config", Reason: fmt.Sprintf(format, args...)})
	}
	if len(c.Storages) == 0 {
		invalid("Storages is empty")
	}
	for name, s := range c.Storages {
		if s == nil {
			invalid("storage %q is nil", name)
		}
	}
	for name, v := range map[string]int64{
		"InvalidationQueueSize": int64(c.InvalidationQueueSize), "InvalidationAge": int64(c.InvalidationAge),
		"TransactionTimeout": int64(c.TransactionTimeout), "MaxFrameBytes": c.MaxFrameBytes,
		"MaxConnections": int64(c.MaxConnections), "MaxInFlight": int64(c.MaxInFlight),
		"SendBufferBytes": int64(c.SendBufferBytes), "StageMemoryBytes": c.StageMemoryBytes,
		"MemoryBytes": c.MemoryBytes, "HandshakeTimeout": int64(c.HandshakeTimeout), "WriteTimeout": int64(c.WriteTimeout),
	} {
		if v < 0 {
			invalid("%s is negative", name)
		}
	}
	return errors.Join(errs...)
}

// withDefaults returns a copy with nothing left to choose.
func (c Config) withDefaults() Config {
	c.Storages = maps.Clone(c.Storages)
	c.InvalidationQueueSize = cmp.Or(c.InvalidationQueueSize, defaultQueueSize)
	c.MaxFrameBytes = cmp.Or(c.MaxFrameBytes, defaultMaxFrame)
	c.MaxConnections = cmp.Or(c.MaxConnections, defaultMaxConnections)
	c.MaxInFlight = cmp.Or(c.MaxInFlight, defaultMaxInFlight)
	c.SendBufferBytes = cmp.Or(c.SendBufferBytes, defaultSendBuffer)
	c.StageMemoryBytes = cmp.Or(c.StageMemoryBytes, defaultStageMemory)
	c.MemoryBytes = cmp.Or(c.MemoryBytes, defaultMemory)
	c.HandshakeTimeout = cmp.Or(c.HandshakeTimeout, defaultHandshakeTimeout)
	c.WriteTimeout = cmp.Or(c.WriteTimeout, defaultWriteTimeout)
	c.TempDir = cmp.Or(c.TempDir, os.TempDir())
	c.TempDirs = maps.Clone(c.TempDirs)
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}
	if c.Clock == nil {
		c.Clock = time.Now
	}
	return c
}
