package datafs

import (
	"context"

	"github.com/zeoraid/raidstorage/internal/base/progress"
	"github.com/zeoraid/raidstorage/storage"
)

// OpenProgress reports the progress of filestorage.Open, so that a watchdog can distinguish a long scan from a
// hang.
type OpenProgress struct {
	Ctx  context.Context // of the single call that it serves
	next int64           // position at which the next report is due
	Task *progress.Task  // shows the position to the operator; may be nil
	End  int64           // of the file that task reads
}

// ProgressInterval is the number of bytes between two progress reports.
const ProgressInterval = 1 << 20

// At reports that Open has reached pos. It returns an error if Open was canceled.
func (p *OpenProgress) At(pos int64) error {
	if pos >= p.next {
		storage.StillOpening(p.Ctx)
		p.Task.Report(float64(pos) / float64(p.End))
		p.next = pos + ProgressInterval
	}
	return p.Ctx.Err()
}
