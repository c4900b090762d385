package transfer

// A copy from an archive reads the newest base: it has the database as it is, with any replaced blobs, and without what
// packs have removed. Earlier bases may still have that history.

import (
	"context"
	"fmt"

	"github.com/zeoraid/raidstorage/internal/server/restoring/location"
	"github.com/zeoraid/raidstorage/storage"
)

// Omitted is the history that an archive can restore, and its copy cannot. The zero value means that there is none.
type Omitted struct {
	From   storage.TID // the earliest state of the archive
	Before storage.TID // the earliest state of the copy
}

// findOmitted sets the result's Omitted, if a new copy has taken packed transactions from an archive. The copy is
// complete by now, so a failure is only a warning.
func (c *copier) findOmitted(ctx context.Context) {
	source, isArchive := c.source.(*location.Archived)
	if !isArchive || !c.isNewCopy || source.Point.Horizon == 0 {
		return
	}
	timelines, err := source.Archive.Timelines(ctx)
	if err != nil {
		c.Warn(fmt.Sprintf("%v may have earlier history than its copy: %v", c.Source, err))
	}
	horizon := source.Point.Horizon
	for _, t := range timelines {
		if t.Run != source.Point.Run {
			continue
		}
		for _, r := range t.Ranges {
			if r.From < horizon && horizon <= r.Through {
				c.result.Omitted = Omitted{From: r.From, Before: horizon}
			}
		}
	}
}
