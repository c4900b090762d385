// Package native describes what this module's own storages offer to a mirror beyond [storage.Storage] and its optional
// interfaces. None of it is public API, and a mirror works without any of it.
//
// A storage of a public type must not gain exported methods, so it embeds a [Link] and calls [Offer]. A storage of a
// private type, such as the client of another host, implements the interfaces of the fields of [Backend] itself.
// [Of] finds both. What View and Transact need is in package txlink instead, because package storage must import that.
package native

import (
	"context"
	"sync/atomic"

	"github.com/zeoraid/raidstorage/internal/base/txlink"
	"github.com/zeoraid/raidstorage/internal/replica/sumkeeper"
	"github.com/zeoraid/raidstorage/storage"
)

// Backend is what a storage offers to a mirror. Each field is zero if the storage lacks it.
type Backend struct {
	// These concern the data as it is stored, so they are also found below a wrapper.

	Sums      sumkeeper.Keeper
	Certifier Certifier
	// SavedBlobs returns the directories in which the storage may have set aside blobs of the transaction from or
	// a later one. It does not block.
	SavedBlobs func(from storage.TID) []string

	// A wrapper hides these, because it may transform the records, or block.

	Bytes ByteCopier
	Traits
}

// SavedDirs calls SavedBlobs, unless that is nil.
func (b Backend) SavedDirs(from storage.TID) []string {
	if b.SavedBlobs == nil {
		return nil
	}
	return b.SavedBlobs(from)
}

// Traits describes how a storage behaves. One without a [Link] has the method Traits() Traits.
type Traits struct {
	// Prompt means that reads never panic, and return when their context is done or by a timeout of their own, even if
	// a disk or a network hangs.
	Prompt bool
	// Host is set in the leader's client of a backend on another host.
	Host Host
	// Exported means that the storage is the other end of such a client.
	Exported bool
}

// Certifier can stop reporting a transaction as damaged.
type Certifier interface {
	// Certify declares transaction tid intact as it is: it clears the damage mark, and recomputes the checksum.
	Certify(ctx context.Context, tid storage.TID) error
}

// Host is another host of a cluster, which exports a backend.
type Host interface {
	// IsDisk reports whether the host holds the data itself, so that the mirror is its only writer.
	IsDisk() bool
	// AwaitDisk returns when the host has read from its disk.
	AwaitDisk(ctx context.Context) error
}

// Link is embedded in a storage so that [Of] and [txlink.Of] find it. It adds no exported name.
type Link struct {
	txLink //lint:ignore U1000 txlink.Of finds it by its method
	offer  atomic.Pointer[offer]
}

// txLink is embedded under this name to keep the field unexported.
type txLink = txlink.Link

type offer struct {
	Backend
	owner storage.Storage // a wrapper that embeds it has its link too
}

// Linked is a storage that embeds a [Link].
type Linked interface {
	storage.Storage
	nativeLink() *Link
}

func (l *Link) nativeLink() *Link { return l } //lint:ignore U1000 the storages of other packages implement Linked with it

// Offer makes [Of] return b for s. A mirror does not notice an offer that is made after it has opened s.
func Offer(s Linked, b Backend) { s.nativeLink().offer.Store(&offer{b, s}) }

// Of returns what s offers to a mirror.
func Of(s storage.Storage) Backend {
	b := offered(s)
	if keeper, ok := s.(sumkeeper.Keeper); ok {
		b.Sums = keeper
	}
	if copier, ok := s.(ByteCopier); ok {
		b.Bytes = copier
	}
	if described, ok := s.(interface{ Traits() Traits }); ok {
		b.Traits = described.Traits()
	}
	return b
}

// offered follows Unwrap to the first link. It also finds a Certifier on the way.
func offered(s storage.Storage) (b Backend) {
	switch s := s.(type) {
	case Linked:
		if o := s.nativeLink().offer.Load(); o != nil && o.owner == s {
			b = o.Backend
		} else if o != nil {
			b = o.belowWrapper()
		}
	case interface{ Unwrap() storage.Storage }:
		b = offered(s.Unwrap()).belowWrapper()
	}
	if certifier, ok := s.(Certifier); ok {
		b.Certifier = certifier
	}
	return b
}

func (b Backend) belowWrapper() Backend {
	return Backend{Sums: b.Sums, Certifier: b.Certifier, SavedBlobs: b.SavedBlobs}
}
