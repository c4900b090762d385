package compare

import (
	"sync/atomic"

	"github.com/zeoraid/raidstorage/internal/format/pickleref"
)

// HiddenBlobs learns which encoded records are likely to belong to a blob. All blobs have the same
// pickles, so a wrapper gives their records the same length. The zero value is ready to use, and is
// safe for concurrent use.
type HiddenBlobs struct {
	byLength [pickleref.MaxEncodedBlob + 1]LengthClass
}

// LengthClass holds what is known about the encoded records of one length.
type LengthClass struct {
	found atomic.Bool
	asked atomic.Int64
}

// maxFruitlessAsks limits the round trips for a length at which no blob has been found.
const maxFruitlessAsks = 64

// Class returns the class of a record, or nil if the record cannot hide a blob.
func (h *HiddenBlobs) Class(record []byte) *LengthClass {
	if !pickleref.MayBeEncodedBlob(record) {
		return nil
	}
	return &h.byLength[len(record)]
}

// Own returns the class of the records that are doubted, or are neither pickles nor encoded. It returns
// nil for any other record.
func (h *HiddenBlobs) Own(record []byte, doubted bool) *LengthClass {
	if !doubted && (pickleref.Encoded(record) || !pickleref.Opaque(record)) {
		return nil
	}
	return &h.byLength[0] // no encoded record is empty
}

// Found records that a record of the class has a blob.
func (c *LengthClass) Found() { c.found.Store(true) }

// WorthARoundTrip reports whether to ask a remote replica for the blob of a record of the class, and
// counts that request.
func (c *LengthClass) WorthARoundTrip() bool {
	return c.found.Load() || c.asked.Add(1) <= maxFruitlessAsks
}
