package txlink

import (
	"context"
	"crypto/sha256"
)

// AcceptedBlob names the contents that an operator has accepted for a revision of a blob.
type AcceptedBlob struct {
	OID, TID uint64
	SHA256   [sha256.Size]byte
}

// AcceptFunc makes an archive take the accepted contents from its source. It returns nil only when a
// restore of the latest state has them all.
type AcceptFunc func(ctx context.Context, blobs []AcceptedBlob) error

// Acceptor is embedded in the list of an archive's blobs so that [AcceptFuncOf] finds it. Like [Link], it
// adds nothing to the API of that type.
type Acceptor struct {
	accept AcceptFunc
	marked func(oid, tid uint64) bool
}

// NewAcceptor returns an Acceptor for accept. marked implements [IsMarked].
func NewAcceptor(accept AcceptFunc, marked func(oid, tid uint64) bool) Acceptor {
	return Acceptor{accept, marked}
}

func (a Acceptor) acceptFunc() AcceptFunc { return a.accept }

func (a Acceptor) hasMark(oid, tid uint64) bool { return a.marked != nil && a.marked(oid, tid) }

// IsMarked reports whether blobs embeds an [Acceptor], and has a revision with a damage mark.
func IsMarked(blobs any, oid, tid uint64) bool {
	a, ok := blobs.(interface{ hasMark(oid, tid uint64) bool })
	return ok && a.hasMark(oid, tid)
}

// AcceptFuncOf returns the function of the [Acceptor] that blobs embeds, or nil.
func AcceptFuncOf(blobs any) AcceptFunc {
	if a, ok := blobs.(interface{ acceptFunc() AcceptFunc }); ok {
		return a.acceptFunc()
	}
	return nil
}
