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
