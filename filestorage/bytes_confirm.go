package filestorage

import (
	"sync/atomic"

	"github.com/zeoraid/raidstorage/filestorage/internal/logfile"
	"github.com/zeoraid/raidstorage/internal/mirror/logcopy"
	"github.com/zeoraid/raidstorage/internal/mirror/txlink"
	"github.com/zeoraid/raidstorage/storage"
)

// This file has a backend's part in confirming the byte copy of a log without sums (rule V19).

// secondRead is the progress of the source's second read, which serves all of its copies.
type secondRead struct {
	sums *logfile.Tentative
	end  atomic.Int64
}

// confirmCopy makes one step of a confirmation.
func (r *logReader) confirmCopy(c *txlink.CopyCheck) (done txlink.Adopted, err error) {
	switch c.Step {
	case txlink.MarkTarget:
		r.src.SetUncompared(true)
		return txlink.Adopted{Done: true}, r.s.saveSums()
	case txlink.RereadLog:
		return r.rereadLog(c)
	case txlink.RereadBlobs:
		return r.s.blobs.AdoptEqual(r.ctx, c.Blobs, adoptionStep)
	case txlink.SettleTarget, txlink.SettleSource:
		done.Equal, err = r.settleCopy(c)
	}
	done.Done = true
	return done, err
}

func (r *logReader) rereadLog(c *txlink.CopyCheck) (txlink.Adopted, error) {
	read := r.src.secondRead.Load()
	if read == nil || c.End > r.end { // a pack or a truncation has intervened
		return txlink.Adopted{Done: true}, nil
	}
	if from := read.end.Load(); from < c.End && read.sums.IsValid() {
		to := min(from+adoptionStep, c.End)
		err := read.sums.Read(r.ctx, from, to)
		if err == nil {
			read.end.Store(to)
		}
		return txlink.Adopted{Bytes: to - from}, err
	}
	equal, err := read.sums.AdoptIfEqual(r.ctx, c.End, c.Digest)
	return txlink.Adopted{Done: true, Equal: equal}, err
}

// settleCopy ends the need for a comparison, if the log still begins as it was copied, and all of it has sums.
func (r *logReader) settleCopy(c *txlink.CopyCheck) (settled bool, _ error) {
	committed, _ := r.src.Committed()
	own, err := r.prefix(c.End, storage.TID(c.Last))
	isCopy := own == logcopy.Prefix{End: c.End, Last: storage.TID(c.Last), Digest: c.Digest}
	if err != nil || !isCopy || r.src.FirstUncovered(c.End, committed) < committed || r.src.Doubtful() {
		return false, err
	}
	if c.Step == txlink.SettleSource {
		if !r.src.examined.Load() {
			return false, nil
		}
		r.src.Confirm()
	}
	r.src.setCompared()
	return true, r.s.saveSums()
}

// setCompared ends txlink.Coverage.Uncompared, and with it the need for a second read.
func (src *source) setCompared() {
	src.SetUncompared(false)
	src.secondRead.Store(nil)
}
