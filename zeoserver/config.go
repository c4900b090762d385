package zeoserver

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"time"

	"github.com/zeoraid/raidstorage"
)

// Config says what a Server serves. A zero field stands for its default.
type Config struct {
	// Storages are what clients name when they register, at least one. The caller
	// closes them, after the Server.
	Storages map[string]raidstorage.Storage
	// ReadOnly refuses connections that want to write.
	ReadOnly bool
	// InvalidationQueueSize is how many of the last transactions are remembered, so
	// that clients that come back learn what changed. Default 100.
	InvalidationQueueSize int
	// InvalidationAge is how old the last transaction that a client has seen may be,
	// if the queue does not reach so far back, to look up in the storage what
	// changed. 0: it is not looked up.
	InvalidationAge time.Duration
	// TransactionTimeout is how long a client may hold the commit lock after its
	// vote; then its connection is closed. 0: no limit.
	TransactionTimeout time.Duration
	// ClientConflictResolution has clients resolve the conflicts that the server cannot merge.
	ClientConflictResolution bool
	// EarlyVotes answers most votes from a [raidstorage.Foreteller]'s prediction and runs the
	// real vote at the finish, which raises the throughput of concurrent commits. It breaks
	// two-phase commit: a full disk, a lost quorum or a pack can then fail a finish after a
	// successful vote, while the transaction's other participants commit. Enable it only if no
	// transaction has a second participant, such as another database or outgoing mail.
	EarlyVotes bool
	// Msgpack prefers MessagePack. Clients choose, all the same.
	Msgpack bool
	// RefuseReadOnlyPack keeps clients that have connected read-only from packing, which
	// ZEO's own server lets them.
	RefuseReadOnlyPack bool
	// AllowPython2 serves databases that Python 2 has written to clients of Python 3, too, which
	// take the texts of such records for something else.
	AllowPython2 bool
	// Fresh is for servers of which another one may take the place, without this one knowing
	// it yet. It returns nil if this one was still the right one at some moment after the
	// call began; then what it knows is the newest state. It is asked before clients
	// are told of that; upon an error they are dropped, and look for the other server. New ones
	// are greeted when it returns nil. If its context has ended already it must not wait, and
	// still returns nil if it is certain. Nil: there is no other server.
	Fresh func(context.Context) error

	// MaxFrameBytes is the longest message taken of a registered client, and so bounds
	// its records. A longer one is an error in its transaction. Default 4 GiB - 1, which is
	// all that the protocol can say.
	MaxFrameBytes int64
	// MaxConnections is the number of connections above which new ones are closed at
	// once. Default 4096.
	MaxConnections int
	// MaxInFlight is how many loads of one connection run at a time. Default 64.
	MaxInFlight int
	// SendBufferBytes is how much may wait to be sent to one client. One that reads
	// so slowly that invalidations exceed it is dropped. Default 16 MiB.
	SendBufferBytes int
	// StageMemoryBytes is how much of a transaction's data waits in memory for the
	// vote; what is more goes to a temporary file. Default 8 MiB.
	StageMemoryBytes int64
	// HandshakeTimeout is the time from connecting to registering. Default 30 s.
	HandshakeTimeout time.Duration
	// WriteTimeout is how long a client may take no byte of what is sent to it before
	// it is dropped. Default 2 minutes.
	WriteTimeout time.Duration
	// MemoryBytes is what all clients together may hold in memory: messages that have
	// arrived in part, transactions that wait for their vote, answers that are not read
	// yet. Above it they wait for each other, use files, or are dropped if they read
	// nothing; a single message may exceed it. Default 1 GiB.
	MemoryBytes int64
	// TempDir is for large transactions and blobs. Default os.TempDir.
	TempDir string
	// TempDirs are used instead, by the names of storages: the first directory in which a
	// file can be made, else TempDir; one with less than 1 GiB free is used only if no other has
	// more. A blob is best uploaded to the disk on which it will
	// be. The last element of a path is made if it is missing; its parents are not, as a
	// disk may not be mounted.
	TempDirs map[string][]string

	// Logger is for what happens; nil: nothing is logged.
	Logger *slog.Logger
	// Clock tells the time, for status, log and invalidation age. Default time.Now.
	Clock func() time.Time
}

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

// Validate returns all that is wrong with the configuration, as joined
// *raidstorage.InvalidErrors.
func (c *Config) Validate() error {
	var errs []error
	wrong := func(format string, args ...any) {
		errs = append(errs, &raidstorage.InvalidError{Op: "zeoserver config", Reason: fmt.Sprintf(format, args...)})
	}
	if len(c.Storages) == 0 {
		wrong("Storages is empty")
	}
	for name, s := range c.Storages {
		if s == nil {
			wrong("storage %q is nil", name)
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
			wrong("%s is negative", name)
		}
	}
	return errors.Join(errs...)
}

// withDefaults returns a copy with nothing left to choose.
func (c Config) withDefaults() Config {
	c.Storages = maps.Clone(c.Storages)
	c.InvalidationQueueSize = orDefault(c.InvalidationQueueSize, defaultQueueSize)
	c.MaxFrameBytes = orDefault(c.MaxFrameBytes, defaultMaxFrame)
	c.MaxConnections = orDefault(c.MaxConnections, defaultMaxConnections)
	c.MaxInFlight = orDefault(c.MaxInFlight, defaultMaxInFlight)
	c.SendBufferBytes = orDefault(c.SendBufferBytes, defaultSendBuffer)
	c.StageMemoryBytes = orDefault(c.StageMemoryBytes, defaultStageMemory)
	c.MemoryBytes = orDefault(c.MemoryBytes, defaultMemory)
	c.HandshakeTimeout = orDefault(c.HandshakeTimeout, defaultHandshakeTimeout)
	c.WriteTimeout = orDefault(c.WriteTimeout, defaultWriteTimeout)
	c.TempDir = orDefault(c.TempDir, os.TempDir())
	c.TempDirs = maps.Clone(c.TempDirs)
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}
	if c.Clock == nil {
		c.Clock = time.Now
	}
	return c
}

func orDefault[T comparable](v, def T) T {
	var zero T
	if v == zero {
		return def
	}
	return v
}
