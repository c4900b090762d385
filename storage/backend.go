package storage

import (
	"context"
	"fmt"
	"slices"

	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/internal/base/silence"
)

// Backend configures one replica of a mirror.
type Backend struct {
	// Name identifies the backend in the membership record.
	Name string
	// Open opens the storage. The mirror calls it at startup, and after each failure once
	// the previous storage has been closed. The context is canceled when Open returns, and
	// has a deadline that [StillOpening] extends.
	Open func(context.Context) (Storage, error)
	// Identity optionally distinguishes this storage from another with the same Name, for
	// example by path or address. At startup, a backend whose identity differs from the one
	// in the membership record is not trusted, and is resynced. To open a database whose
	// backends have all moved, use raidstorage.Config.Force.
	Identity string
	// Place is the optional location of the storage, for display: the path of its file or
	// the address of its server. It may change at any time.
	Place string
	// Near marks a storage that is local to this process while others are remote. The log is
	// read from this backend as long as it is in sync, because that costs no network
	// traffic.
	Near bool
	// Local means that Open needs no other server. If such a backend is asynchronous, a mirror
	// checks at startup that it has no later commits than the full backends.
	Local bool
	// Role is the backend's role. The default is [RoleFull], which at least one backend must
	// have. A role assigned by raidstorage.Mirror.Promote, raidstorage.Mirror.Demote or a swap with a spare
	// persists across restarts, until the configured Role changes.
	Role Role
	// Bandwidth limits the write rate of a [RoleAsync] backend, in bytes per second. A value
	// of 0 means no limit.
	Bandwidth int64
	// Err is the reason why the backend can never be opened, such as invalid options, or nil. A
	// mirror rejects such a backend at once, whereas it retries after an error from Open.
	Err error

	// NoPackGC declares that the storage accepts a pack with GC, but keeps its garbage. A mirror must
	// know that even while the backend is down. zeoclient.Backend sets it from its options.
	NoPackGC bool
}

// MustExist reports, given the context passed to [Backend.Open], whether the storage must
// already exist because the membership record lists the backend as in sync. In that case
// Open must not create an empty storage: the mount point of an unmounted disk is an empty
// directory, and a new database there would be mistaken for the real one.
func MustExist(ctx context.Context) bool {
	return opening.MustExist(ctx)
}

// StillOpening reports progress from within [Backend.Open], which restarts the
// raidstorage.Timeouts.Open timer. It does the same for any other long call of a mirror, such as
// [BlobLoader.OpenBlob]. ctx must be the context of that call, or be derived from it.
// StillOpening does nothing if the caller does not track progress.
func StillOpening(ctx context.Context) {
	silence.Of(ctx).Report(0)
}

// Role determines how a mirror uses a backend.
type Role int

const (
	// RoleFull is a synchronous replica. While it is in sync, it takes part in every commit,
	// serves reads and counts toward the quorums.
	RoleFull Role = iota
	// RoleAsync is an asynchronous replica, suitable for a distant or slow storage. It
	// follows the log of the other backends. Commits never wait for it, and it never counts
	// toward the quorums. It serves reads only through raidstorage.Mirror.Stale.
	RoleAsync
	// RoleSpare is a backend that is idle until it is promoted or replaces a failed full
	// backend; see raidstorage.Config.SpareAfter. Its storage is closed, and its contents do not count
	// as a replica.
	RoleSpare
)

var roleNames = [...]string{"full", "async", "spare"}

// String returns the name of the role, as used in configurations, membership records and
// tools.
func (r Role) String() string {
	if r < 0 || int(r) >= len(roleNames) {
		return fmt.Sprintf("Role(%d)", int(r))
	}
	return roleNames[r]
}

// MarshalText encodes the role as its name.
func (r Role) MarshalText() ([]byte, error) { return []byte(r.String()), nil }

// UnmarshalText decodes the name of a role. It returns an [*InvalidError] for an unknown
// name.
func (r *Role) UnmarshalText(text []byte) error {
	i := slices.Index(roleNames[:], string(text))
	if i < 0 {
		return &InvalidError{Op: "role", Reason: fmt.Sprintf("unknown role %.40q; valid roles are full, async and spare", text)}
	}
	*r = Role(i)
	return nil
}
