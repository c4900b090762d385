// Package txlink holds what the transactions of View and Transact share through a storage, without
// adding to its public API: a pack stamp, queues for contended objects, and a check of the records of
// blobs. It also shows a resync where the storage has saved blobs, and gives a repair its
// [Certifier]. All are optional.
//
// It is tested mainly through View and Transact, in the tests of package storage.
package txlink

import (
	"math/rand/v2"
	"sync/atomic"
)

// Link is embedded in a storage so that [Of] finds it. Its only method is unexported, so it is no part
// of the storage's API. The zero value has no pack stamp.
type Link struct {
	stamp  atomic.Pointer[func() Stamp]
	queues queues
	shared atomic.Value // see Shared
	copier atomic.Pointer[any]
	prompt atomic.Pointer[any]

	blobRecord func([]byte) error
	blobList   BlobList
	savedBlobs func(from uint64) []string
	certifier  Certifier
	sumKeeper  any
	bytes      struct{ owner, copier any }

	blobFilters blobFilters
}

func (l *Link) link() *Link { return l }

// Of returns the link of a storage that embeds one or wraps such a storage, or nil. S is the type of
// storages, whose package imports this one.
func Of[S any](s S) *Link {
	switch s := any(s).(type) {
	case interface{ link() *Link }:
		return s.link()
	case interface{ Unwrap() S }:
		return Of(s.Unwrap())
	}
	return nil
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

// SetStamp makes [StampOf] call stamp, which must not block.
func SetStamp(l *Link, stamp func() Stamp) { l.stamp.Store(&stamp) }

// StampOf returns the stamp of l, or 0 if l is nil or a pack could go unnoticed.
func StampOf(l *Link) Stamp {
	if l != nil {
		if stamp := l.stamp.Load(); stamp != nil {
			return (*stamp)()
		}
	}
	return 0
}

// SetCopier declares that each load from s, the storage that embeds l, returns data that only its caller refers
// to. A nil s withdraws that, and must precede the first load that may return other data.
func SetCopier(l *Link, s any) { l.copier.Store(&s) }

// Copies reports whether the data that s has returned so far belongs to its callers. l is the link of s, or
// nil. The result is false for a wrapper, which may retain data.
func Copies(l *Link, s any) bool {
	if l == nil {
		return false
	}
	copier := l.copier.Load()
	return copier != nil && *copier == s
}

// SetPrompt declares that the reads of s, the storage that embeds l, never panic, and return when their context is done
// or by a timeout of their own, even if a disk or a network hangs.
func SetPrompt(l *Link, s any) { l.prompt.Store(&s) }

// Prompt makes the same declaration as [SetPrompt], for a storage of a private type that has no link of its own.
type Prompt interface{ IsPrompt() bool }

// IsPrompt reports whether s has declared that its reads are prompt. The result is false for a wrapper, which may block.
// S is as for [Of].
func IsPrompt[S any](s S) bool {
	if p, ok := any(s).(Prompt); ok {
		return p.IsPrompt()
	}
	l := Of(s)
	if l == nil {
		return false
	}
	prompt := l.prompt.Load()
	return prompt != nil && *prompt == any(s)
}

// SetBlobRecordCheck makes [CheckBlobRecord] call check. The storage must not be in use yet.
func SetBlobRecordCheck(l *Link, check func(record []byte) error) { l.blobRecord = check }

// CheckBlobRecord returns an error if the storage of l, which may be nil, can lose a blob with that record.
func CheckBlobRecord(l *Link, record []byte) error {
	if l == nil || l.blobRecord == nil {
		return nil
	}
	return l.blobRecord(record)
}

// SetSavedBlobs makes [SavedBlobs] call dirs, which must not block. The storage must not be in use yet.
func SetSavedBlobs(l *Link, dirs func(from uint64) []string) { l.savedBlobs = dirs }

// SavedBlobs returns the directories in which the storage of l, which may be nil, may have set aside blobs of
// the transaction from or a later one.
func SavedBlobs(l *Link, from uint64) []string {
	if l == nil || l.savedBlobs == nil {
		return nil
	}
	return l.savedBlobs(from)
}

// SetSumKeeper gives the storage that embeds l a sumkeeper.Keeper. The storage must not be in use yet.
func SetSumKeeper(l *Link, keeper any) { l.sumKeeper = keeper }

// SumKeeper returns the keeper of l, or nil. l may be nil.
func SumKeeper(l *Link) any {
	if l == nil {
		return nil
	}
	return l.sumKeeper
}

// SetByteCopier gives s, the storage that embeds l, a logcopy.ByteCopier. The storage must not be in use yet.
func SetByteCopier(l *Link, s, copier any) { l.bytes.owner, l.bytes.copier = s, copier }

// ByteCopier returns the copier of s, or nil if s only wraps the storage of l. l may be nil.
func ByteCopier(l *Link, s any) any {
	if l == nil || l.bytes.owner != s {
		return nil
	}
	return l.bytes.copier
}
