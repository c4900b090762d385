package verify

import (
	"github.com/zeoraid/raidstorage/internal/base/progress"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/storage"
)

// The approximate bytes that a storage's size includes besides the records' data.
const (
	recordOverhead      = 42
	transactionOverhead = 100
)

// gauge measures a verification against the size of its first replica. It reports nothing if that
// size is unknown.
type gauge struct {
	progress.Meter
	step           *progress.Step
	objects, bytes int64    // of the replica
	start          Progress // at the beginning of the step, which may have been resumed
	records, data  int64    // read from its log so far, without blobs

	sequential bool                                             // the second phase loads no objects
	work       func(visited, objects int64) (done, total int64) // of the second phase
}

// begin starts measuring the phase of p.
func (g *gauge) begin(p Progress) {
	if g.objects <= 0 || g.bytes <= 0 {
		return
	}
	from, _ := g.Estimate()
	switch {
	case g.step != nil:
	case p.Phase == PhaseLog: // assume that half of the work is in each phase
		from = min(1, float64(p.Bytes)/float64(g.bytes)) / 2
	default:
		from = (1 + min(1, float64(p.Objects)/float64(g.objects))) / 2
	}
	g.start, g.step = p, g.Begin(from, 1)
}

// update sets the estimates of p.
func (g *gauge) update(p *Progress) {
	if p.Phase == PhaseObjects {
		g.step.Report(g.work(p.Objects-g.start.Objects, g.objects-g.start.Objects))
	} else if g.records > 0 {
		read := g.data + g.records*recordOverhead + (p.Transactions-g.start.Transactions)*transactionOverhead
		// The second phase reads the current records, but not their blobs, which are assumed to be
		// spread evenly over the log.
		current := float64(min(g.bytes, g.data/g.records*g.objects)) * float64(g.data+1) / float64(p.Bytes-g.start.Bytes+1)
		if g.sequential {
			current = float64(g.objects * compare.ListedBytes)
			if g.start.Transactions > 0 { // resumed, so the second phase reads the log again
				current += float64(g.bytes)
			}
			current *= float64(g.data+1) / float64(p.Bytes-g.start.Bytes+1)
		}
		g.step.Report(read, max(read, g.bytes-g.start.Bytes)+int64(current))
	}
	done, left := g.Estimate()
	p.Done, p.Left = done, storage.Duration(left)
}
