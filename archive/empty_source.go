package archive

import (
	"context"
	"time"

	"github.com/zeoraid/raidstorage/internal/call/deadline"
)

// An archive that does not respond blocks no start, so its first answer is awaited only briefly.
const contactTimeout, surveyTimeout = 3 * time.Second, time.Minute

// CheckEmpty returns [ErrForeign] if the archive of ar holds the database of another mirror than id, which is
// empty (rule O5). Any other error means that the archive cannot be read. It writes nothing.
func (privateAPI) CheckEmpty(ctx context.Context, ar *Archiver, id string) error {
	a, err := deadline.Call(ctx, deadline.Abandoning(contactTimeout), ar.open)
	if err != nil {
		return err
	}
	return deadline.Do(ctx, deadline.Abandoning(surveyTimeout), func(ctx context.Context) error {
		sv, err := a.survey(ctx)
		if err != nil || findOwner(sv.runs).belongsTo(id) {
			return err
		}
		held, err := a.timelinesWithData(ctx, sv)
		if err != nil || len(held) == 0 {
			return err
		}
		return newError(ErrForeign, unrelatedHint, "the mirror is empty, but archive %s holds a database", a.Name())
	})
}
