// Package txlink holds what the transactions of View and Transact need from a storage beyond its public API: its
// [Hooks], and queues for contended objects. A mirror combines the hooks of its backends into its own.
//
// Package storage imports it, so ids are plain integers here. It is tested mainly through View and Transact.
package txlink

import (
	"math/rand/v2"
	"sync/atomic"
)

// Link is embedded in a storage so that [Of] finds it. It adds no exported name. The zero value has no hooks.
type Link struct {
	hooks  atomic.Pointer[Hooks]
	queues queues
	shared atomic.Value // see Shared
}

// Linked is a storage that embeds a [Link].
type Linked interface{ link() *Link }

func (l *Link) link() *Link { return l }

// Of returns the link of a storage that embeds one or wraps such a storage, or nil. S is storage.Storage.
func Of[S any](s S) *Link {
	switch s := any(s).(type) {
	case Linked:
		return s.link()
	case interface{ Unwrap() S }:
		return Of(s.Unwrap())
	}
	return nil
}

// Hooks is what a storage offers to its transactions. Each field is optional.
type Hooks struct {
	// These concern the data as it is stored, so they also apply to a wrapper.

	// Stamp returns the pack stamp. It must not block.
	Stamp func() Stamp
	// CheckBlobRecord returns an error if the storage can lose a blob with that record.
	CheckBlobRecord func(record []byte) error
	BlobList        BlobList

	// A wrapper hides these, because it may retain data, or keep blobs elsewhere.

	// Copies means that each load returns data that only its caller refers to. It must be withdrawn before the first
	// load that may return other data.
	Copies bool
	// NewBlobFilter returns a filter, or nil.
	NewBlobFilter func() BlobFilter

	owner Linked // a wrapper that embeds it has its link too
}

// Set replaces the hooks of s, which may be in use.
func Set(s Linked, hooks Hooks) {
	hooks.owner = s
	s.link().hooks.Store(&hooks)
}

// load returns the hooks of l, or nil. l may be nil.
func (l *Link) load() *Hooks {
	if l == nil {
		return nil
	}
	return l.hooks.Load()
}

// Stamp identifies how far a storage is packed, so that a reader can rule out a pack without I/O
// (rule E2). If two calls of [StampOf] return the same stamp other than 0, no pack has affected the
// reads between them.
//
// Stamps are random. The sum of those of several storages is therefore a stamp of the group, which
// also changes when a storage joins or leaves.
type Stamp uint64

// Stamper holds the stamp of a storage that only this process packs.
type Stamper struct{ current atomic.Uint64 }

// Renew changes the stamp. After a pack, the caller holds the lock that hides the packed data from readers.
func (s *Stamper) Renew() { s.current.Store(rand.Uint64()) }

// Stamp returns the stamp, which is 0 before the first Renew.
func (s *Stamper) Stamp() Stamp { return Stamp(s.current.Load()) }

// StampOf returns the stamp of l, or 0 if l is nil or a pack could go unnoticed.
func StampOf(l *Link) Stamp {
	if h := l.load(); h != nil && h.Stamp != nil {
		return h.Stamp()
	}
	return 0
}

// Copies reports whether the data that s has returned so far belongs to its callers. l is the link of s, or nil.
func Copies(l *Link, s any) bool {
	h := l.load()
	return h != nil && h.Copies && h.owner == s
}

// CheckBlobRecord calls that hook of l, which may be nil.
func CheckBlobRecord(l *Link, record []byte) error {
	if h := l.load(); h != nil && h.CheckBlobRecord != nil {
		return h.CheckBlobRecord(record)
	}
	return nil
}
