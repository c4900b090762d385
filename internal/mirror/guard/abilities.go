package guard

import (
	"context"

	"github.com/zeoraid/raidstorage/internal/mirror/compare"
	"github.com/zeoraid/raidstorage/internal/mirror/logcopy"
	"github.com/zeoraid/raidstorage/internal/mirror/sumkeeper"
	"github.com/zeoraid/raidstorage/internal/mirror/txlink"
	"github.com/zeoraid/raidstorage/storage"
)

// abilities are what a storage offers to the mirror beyond the public contract. They are found once, when it has been
// opened. Each is nil or false if the storage lacks it.
//
// The public optional interfaces, and inventory.Taker, are looked up with [storage.Can] at each call instead: a nested
// mirror, or the client of another host, can gain and lose them while it is open.
type abilities struct {
	// These are also found below a wrapper, because they concern the data as it is stored. A user's wrapper may
	// exchange what it wraps, so they are then looked up again at each use.
	isWrapper bool
	link      *txlink.Link // the pack stamp, and the check of blob records
	sums      sumkeeper.Keeper
	certifier txlink.Certifier

	// A wrapper hides these, because they would bypass it or it may invalidate them.
	prompt    bool // its reads are known to return when their context is done
	givesData bool // only the caller of a load refers to its data
	bytes     logcopy.ByteCopier
	inspector compare.Inspector
	exported  exportedDisk
}

// exportedDisk is a backend on another host of a cluster.
type exportedDisk interface {
	// IsDisk reports whether that host holds the data itself, so that the mirror is its only writer.
	IsDisk() bool
	// AwaitDisk returns when that host has read from its disk.
	AwaitDisk(ctx context.Context) error
}

func abilitiesOf(s storage.Storage) abilities {
	can := abilities{
		link: txlink.Of(s), sums: sumkeeper.Of(s), certifier: txlink.CertifierOf(s),
		prompt: txlink.IsPrompt(s), bytes: logcopy.ByteCopierOf(s),
	}
	can.givesData = txlink.Copies(can.link, s)
	can.isWrapper = unwrapped(s) != nil
	can.inspector, _ = s.(compare.Inspector)
	can.exported, _ = s.(exportedDisk)
	return can
}

func (r *Replica) link() *txlink.Link {
	if r.can.isWrapper {
		return txlink.Of(r.raw)
	}
	return r.can.link
}

func (r *Replica) sums() sumkeeper.Keeper {
	if r.can.isWrapper {
		return sumkeeper.Of(r.raw)
	}
	return r.can.sums
}

func (r *Replica) certifier() txlink.Certifier {
	if r.can.isWrapper {
		return txlink.CertifierOf(r.raw)
	}
	return r.can.certifier
}

// GivesData reports whether the data of each load belonged to its caller when the storage was opened; see [txlink.Copies].
func (r *Replica) GivesData() bool { return r.can.givesData }

// MayBeWrapper reports whether the backend may be a user's wrapper. Not every wrapper has an Unwrap method.
func (r *Replica) MayBeWrapper() bool { return !r.can.prompt }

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
func (r *Replica) KeepsSums() bool { return r.sums() != nil }

// CopiesBytes reports whether the backend is a [logcopy.ByteCopier], which [Storage.Prefix] and [Storage.ReadBytes] require.
func (r *Replica) CopiesBytes() bool { return r.can.bytes != nil }

// IsExportedDisk reports whether the backend is on another host of a cluster, and has no other writer.
func (r *Replica) IsExportedDisk() bool {
	return r.can.exported != nil && r.can.exported.IsDisk()
}
