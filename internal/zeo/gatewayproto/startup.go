package gatewayproto

import (
	"context"
	"time"

	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// QueueSource is a storage that can copy the leader's invalidation queue.
type QueueSource interface {
	// Recent returns the leader's reply to MethodRecent, or None if there is none.
	Recent(ctx context.Context, through storage.TID) zeowire.Value
}

// Settings is the reply to MethodSettings: the part of a server's configuration that a proxy needs in
// order to treat clients as the server does.
type Settings struct {
	Storages                 []string      `json:"storages"` // sorted
	InvalidationQueueSize    int           `json:"invalidation_queue_size"`
	InvalidationAge          time.Duration `json:"invalidation_age"`
	TransactionTimeout       time.Duration `json:"transaction_timeout"`
	MaxFrameBytes            int64         `json:"max_frame_bytes"`
	ClientConflictResolution bool          `json:"client_conflict_resolution"`
	Msgpack                  bool          `json:"msgpack"`
	RefuseReadOnlyPack       bool          `json:"refuse_read_only_pack"`
	AllowPython2             bool          `json:"allow_python2"`
	DisableReadAhead         bool          `json:"disable_read_ahead"`
}
