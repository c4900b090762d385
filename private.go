package raidstorage

import (
	"context"

	"github.com/zeoraid/raidstorage/internal/base/opening"
)

// privateAPI is the result of opening.Private[*Mirror].
type privateAPI struct{}

type privateLink = opening.Link[privateAPI]

// Open is [Open] with the server's arguments.
func (privateAPI) Open(ctx context.Context, cfg Config, start opening.Start) (*Mirror, error) {
	cfg.tempDirs = start.TempDirs
	return openMirror(ctx, cfg, start)
}

// LossyAdvice returns the end of e.Hint that offers to give up data, or "".
func (privateAPI) LossyAdvice(e *StartError) string { return e.lossy }
