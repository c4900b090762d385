package filestorage

import (
	"cmp"
	"context"
	"errors"
	"syscall"

	"github.com/zeoraid/raidstorage/filestorage/internal/datafs"
	"github.com/zeoraid/raidstorage/filestorage/internal/logfile"
	"github.com/zeoraid/raidstorage/filestorage/internal/setaside"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/mirror/heal"
	"github.com/zeoraid/raidstorage/storage"
)

// A damaged block is rebuilt from the transactions of another copy (rule Q3). That copy may be a ZEO server
// or an archive, and even another file has other bytes, so the transactions are encoded again; see
// rebuild_encode.go. Only the block's own sum decides whether the result is right.
//
// That can fail, so that the backend needs a full resync: for a block with many concurrent commits, for one that
// Python has packed after this package wrote it, and sometimes if the only source was packed differently.
// Damage in the same record or transaction header of every copy may be beyond repair.
//
// A block whose sum a crash has lost is not rebuilt either. Its damage keeps the file from opening, or is
// left to a verification. A transaction above 32 MiB can then stay without sums until the next scrub.

// rebuilder implements logfile.Rebuilder for one file.
type rebuilder struct {
	s   *Storage
	src *source
}

// checkReads makes the reads of src check their blocks, if the storage has peers.
func (s *Storage) checkReads(src *source) {
	if s.peers != nil {
		src.Check(rebuilder{s, src})
	}
}

// Report implements logfile.Rebuilder.
func (r rebuilder) Report(fault heal.Fault) { r.s.peers.Report(fault) }

// Keep implements logfile.Rebuilder.
func (r rebuilder) Keep(blocks []setaside.Block) (string, error) {
	return r.s.setAside.KeepBlocks(blocks)
}

// rebuild is the state of the repair of one block.
type rebuild struct {
	*logfile.Damage
	rebuilder
	ctx    context.Context
	end    int64         // of the block
	before datafs.Window // reads the checked bytes before the block
	disk   datafs.Window // reads the whole file as it is

	start    int64            // position of the first transaction that has bytes in the block
	first    datafs.TxnHeader // its header, if that precedes the block
	previous datafs.TxnHeader // the transaction before it, if any
	// If the metadata of first precedes the block too, resume is the position of its first record that does
	// not, or of its trailer. skipped is the number of records before that.
	resume      int64
	skipped     int
	lastSkipped storage.OID

	changesIndex bool // whether the repair corrects an oid or a status
}

// begin returns the state for d, in a file that is read up to end.
func (r rebuilder) begin(ctx context.Context, d *logfile.Damage, end int64) *rebuild {
	b := &rebuild{
		Damage: d, rebuilder: r, ctx: ctx, end: d.Offset + int64(len(d.Data)),
		before: datafs.Window{File: d.Before, End: d.Offset, Buf: make([]byte, logfile.BlockSize)},
	}
	b.disk = datafs.Window{File: b, End: end}
	return b
}

// Rebuild implements logfile.Rebuilder.
func (r rebuilder) Rebuild(ctx context.Context, d *logfile.Damage) ([]byte, heal.Fault, error) {
	if r.s.outdated.Load() {
		return nil, heal.Fault{}, r.s.ioError("read", errRewritten)
	}
	if r.s.readOnly {
		if r.wasReordered(ctx) && !d.Unreadable || ctx.Err() != nil {
			return nil, heal.Fault{}, ctx.Err()
		}
		r.src.Confirm() // nothing is written, so no source needs to rule out a rewrite
	}
	end, _ := r.src.Committed()
	b := r.begin(ctx, d, end)
	located := b.locate()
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
		suspects, explained = b.suspects()
	}
	if d.Evident = explained && located == nil; len(suspects) == 0 && !explained {
		if r.src.Unconfirmed() {
			return nil, heal.Fault{}, r.s.failRewritten()
		}
		return nil, heal.Fault{}, nil // for example, after a repair by an earlier version
	}
	good, fault := b.fromPeers(located == nil)
	if r.s.outdated.Load() {
		return nil, heal.Fault{}, r.s.failRewritten()
	}
	if r.s.readOnly && good == nil { // no resync will follow
		if fault = (heal.Fault{Outcome: heal.Lost}); r.src.lost.isFull() {
			fault.Outcome = heal.Unrepairable
		}
	}
	if len(suspects) > 0 {
		fault.TID = suspects[0].TID
	}
	switch {
	case good != nil:
		if wasIndexed := r.src.lost.remove(d.Offset); wasIndexed && b.changesIndex {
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

// ReadAt reads the file without checks, and without touching the damaged block again.
func (b *rebuild) ReadAt(p []byte, off int64) (n int, err error) {
	for more := 0; n < len(p) && err == nil; n += more {
		switch at := off + int64(n); {
		case at < b.Offset:
			more, err = b.src.Unchecked(b.ctx).ReadAt(p[n:min(int64(len(p)), b.Offset-off)], at)
		case at < b.end:
			more = copy(p[n:], b.Data[at-b.Offset:])
		default:
			more, err = b.src.Unchecked(b.ctx).ReadAt(p[n:], at)
		}
	}
	return n, err
}

// locate finds the transaction and the record in which the block begins.
func (b *rebuild) locate() (err error) {
	if b.start, err = b.txnBefore(b.Offset); err != nil {
		return err
	}
	for b.start+datafs.TxnHeaderLen <= b.Offset {
		h, err := b.headerAt(b.start)
		if err != nil {
			return err
		}
		if h.Next() > b.Offset {
			b.first = h
			break
		}
		b.start, b.previous = h.Next(), h
	}
	if b.start > datafs.MagicLen {
		b.previous, _, _ = b.before.Before(b.start) // otherwise only the guesses are worse
	}
	if b.first.Pos == 0 || b.first.Records() > b.Offset {
		return nil
	}
	for b.resume = b.first.Records(); b.resume < b.first.End() && b.resume+datafs.MaxRecordHeaderLen <= b.Offset; b.skipped++ {
		rec, bad, err := b.before.Record(b.resume, b.first)
		if bad != nil {
			return bad
		}
		if err != nil || rec.Next() > b.Offset {
			return err
		}
		b.resume, b.lastSkipped = rec.Next(), rec.OID
	}
	return nil
}

// headerAt reads a header before the block. Its transaction may end anywhere. A defect is an error.
func (b *rebuild) headerAt(pos int64) (datafs.TxnHeader, error) {
	raw, err := b.before.At(pos, datafs.TxnHeaderLen)
	if err != nil {
		return datafs.TxnHeader{}, err
	}
	h, bad := datafs.ParseTxnHeader(raw, pos, b.disk.End)
	if bad != nil {
		return h, bad
	}
	return h, nil
}

func (b *rebuild) txnBefore(pos int64) (int64, error) {
	return datafs.TxnBefore(b.Before, pos, b.disk.End)
}

// suspects returns the transactions in the block that no checksum confirms. explained is true if the
// damage shows without the block's sum, as a malformed header or a failed checksum.
func (b *rebuild) suspects() (suspects []datafs.TxnHeader, explained bool) {
	for pos := b.start; pos < b.end; {
		h, bad, err := b.disk.Header(pos)
		if bad != nil || err != nil || h.Status == datafs.StatusCheckpoint {
			return suspects, true
		}
		_, hasSum, matches, err := b.disk.VerifyChecksum(h)
		if err != nil || hasSum && !matches {
			return []datafs.TxnHeader{h}, true
		}
		if !hasSum {
			suspects = append(suspects, h)
		}
		pos = h.Next()
	}
	return suspects, b.Unreadable || b.Offset == 0 && !datafs.IsMagic(b.Data[:datafs.MagicLen])
}

// effort is how thoroughly a source is searched. A search that fails can take seconds, so every source is tried with
// one effort before any is tried with the next.
type effort int

const (
	likelyOnly effort = iota // the first candidates; archives are left out, because they are slow
	strictly                 // all candidates, if the source finds its transactions intact
	merging                  // also if it does not: two copies may have different damage in the same transactions
	exhausted
)

// sourceID identifies a source across several calls of Sources. A wrapper and its storage have the same name.
type sourceID struct {
	name string
	nth  int
}

// fromPeers tries each source. located is false if what precedes the block is lost too.
func (b *rebuild) fromPeers(located bool) ([]byte, heal.Fault) {
	fault := heal.Fault{Outcome: heal.Lost}
	due := make(map[sourceID]effort)
	for level := likelyOnly; level < exhausted && b.ctx.Err() == nil; {
		next, seen := exhausted, make(map[string]int)
		for from, err := range b.s.peers.Sources(b.ctx) {
			if !located {
				return nil, heal.Fault{Outcome: heal.Unrepairable}
			}
			var good []byte
			better := false
			if err == nil {
				id := sourceID{from.Name(), seen[from.Name()]}
				seen[id.name]++
				if level == likelyOnly && heal.IsArchive(from) {
					next = strictly
					continue
				}
				if again, tried := due[id]; again <= level {
					good, better, due[id], err = b.attempt(from, level, !tried || level == merging)
				}
				next = min(next, due[id])
			}
			switch {
			case b.s.outdated.Load():
				return nil, fault
			case good != nil:
				return good, heal.Fault{Outcome: heal.Repaired, Source: from.Name()}
			case better:
				fault = heal.Fault{Outcome: heal.Unrepairable, Source: from.Name()}
			case isUnreachable(err) && fault.Outcome == heal.Lost:
				fault.Outcome = heal.Postponed
			}
		}
		level = next
	}
	return nil, fault
}

// attempt searches one source. again is the greater effort with which that may still succeed, or exhausted.
func (b *rebuild) attempt(from heal.Source, level effort, examines bool) (good []byte, better bool, again effort, err error) {
	decided := false
	if examines && b.src.Unconfirmed() {
		good, decided, err = b.examine(from, level)
	}
	if again = exhausted; err == nil && !decided && !b.s.outdated.Load() {
		good, better, again, err = b.fromSource(from, heal.Strict, level)
	}
	switch {
	case good != nil || !isCorrupt(err):
	case level < merging:
		again = merging
	default:
		good, _, _, err = b.fromSource(from, heal.Skipping, level)
	}
	return good, better, again, err
}

// fromSource returns the contents of the block, or else whether the source has a better version of its data.
func (b *rebuild) fromSource(from heal.Source, mode heal.Mode, level effort) (good []byte, better bool, again effort, err error) {
	good, e, err := b.encodeFrom(from, mode, level)
	if good != nil {
		b.changesIndex = e.correctsIndexedBytes(good)
		return good, true, exhausted, nil
	}
	switch err = cmp.Or(err, e.lookupErr); {
	case !isUnreachable(err) && level < e.effort(err):
		return nil, false, e.effort(err), nil
	case err != nil || !e.sourceIsBetter():
		return nil, false, exhausted, err
	}
	if b.Offset == 0 && !datafs.IsMagic(b.Data[:datafs.MagicLen]) {
		b.s.python2.Store(e.txns[0].Python2) // Open continues without the magic
	}
	good, err = b.fromUnpacked(from)
	return good, !isUnreachable(err), exhausted, err
}

// effort returns the effort that a full search needs, after a fetch that has ended with err.
func (e *blockEncoder) effort(err error) effort {
	if e.doubtful || isCorrupt(err) {
		return merging
	}
	return strictly
}

// awaitsResync reports whether err is due to damage that the peers know of, and will replace with a full resync.
// The storage must stay open for that.
func awaitsResync(err error) bool { return logfile.OutcomeOf(err) == heal.Unrepairable }

// isUnreachable reports whether a source that has returned err may still have an intact copy.
func isUnreachable(err error) bool {
	return err != nil && !isCorrupt(err) && !errtype.Is[*storage.NotFoundError](err) && !errtype.Is[*storage.UnsupportedError](err)
}
