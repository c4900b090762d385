package zeoclient

import (
	"context"

	"github.com/zeoraid/raidstorage/internal/base/opening"
)

// privateAPI is the result of opening.Private[*Storage].
type privateAPI struct{}

type privateLink = opening.Link[privateAPI]

// Open is [Open] with the arguments of zeoraid.
func (privateAPI) Open(ctx context.Context, opts Options, as opening.Client) (*Storage, error) {
	opts.as = as
	return Open(ctx, opts)
}

// ReloadLargeRecords bounds the memory of iterations that ignore blobs: they discard an unexpectedly large
// record, and load it when it is due. That does not suit a copy, because a load finds only the last record
// that a transaction has for an object. Call it before s is used.
func (privateAPI) ReloadLargeRecords(s *Storage) { s.reloadsLarge = true }
