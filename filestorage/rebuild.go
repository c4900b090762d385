package filestorage

import (
	"context"
	"errors"
	"os"
	"syscall"

	"github.com/zeoraid/raidstorage/filestorage/internal/datafs"
	"github.com/zeoraid/raidstorage/filestorage/internal/indexsaver"
	"github.com/zeoraid/raidstorage/filestorage/internal/logfile"
	"github.com/zeoraid/raidstorage/filestorage/internal/rebuild"
	"github.com/zeoraid/raidstorage/filestorage/internal/setaside"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/storage"
)

// rebuilder implements logfile.Rebuilder for one file. Package rebuild computes the contents of a damaged block
// (rule Q3), and the rebuilder applies the outcome to the storage. It is also that package's Owner.
type rebuilder struct {
	s   *Storage
	src *source
}

// checkReads makes the reads of src check their blocks, except in a backend that a test has opened without peers.
func (s *Storage) checkReads(src *source) {
	if s.peers != nil || s.onDamage == nil {
		src.Check(rebuilder{s, src})
	}
}

// Report implements logfile.Rebuilder.
func (r rebuilder) Report(fault heal.Fault) {
	if r.s.peers != nil {
		r.s.peers.Report(fault)
	}
}

// Keep implements logfile.Rebuilder.
func (r rebuilder) Keep(blocks []setaside.Block) (string, error) {
	return r.s.setAside.KeepBlocks(blocks)
}

// Rebuild implements logfile.Rebuilder.
func (r rebuilder) Rebuild(ctx context.Context, d *logfile.Damage) ([]byte, heal.Fault, error) {
	if r.s.outdated.Load() {
		return nil, heal.Fault{}, r.s.ioError("read", errRewritten)
	}
	if r.s.isAlone() && !d.Unreadable && (r.wasChangedByWriter(d.Offset) || r.wasReordered(ctx)) {
		return nil, heal.Fault{}, r.rewritten()
	}
	if ctx.Err() != nil {
		return nil, heal.Fault{}, ctx.Err()
	}
	if r.s.readOnly {
		r.src.Confirm() // nothing is written, so no source needs to rule out a rewrite
	}
	end, _ := r.src.Committed()
	b := rebuild.Begin(ctx, r.src.File, d, end)
	located := b.Locate()
	switch {
	case logfile.OutcomeOf(located) == heal.Postponed:
		return nil, heal.Fault{Outcome: heal.Postponed}, nil
	case isCorrupt(located): // an earlier block could not be rebuilt
		return nil, heal.Fault{Outcome: heal.Unrepairable}, nil
	case located != nil && !errtype.Is[*datafs.Defect](located) && !errors.Is(located, syscall.EIO):
		return nil, heal.Fault{}, located
	}
	suspects, explained := []datafs.TxnHeader(nil), true
	if located == nil {
		suspects, explained = b.Suspects()
	}
	d.Evident = explained && located == nil
	if len(suspects) == 0 && !explained {
		if r.src.Unconfirmed() {
			return nil, heal.Fault{}, r.rewritten()
		}
		return nil, heal.Fault{}, nil // for example, after a repair by an earlier version
	}
	var good []byte
	fault := heal.Fault{Outcome: heal.Lost}
	if r.s.peers != nil {
		good, fault = b.FromPeers(r, r.s.peers, located == nil)
	}
	if r.s.outdated.Load() {
		return nil, heal.Fault{}, r.s.failRewritten()
	}
	if r.s.readOnly && good == nil { // no resync will follow
		fault = heal.Fault{Outcome: heal.Lost}
		if r.src.lost.isFull() {
			fault.Outcome = heal.Unrepairable
		}
	}
	if len(suspects) > 0 {
		fault.TID = suspects[0].TID
	}
	switch {
	case good != nil:
		if wasIndexed := r.src.lost.remove(d.Offset); wasIndexed && b.ChangesIndex() {
			r.s.queue.Fail("the index is wrong", errMisindexed)
			r.src.lost.misled.Store(true)
		}
	case ctx.Err() != nil:
		return nil, fault, ctx.Err()
	case fault.Outcome == heal.Lost && explained:
		r.src.lost.add(d.Offset, nil)
	case fault.Outcome == heal.Lost:
		r.src.lost.add(d.Offset, suspects)
	}
	return good, fault, nil
}

// TIDAt implements logfile.Rebuilder.
func (r rebuilder) TIDAt(ctx context.Context, off int64) storage.TID {
	const maxSearched = 1 << 20 // every block of a large record may be damaged
	end, _ := r.src.Committed()
	w := datafs.Window{File: r.src.Readable(ctx), End: end, Grows: true}
	for pos, err := datafs.TxnBeforeWithin(w.File, off, maxSearched, end); err == nil && pos < end; {
		h, bad, err := w.Header(pos)
		if bad != nil || err != nil {
			break
		}
		if pos = h.Next(); pos > off {
			return h.TID
		}
	}
	return 0
}

// Position implements rebuild.Owner.
func (r rebuilder) Position(oid storage.OID) int64 {
	r.s.mu.RLock()
	defer r.s.mu.RUnlock()
	return r.s.index.Get(oid)
}

// GreatestTID implements rebuild.Owner.
func (r rebuilder) GreatestTID(last storage.TID) storage.TID { return r.src.greatestTID(last) }

// IsLost implements rebuild.Owner.
func (r rebuilder) IsLost(off int64) bool { return r.src.lost.hasBlock(off) }

// SetPython2 implements rebuild.Owner.
func (r rebuilder) SetPython2(python2 bool) { r.s.python2.Store(python2) }

// SetOutdated implements rebuild.Owner.
func (r rebuilder) SetOutdated() { _ = r.s.failRewritten() }

// Outdated implements rebuild.Owner.
func (r rebuilder) Outdated() bool { return r.s.outdated.Load() }

// wasReordered reports whether the unconfirmed sums describe the file with its records in another order.
func (r rebuilder) wasReordered(ctx context.Context) bool {
	if !r.src.Unconfirmed() {
		return false
	}
	if known := r.src.reordered.Load(); known != nil {
		return *known
	}
	judge := rebuild.ProvesReordered
	if r.s.readOnly {
		judge = rebuild.WasReordered
	}
	reordered := judge(ctx, r.src.File)
	if ctx.Err() == nil {
		r.src.reordered.Store(&reordered)
	}
	return reordered
}

// wasChangedByWriter reports whether the process that writes a read-only file has saved a newer sum of the block at off,
// as it does when an operator accepts damage.
func (r rebuilder) wasChangedByWriter(off int64) bool {
	if !r.s.readOnly {
		return false
	}
	f, err := os.Open(r.s.path + indexsaver.SumsSuffix)
	if err != nil {
		return false
	}
	defer f.Close() // only read
	return r.src.PassesSaved(f, off)
}

// rewritten returns the result of Rebuild for a block that another program has rewritten. Only a mirror can reopen and
// compare the file, so any other storage takes the block as it is.
func (r rebuilder) rewritten() error {
	if !r.s.isAlone() {
		return r.s.failRewritten()
	}
	r.src.SetUncompared(true)
	return nil
}

// awaitsResync reports whether err is due to damage that the peers know of, and will replace with a full resync.
// The storage must stay open for that.
func awaitsResync(err error) bool { return logfile.OutcomeOf(err) == heal.Unrepairable }

// errRewritten ends the use of a storage whose sums and index belong to an earlier state of its file. Closing it marks
// the file as rewritten. After a crash, a read comes to the same result again.
var errRewritten = errors.New("another program has rewritten the data file, so it must be opened again and compared")

func (s *Storage) failRewritten() error {
	s.outdated.Store(true)
	s.queue.Fail("the checksums are outdated", errRewritten)
	return s.ioError("read", errRewritten)
}

// markOutdated durably marks the file after failRewritten. The caller has exclusive access.
func (s *Storage) markOutdated() error {
	if err := s.markRewritten(true); err != nil {
		return err
	}
	return s.data.FS.SyncDir(s.path)
}
