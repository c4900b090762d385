package verify

import (
	"context"
	"iter"
	"sync"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/state/damage"
	"github.com/zeoraid/raidstorage/storage"
)

// Mirror is the mirror whose replicas are verified. Its methods are safe for concurrent use.
type Mirror interface {
	compare.Env
	// PackTimeout returns the timeout of a call that may read an entire storage.
	PackTimeout() time.Duration
	// View returns the replicas that serve reads now.
	View() View
	// Membership returns the current membership record.
	Membership() Membership
	// Lock acquires the commit lock, and resolves in-doubt transactions.
	Lock(ctx context.Context) (Locked, error)
	// Iterate reads the log from any in-sync replica.
	Iterate(ctx context.Context, from, through storage.TID) iter.Seq2[*storage.Transaction, error]
	// Background waits until no pack, recovery or configuration change is running, and registers
	// an operation that yields to them: yield is called when one of them wants to start. The caller
	// must call done when the operation has stopped.
	Background(ctx context.Context, operation string, yield func()) (done func(), err error)

	// BlobReplicas returns the replicas that should have the blobs of transaction tid: serving,
	// and the asynchronous replicas that have reached tid. complete reports whether these are all
	// backends other than spares.
	BlobReplicas(serving []Replica, tid storage.TID) (replicas []Replica, complete bool)
	// LostBlobs returns the lost blobs in the membership record, or nil.
	LostBlobs() *BlobList
	// UpdateLostBlobs replaces the lost blobs in the membership record with the result of edit.
	// It acquires the commit lock.
	UpdateLostBlobs(ctx context.Context, edit func(old *BlobList) *BlobList) error
	// PartialBlobsChanged is called when the result of [Verifier.PartialBlobs] may have changed.
	PartialBlobsChanged()
}

// Locked is a mirror whose commit lock is held. No replica joins the in-sync set until Unlock.
type Locked interface {
	// Unlock releases the commit lock.
	Unlock()
	// Live returns the in-sync replicas that have not failed.
	Live() []Replica
	// Read calls read for all replicas concurrently, with the read timeout, and returns the results
	// in the same order.
	Read(ctx context.Context, replicas []Replica, read func(context.Context, Replica) (any, error)) []Result
	// Write calls write with the vote timeout. It ignores the cancellation of ctx, so that a repair
	// that has started completes. An error does not fail the replica, which would then be reopened
	// and taken for healthy; the caller uses MarkDamaged instead.
	Write(ctx context.Context, r Replica, write func(context.Context) (string, error)) (string, error)
	// Degrade removes the named backends from the in-sync set and marks them as damaged, provided
	// that enough other backends respond under their commit locks (rule C4). Otherwise it changes
	// nothing, and kept explains why.
	Degrade(ctx context.Context, names []string, reason func(name string) string) (kept string, err error)
	// MarkDamaged marks a backend as damaged in the membership record, without degrading it.
	MarkDamaged(ctx context.Context, name, reason string) error
	// Repaired counts and announces a repair of the named backend.
	Repaired(name, reason string)
}

// Result is the result of [Locked.Read] for one replica.
type Result struct {
	Value any
	Err   error
}

// Replica is a backend for as long as its storage stays open. A backend that is reopened is a
// different Replica with the same name. Implementations must be comparable.
type Replica interface {
	// Name returns the name of the backend.
	Name() string
	// Storage returns the storage, with its optional interfaces and a timeout on each call.
	Storage() storage.Storage
	// Failed reports whether the mirror has stopped using the replica.
	Failed() bool
	// Fail takes the replica out of service, without marking it as damaged.
	Fail(reason error)
	// AwaitReleases waits until the replica has removed the temporary links to committed blobs.
	// Removing a link changes the stamp of the file.
	AwaitReleases(ctx context.Context)
	// CountRepair counts a blob that was copied to the replica in the background.
	CountRepair()
}

// View is a snapshot of the replicas that serve reads.
type View struct {
	Last    storage.TID // the last acknowledged transaction
	Serving []Replica   // in configured order
	LeftOut []string    // the names of all other backends
}

// Membership is the part of the membership record that a verification consults.
type Membership struct {
	InSync                 []string
	FullBackends           int         // the number of backends that are meant to hold everything
	PackHorizon            storage.TID // the pack time of the mirror's last pack
	Unpacked               []string    // the backends that may still hold what that pack removed
	Unconfirmed            []string    // the backends whose data rests on a single read of another
	MayBePackedDifferently bool        // a pack is unfinished, or an in-sync backend is in Unpacked
}

// Config configures a [Verifier].
type Config struct {
	// Clock returns the time by which progress reports are spaced.
	Clock func() time.Time
	// ProgressInterval is the shortest time between two periodic progress reports.
	ProgressInterval time.Duration
	// RetryDelay is the delay before a failed read is repeated. It doubles with each failure.
	RetryDelay time.Duration
	// CopyBlobs allows [Verifier.RetryMissingBlobs] to copy blobs, not only to report them.
	CopyBlobs bool
	// Archives, if not nil, returns the archives of the mirror's backups.
	Archives func() []Archive
	// Damage is the mirror's list of known damage, which verifications read and update.
	Damage *damage.List
	// CheckFiles, if not nil, reads the auxiliary files of the named backends, and passes their faults to [Verifier.NoteFault].
	CheckFiles func(ctx context.Context, backends []string)
	// TempFile creates a file for a blob from an archive.
	TempFile func() (TempFile, error)
}

// Verifier verifies and repairs the replicas of one mirror. It is safe for concurrent use.
type Verifier struct {
	mirror Mirror
	cfg    Config

	// mu guards the lists below, which supplement the lost blobs in the membership record. The
	// lists are replaced, never modified. No other lock is acquired while mu is held.
	mu       sync.Mutex
	suspect  *BlobList // reported since the last pass began, and not yet checked
	checking *BlobList // the suspects of the running pass
	partial  *BlobList // present on some replicas and missing on others; a replica that is away may be the only holder
	sampled  *BlobList // missed by a sample; all blobs have yet to be checked

	storedHint, missedHint atomic.Uint64 // oids for the next sample, or 0
	sampleDue, passDue     chan struct{} // capacity 1
	// placing is a mutex. A verification would blame a replica on which a blob appears during its repair.
	placing chan struct{}

	faultLogs []*faultLog // of the running verifications; guarded by mu
}

// New returns a verifier for mirror.
func New(mirror Mirror, cfg Config) *Verifier {
	return &Verifier{
		mirror:    mirror,
		cfg:       cfg,
		sampleDue: make(chan struct{}, 1),
		passDue:   make(chan struct{}, 1),
		placing:   make(chan struct{}, 1),
	}
}

// repairerOf returns the repair interface of a replica, or nil if it cannot be repaired in place.
func repairerOf(r Replica) storage.Mender {
	repairer, _ := storage.Can[storage.Mender](r.Storage())
	return repairer
}
