// Package openargs passes the owner's arguments to the opener of a backend. Backend.Open is released and has no
// parameter for them, so they travel as one value in its context, and thereby pass through its users' wrappers.
//
// Each caller changes the fields that it knows, and the others are inherited from its own context:
//
//	Caller                     Sets
//	a mirror                   all but Spare, so a nested mirror hides the outer one from its backends
//	a host that exports        Peers, File and the placement, in a context of its own; its configuration adds
//	                           ReadTimeout, Cache and Disks
//	a standalone server        Disks, which its mirrors pass on
//	a standalone storage       File
//	a configured file backend  Spare
//	a copy                     Peers, as [SourcePeers]
//	a codec                    Peers and BelowCodec
//
// A file storage uses all fields. The client of another host uses Peers and the placement, and a nested mirror
// BelowCodec, and Peers as its last source. storage.MustExist is public, and has a key of its own.
package openargs

import (
	"context"
	"time"

	"github.com/zeoraid/raidstorage/internal/disk/diskguard"
	"github.com/zeoraid/raidstorage/internal/disk/placement"
	"github.com/zeoraid/raidstorage/internal/disk/rescue"
	"github.com/zeoraid/raidstorage/internal/disk/turns"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/replica/recordcache"
)

// Args are the arguments of one call of Backend.Open. Any field may be unset.
type Args struct {
	// ReadTimeout is for an owner that has another replica to turn to. The storage fails each read that takes
	// longer, also of a blob that is already open. The default is [diskguard.NoTimeout].
	ReadTimeout func() time.Duration
	// Cache is shared by the backends of a mirror.
	Cache *recordcache.Cache
	// Disks is shared by the storages of a server, or else of a mirror, so that their jobs yield to each other's clients.
	Disks *turns.Disks
	// Peers are the other copies, from which the storage repairs itself. Without them, it does not check its reads.
	Peers heal.Peers
	// BelowCodec means that the storage is meant to hold encoded records.
	BelowCodec bool
	// OnDamage receives the damaged transactions that the storage indexes or packs. It must not block.
	OnDamage func(tid uint64)

	// Placement describes the surroundings that the owner accepts. Found holds the actual ones once the call has
	// returned; see [Args.Report].
	Placement placement.Request
	Found     *placement.State

	// File saves the data file if it is deleted; see [Args.Offer]. It may also do so as a log of the path Spare,
	// which is meant to be on another disk.
	File  *rescue.File
	Spare string
}

// SourcePeers are the Peers of a read-only file that is the source of a copy; a read-only file ignores any others. It checks
// its reads against the sums beside it, and rebuilds a failing block for the reader, or else marks its transactions as damaged.
type SourcePeers struct{ heal.Peers }

type argsKey struct{}

// Of returns the arguments in ctx.
func Of(ctx context.Context) Args {
	a, _ := ctx.Value(argsKey{}).(Args)
	if a.ReadTimeout == nil {
		a.ReadTimeout = diskguard.NoTimeout
	}
	return a
}

// With returns a context that has the arguments of ctx, as changed by edit.
func With(ctx context.Context, edit func(*Args)) context.Context {
	a := Of(ctx)
	edit(&a)
	return context.WithValue(ctx, argsKey{}, a)
}

// WithPeers is [With] for Peers alone.
func WithPeers(ctx context.Context, peers heal.Peers) context.Context {
	return With(ctx, func(a *Args) { a.Peers = peers })
}

// WithPlacement is [With] for Placement and a new Found, which it returns.
func WithPlacement(ctx context.Context, r placement.Request) (_ context.Context, found *placement.State) {
	found = new(placement.State)
	return With(ctx, func(a *Args) { a.Placement, a.Found = r, found }), found
}

// Report passes the surroundings that the opener has found to the owner, if that wants them.
func (a Args) Report(found placement.State) {
	if a.Found != nil {
		*a.Found = found
	}
}

// Offer passes the open data file to the owner, if that wants it.
func (a Args) Offer(s rescue.Source) {
	if a.File != nil {
		a.File.Offer(s, a.Spare)
	}
}
