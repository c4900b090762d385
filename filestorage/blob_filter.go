package filestorage

import (
	"time"

	"github.com/zeoraid/raidstorage/filestorage/internal/blobstore"
)

// logFilter is the blobstore.Filter of a logReader. A copy reads the log in many iterations, and objects change
// at random, so a new filter for each would cost a directory listing for most records (rule N3). An
// iteration that is interrupted therefore leaves its filter to one that continues soon. An iteration that
// starts over reads the directories again, and so finds the files that an operator has restored.
type logFilter struct {
	*blobstore.Filter
	src                      *source // not pinned
	truncations, blobRepairs uint64
	end                      int64 // it is valid for the transactions before this position

	from   int64 // the position at which the interrupted iteration began
	parked time.Time
}

// maxParkedTime is how long a logFilter waits for the next iteration.
const maxParkedTime = time.Minute

// parkFilter offers the filter of an iteration that began at from to the next one.
func (r *logReader) parkFilter(from int64) {
	if f := r.blobs; f.Filter != nil && f.Size() > 0 {
		f.from, f.parked, r.blobs = from, time.Now(), logFilter{}
		r.s.parkedFilter.Store(&f)
	}
}

// resumeFilter takes the parked filter if it applies to an iteration that begins at pos.
func (r *logReader) resumeFilter(pos int64) {
	switch f := r.s.parkedFilter.Load(); {
	case f == nil:
	case f.src != r.src || f.truncations != r.truncations || f.blobRepairs != r.s.blobs.Repairs() || time.Since(f.parked) > maxParkedTime:
		r.s.parkedFilter.CompareAndSwap(f, nil)
	case f.from < pos && pos < f.end && r.s.parkedFilter.CompareAndSwap(f, nil):
		r.blobs = *f
	}
}

// filterAt returns the filter for the transaction at pos.
func (r *logReader) filterAt(pos int64) *blobstore.Filter {
	if pos >= r.blobs.end {
		r.blobs = logFilter{
			Filter:      r.s.blobs.NewFilter(),
			src:         r.src,
			truncations: r.truncations,
			blobRepairs: r.s.blobs.Repairs(),
			end:         r.end,
		}
	}
	return r.blobs.Filter
}
