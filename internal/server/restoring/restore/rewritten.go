package restore

import (
	"context"
	"time"

	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/text/cmdline"
	"github.com/zeoraid/raidstorage/storage"
)

// rewriteSearchTime limits warnIfRewritten, because the site may be waiting for the restore.
const rewriteSearchTime = 30 * time.Second

// openLog is an open source as a compare.Replica.
type openLog struct{ source *Source }

func (l openLog) Name() string             { return l.source.String() }
func (l openLog) Storage() storage.Storage { return l.source.log }

// warnIfRewritten warns if a log from outside the mirror differs from the served log before its end, as a salvaged log
// does. The count of discarded transactions does not show such a difference, and -at cannot reverse it.
func (p *Plan) warnIfRewritten(ctx context.Context, m *Mirror) {
	served := m.lastServed()
	isOutsideLog := m.Chosen.Kind == Other && m.Chosen.archive == nil
	servedIsOpenFile := served != nil && served.log != nil && served.file() != nil
	if !isOutsideLog || !servedIsOpenFile || served.Forked {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, rewriteSearchTime)
	defer cancel()
	wayBack := Command(p.Config, "-mirror", m.Name, "-from", cmdline.Path(Staging(served.file()).NextSavedLogPath()))
	difference, err := compare.Unpacked(ctx, openLog{m.Chosen}, openLog{served}, min(m.Choice.End, served.Last))
	switch {
	case difference != nil:
		p.warn("mirror %s: data before the end is discarded too, because %s; to return to the present log afterwards, run: %s",
			m.Name, difference.What, wayBack)
	case err != nil && ctx.Err() != nil: // after another error, the backend is probably the reason for the restore
		p.warn("mirror %s: %v was compared with %v only in part; if it was salvaged, it may lack earlier data", m.Name, m.Chosen, served)
	}
}
