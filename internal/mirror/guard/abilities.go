package guard

import (
	"github.com/zeoraid/raidstorage/internal/base/txlink"
	"github.com/zeoraid/raidstorage/internal/replica/native"
)

// This file has what a storage offers beyond the public contract. That is found once, when it has been opened. A user's
// wrapper may exchange what it wraps, so whatever lies below one is looked up again at each use.
//
// The public optional interfaces, and inventory.Taker, are always looked up with storage.Can: a nested mirror, or the
// client of another host, can gain and lose them while it is open.

func (r *Replica) link() *txlink.Link {
	if r.isWrapper {
		return txlink.Of(r.raw)
	}
	return r.tx
}

// current returns what the storage offers now.
func (r *Replica) current() native.Backend {
	if r.isWrapper {
		return native.Of(r.raw)
	}
	return r.can
}

// GivesData reports whether the data of each load belonged to its caller when the storage was opened; see [txlink.Copies].
func (r *Replica) GivesData() bool { return r.givesData }

// MayBeWrapper reports whether the backend may be a user's wrapper. Not every wrapper has an Unwrap method.
func (r *Replica) MayBeWrapper() bool { return !r.can.Prompt }

// PackStamp returns the pack stamp of the backend, or 0 if it has none.
func (r *Replica) PackStamp() txlink.Stamp { return txlink.StampOf(r.link()) }

// CheckBlobRecord returns an error if the backend would not keep a blob with the given record.
func (r *Replica) CheckBlobRecord(record []byte) error {
	return txlink.CheckBlobRecord(r.link(), record)
}

// BlobList returns the backend's list of blobs, or nil. A call of it reads the disk, so it needs a deadline.
func (r *Replica) BlobList() txlink.BlobList { return txlink.BlobListOf(r.link()) }

// NewBlobFilter returns the backend's filter, or nil. Only file backends have one, and their read timeout limits its calls.
func (r *Replica) NewBlobFilter() txlink.BlobFilter { return txlink.NewBlobFilter(r.raw) }

// KeepsSums reports whether the backend is a [sumkeeper.Keeper].
func (r *Replica) KeepsSums() bool { return r.current().Sums != nil }

// CopiesBytes reports whether the backend is a [native.ByteCopier], which [Storage.Prefix] and [Storage.ReadBytes] require.
func (r *Replica) CopiesBytes() bool { return r.can.Bytes != nil }

// IsExportedDisk reports whether the backend is on another host of a cluster, and has no other writer.
func (r *Replica) IsExportedDisk() bool {
	return r.can.Host != nil && r.can.Host.IsDisk()
}
