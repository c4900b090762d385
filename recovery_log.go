package raidstorage

import (
	"context"
	"errors"
	"io"
	"iter"
	"syscall"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/checksum"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/mirror/guard"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/replica/logcopy"
)

// A source yields a transaction that fails its checksum with the damage mark. A logReader takes that transaction
// from another source or an archive instead. If there is no intact copy, the damaged one is copied with the mark,
// because redundancy matters more (rule V16).
// The source stays in sync, because it may have the only intact copy of another transaction.

// maxFutileSearches is the number of transactions without an intact copy after which a reader stops
// looking for intact copies. Each search costs a seek on every source, and a download.
const maxFutileSearches = 100

// damageSearch tracks the searches of one reader for intact transactions.
type damageSearch struct {
	futile      int
	archiveHung bool
	gap         error // why the transaction that was copied last could not be read, or nil
}

// Log yields the transactions of source in (after, through], with intact ones in the place of damaged ones.
// It ends early after a transaction that source cannot read at all. Every error that it yields is an error of source.
func (r *logReader) Log(ctx context.Context, source *session, after, through TID) iter.Seq2[*Transaction, error] {
	return func(yield func(*Transaction, error) bool) {
		log := logcopy.Resume(checksum.Salvaging(ctx), source.storage, after, through)
		// Resume may read the last copied transaction again. Skip that in two cases: a follower that keeps up
		// reads only new commits, and after a gap the source cannot read the last copied transaction.
		if source == r.latest && (after == r.scan.through || r.damage.gap != nil) {
			log = source.storage.Iterate(checksum.Salvaging(ctx), after+1, through)
		}
		r.latest, r.scan = source, logScan{from: time.Now(), through: through}
		r.yieldLog(ctx, source, log, after+1, through, func(txn *Transaction, err error) bool {
			if r.scan.first.IsZero() {
				r.scan.first = time.Now()
			}
			return yield(txn, err)
		})
	}
}

func (r *logReader) yieldLog(
	ctx context.Context, source *session, log iter.Seq2[*Transaction, error], from, through TID, yield func(*Transaction, error) bool,
) {
	if txn, err := r.restOfGap(ctx, source, from, through); txn != nil || err != nil {
		yield(txn, err)
		return
	}
	next := from
	for txn, err := range log {
		switch {
		case err != nil:
			if txn, _ = r.replaceUnreadable(ctx, source, next, through, err); txn != nil {
				err = nil
			}
			yield(txn, err)
			return
		case compare.IsDamaged(txn):
			if !r.yieldIntact(ctx, source, next-1, txn, yield) {
				return
			}
		case !yield(txn, nil):
			return
		}
		next = txn.TID + 1
	}
}

// seekAmortization is how many times longer a scan runs than its initial seek took. A Python server
// scans its file to start in the middle, and blocks its clients meanwhile. Seeking for every chunk
// would make the copy quadratic.
const seekAmortization = 10

// logScan describes one continuous iteration over a log.
type logScan struct {
	from, first time.Time // of its start, and of its first transaction
	through     TID
}

// HasAmortizedSeek reports whether the current iteration of [logReader.Log] has run long enough to be ended.
func (r *logReader) HasAmortizedSeek() bool {
	return time.Since(r.scan.first) >= seekAmortization*r.scan.first.Sub(r.scan.from)
}

// IsUnreadableOnOnlySource reports whether err shows that a part of the only serving backend is unreadable.
func (r *logReader) IsUnreadableOnOnlySource(err error) bool {
	return isUnreadable(err) && len(r.serving()) == 1
}

// yieldIntact yields the best version of a damaged transaction, and reports whether to continue.
func (r *logReader) yieldIntact(
	ctx context.Context, source *session, after TID, damaged *Transaction, yield func(*Transaction, error) bool,
) bool {
	source.noteMarked(damaged.TID)
	if r.damage.futile >= maxFutileSearches {
		return yield(damaged, nil)
	}
	for _, intact := range intactOn(ctx, r.StandIns(source), damaged) {
		return yield(intact, nil)
	}
	if intact := r.replaceDamaged(ctx, source, damaged); intact != nil {
		return yield(intact, nil)
	}
	r.damage.futile++
	r.m.cfg.Logger.Warn("copying a transaction that no source has intact", "backend", r.target, "after", after, "tid", damaged.TID)
	return yield(damaged, nil)
}

// intactOn yields the intact copies that backends have of a damaged transaction.
func intactOn(ctx context.Context, backends []*session, damaged *Transaction) iter.Seq2[*session, *Transaction] {
	return func(yield func(*session, *Transaction) bool) {
		for _, s := range backends {
			for txn, err := range s.storage.Iterate(ctx, damaged.TID, damaged.TID) {
				intact := err == nil && txn.TID == damaged.TID && txn.Status == damaged.Status && !compare.IsDamaged(txn)
				if intact && !yield(s, txn) {
					return
				}
			}
		}
	}
}

// replaceDamaged returns the archived version of a damaged transaction, or nil.
func (r *logReader) replaceDamaged(ctx context.Context, source *session, damaged *Transaction) *Transaction {
	if damaged.TID >= r.m.view.Load().last {
		if _, _, err := compare.DigestAt(ctx, source.storage, damaged.TID); !r.IsUnreadableOnOnlySource(err) {
			return nil // the ends of the logs must be equal (rule V8)
		}
	}
	archived, _ := r.archived(ctx, damaged.TID, damaged.TID) // a failure is logged
	if archived == nil || archived.Damaged {
		return nil
	}
	mayLackRecords := archived.Status == StatusPacked && damaged.Status != StatusPacked
	if mayLackRecords {
		return nil
	}
	meta, records := archived.Meta, archived.Records
	meta.Status = damaged.Status
	if meta.Status == StatusPacked { // the archive may have what a pack has removed
		records = nil
		for kept, err := range damaged.Records {
			record := archived.Record(kept.OID)
			if err != nil || record.TID == 0 || len(record.Data) != len(kept.Data) { // the oid may be damaged
				return nil
			}
			record.DataTID = 0
			records = append(records, record)
		}
	}
	return withBlobs(source.storage, meta, records)
}

// restOfGap returns the transaction that follows an unreadable transaction, if source would skip it. The search
// for a tid skips a transaction if a bad sector ends inside that transaction's tid.
func (r *logReader) restOfGap(ctx context.Context, source *session, from, through TID) (*Transaction, error) {
	failure := r.damage.gap
	if failure == nil {
		return nil, nil
	}
	r.damage.gap = nil
	found, _, err := compare.FirstFrom(ctx, source.storage, from, through)
	if err != nil || found == from {
		return nil, nil // the iteration meets the same error
	}
	if found > from {
		through = found - 1
	}
	return r.replaceUnreadable(ctx, source, from, through, failure)
}

// replaceUnreadable returns the archived version of the first transaction in a range that the only source
// has failed to read, or nil if the archives show that there is none. It returns failure itself if the archives cannot
// replace the source.
func (r *logReader) replaceUnreadable(ctx context.Context, source *session, from, through TID, failure error) (*Transaction, error) {
	if !isUnreadable(failure) || len(r.StandIns(source)) > 0 {
		return nil, failure
	}
	state := r.known[source]
	for from <= through {
		archived, err := r.archived(ctx, from, MaxTID)
		if err != nil || archived == nil { // an archive that ends here may lack a part of the gap
			return nil, failure
		}
		if archived.TID > through {
			break
		}
		meta, packed := archived.Meta, archived.TID <= state.horizon
		mayLackRecords := meta.Status == StatusPacked && !(packed && state.hasLastPack)
		if mayLackRecords || meta.StepsBack {
			return nil, failure
		}
		records, ok := heldRecords(ctx, source.storage, archived.Records, packed)
		if !ok {
			return nil, failure
		}
		if packed {
			meta.Status = StatusPacked
		}
		if archived.Damaged {
			meta.Extension = checksum.MarkDamaged(uint64(meta.TID), meta.Extension)
		}
		if len(records) > 0 || meta.TID >= state.horizon {
			r.damage.gap = failure
			source.noteDamage(meta.TID, failure)
			return withBlobs(source.storage, meta, records), nil
		}
		from = meta.TID + 1
	}
	return nil, nil
}

// heldRecords returns the archived records without those that a pack has removed from s. For every record that was
// kept, the index of s still leads to the record or into the damage. At worst, old revisions of a kept object return.
// ok is false if s contradicts the archive, which may have another history after a restore.
func heldRecords(ctx context.Context, s Storage, archived []Record, packed bool) (held []Record, ok bool) {
	for _, record := range archived {
		if packed {
			record.DataTID = 0
		}
		rev, err := s.LoadBefore(ctx, record.OID, record.TID+1)
		absent := errtype.Is[*NotFoundError](err)
		isUnpackedDeletion := absent && record.Data == nil && !packed
		switch {
		case rev.Serial == record.TID, isUnreadable(err), isUnpackedDeletion:
			held = append(held, record)
		case absent && hasRevision(ctx, s, record, err):
			held = append(held, record)
		case !absent || !packed:
			return nil, false
		}
		deadline.Report(ctx)
	}
	return held, true
}

// hasRevision reports whether s may have record although its load has returned notFound. A record whose
// length is zeroed looks like a deletion.
func hasRevision(ctx context.Context, s Storage, record Record, notFound error) bool {
	if e, ok := errors.AsType[*NotFoundError](notFound); ok && e.Later {
		return false
	}
	_, err := s.LoadBefore(ctx, record.OID, 1)
	e, ok := errors.AsType[*NotFoundError](err)
	return !ok || e.Later // otherwise the index lacks the object
}

// isUnreadable reports whether err is damage to the data that was read, such as a bad sector.
func isUnreadable(err error) bool {
	return errtype.Is[*CorruptError](err) || errors.Is(err, syscall.EIO)
}

// archived returns the first archived transaction in a range, which may be damaged, or nil.
func (r *logReader) archived(ctx context.Context, from, through TID) (*compare.Version, error) {
	if r.damage.archiveHung {
		return nil, context.DeadlineExceeded
	}
	version, name, err := r.m.verifier.BestArchived(ctx, from, through, r.m.readTimeout())
	if err != nil && ctx.Err() == nil {
		r.damage.archiveHung = errors.Is(err, context.DeadlineExceeded)
		r.m.cfg.Logger.Warn("resync cannot read a backup", "backup", name, "err", err)
	}
	deadline.Report(ctx)
	return version, err
}

// withBlobs returns a transaction of archived records, with the blobs that s has for them.
func withBlobs(s *guard.Storage, meta Meta, records []Record) *Transaction {
	return &Transaction{Meta: meta, Records: func(yield func(Record, error) bool) {
		for _, r := range records {
			if r.OpenBlob != nil {
				r.OpenBlob = func(ctx context.Context) (io.ReadCloser, error) {
					return s.OpenBlob(ctx, r.OID, r.TID)
				}
			}
			if !yield(r, nil) {
				return
			}
		}
	}}
}
