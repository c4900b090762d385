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
type Acceptor struct{ accept AcceptFunc }

// NewAcceptor returns an Acceptor for accept.
func NewAcceptor(accept AcceptFunc) Acceptor { return Acceptor{accept} }

func (a Acceptor) acceptFunc() AcceptFunc { return a.accept }

// AcceptFuncOf returns the function of the [Acceptor] that blobs embeds, or nil.
func AcceptFuncOf(blobs any) AcceptFunc {
	if a, ok := blobs.(interface{ acceptFunc() AcceptFunc }); ok {
		return a.acceptFunc()
	}
	return nil
}
