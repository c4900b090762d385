// Package blobaccept passes an operator's acceptance of damaged blobs from a verification to an archive, without adding
// to the archive's public API.
package blobaccept

import (
	"context"
	"crypto/sha256"
)

// Blob names the contents that an operator has accepted for a revision of a blob.
type Blob struct {
	OID, TID uint64
	SHA256   [sha256.Size]byte
}

// Func makes an archive take the accepted contents from its source. It returns nil only when a
// restore of the latest state has them all.
type Func func(ctx context.Context, blobs []Blob) error

// Acceptor is embedded in the list of an archive's blobs so that [FuncOf] finds it. It adds nothing to the API of that type.
type Acceptor struct {
	accept Func
	marked func(oid, tid uint64) bool
}

// NewAcceptor returns an Acceptor for accept. marked implements [IsMarked].
func NewAcceptor(accept Func, marked func(oid, tid uint64) bool) Acceptor {
	return Acceptor{accept, marked}
}

func (a Acceptor) acceptFunc() Func { return a.accept }

func (a Acceptor) hasMark(oid, tid uint64) bool { return a.marked != nil && a.marked(oid, tid) }

// IsMarked reports whether blobs embeds an [Acceptor], and has a revision with a damage mark.
func IsMarked(blobs any, oid, tid uint64) bool {
	a, ok := blobs.(interface{ hasMark(oid, tid uint64) bool })
	return ok && a.hasMark(oid, tid)
}

// FuncOf returns the function of the [Acceptor] that blobs embeds, or nil.
func FuncOf(blobs any) Func {
	if a, ok := blobs.(interface{ acceptFunc() Func }); ok {
		return a.acceptFunc()
	}
	return nil
}
