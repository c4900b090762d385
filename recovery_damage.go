package raidstorage

import (
	"context"
	"errors"
	"io"
	"iter"
	"slices"
	"syscall"

	"github.com/zeoraid/raidstorage/internal/base/deadline"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/format/checksum"
	"github.com/zeoraid/raidstorage/internal/mirror/compare"
)

// A source yields a transaction that fails its checksum with the damage mark. A recovery takes it from
// another source or an archive instead. If none has it intact, redundancy matters more, and it is copied
// with the mark (rule V16). The source stays in sync, because it may have the only intact copy of another
// transaction.

// maxFutileSearches is the number of transactions without an intact copy after which a recovery stops
// looking for one. Each costs a seek on every source, and a download.
const maxFutileSearches = 100

// sourceDamage tracks the searches of one recovery for intact transactions.
type sourceDamage struct {
	futile      int
	archiveHung bool
	gap         error // why the transaction that was copied last could not be read, or nil
}

// intactLog yields a part of the log of source, with intact transactions in the place of damaged ones.
// It ends early after a transaction that source cannot read at all.
func (r *recovery) intactLog(ctx context.Context, source *session, from, through TID) iter.Seq2[*Transaction, error] {
	return func(yield func(*Transaction, error) bool) {
		if txn, err := r.restOfGap(ctx, source, from, through); txn != nil || err != nil {
			yield(txn, err)
			return
		}
		next := from
		for txn, err := range source.storage.Iterate(checksum.Salvaging(ctx), from, through) {
			switch {
			case err != nil:
				if txn, _ = r.replaceUnreadable(ctx, source, next, through, err); txn != nil {
					err = nil
				}
				yield(txn, err)
				return
			case compare.IsDamaged(txn):
				if !r.yieldIntact(ctx, source, txn, yield) {
					return
				}
			case !yield(txn, nil):
				return
			}
			next = txn.TID + 1
		}
	}
}

// mustBridge reports whether err shows that a part of the only in-sync backend is unreadable.
func (r *recovery) mustBridge(err error) bool {
	return isUnreadable(err) && len(r.m.view.Load().sessions) == 1
}

// horizonOf returns the last packed transaction of s, or the recorded pack time if a bad sector hides it.
func (r *recovery) horizonOf(ctx context.Context, s *session) (TID, error) {
	horizon, err := compare.PackHorizon(ctx, s.storage)
	if record := r.m.ledger.current(); r.mustBridge(err) && !slices.Contains(record.Unpacked, s.b.cfg.Name) {
		return record.PackHorizon, nil
	}
	return horizon, err
}

// needsNoComparison reports whether the target is empty, and failure, the error of its comparison, is a bad
// sector that the copy may bridge.
func (r *recovery) needsNoComparison(ctx context.Context, failure error) bool {
	if !r.mustBridge(failure) || errtype.Is[*compare.TargetError](failure) {
		return false
	}
	end, err := r.target.storage.LastTID(ctx)
	return end == 0 && err == nil
}

// otherSources returns the sessions that can stand in for source.
func (r *recovery) otherSources(source *session) []*session {
	return slices.DeleteFunc(slices.Clone(r.m.view.Load().sessions), func(s *session) bool {
		return s == source || !r.sources.usable(s) || r.sources.known[s] != r.sources.known[source]
	})
}

// yieldIntact yields the best version of a damaged transaction, and reports whether to continue.
func (r *recovery) yieldIntact(ctx context.Context, source *session, damaged *Transaction, yield func(*Transaction, error) bool) bool {
	source.noteMarked(damaged.TID)
	if r.sources.damage.futile >= maxFutileSearches {
		return yield(damaged, nil)
	}
	for _, intact := range intactOn(ctx, r.otherSources(source), damaged) {
		return yield(intact, nil)
	}
	if intact := r.replaceDamaged(ctx, source, damaged); intact != nil {
		return yield(intact, nil)
	}
	r.sources.damage.futile++
	r.m.cfg.Logger.Warn("copying a transaction that no source has intact", "backend", r.b.cfg.Name, "after", r.last, "tid", damaged.TID)
	return yield(damaged, nil)
}

// noteMarked reports that s has yielded transaction tid with the damage mark.
func (s *session) noteMarked(tid TID) {
	s.noteDamage(tid, &CorruptError{Storage: s.storage.Name(), Offset: -1, TID: tid, Reason: checksum.Mismatch})
}

// intactOn yields the intact copies that sessions have of a damaged transaction.
func intactOn(ctx context.Context, sessions []*session, damaged *Transaction) iter.Seq2[*session, *Transaction] {
	return func(yield func(*session, *Transaction) bool) {
		for _, s := range sessions {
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
func (r *recovery) replaceDamaged(ctx context.Context, source *session, damaged *Transaction) *Transaction {
	if damaged.TID >= r.m.view.Load().last {
		if _, _, err := compare.DigestAt(ctx, source.storage, damaged.TID); !r.mustBridge(err) {
			return nil // the ends of the logs must be equal (rule V8)
		}
	}
	archived, _ := r.archived(ctx, damaged.TID, damaged.TID) // a failure is logged
	if archived == nil || archived.Damaged || archived.Status == StatusPacked && damaged.Status != StatusPacked {
		return nil
	}
	meta, records := archived.Meta, archived.Records
	if meta.Status = damaged.Status; meta.Status == StatusPacked { // the archive may have what a pack has removed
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
	return source.withBlobs(meta, records)
}

// restOfGap returns the transaction that follows an unreadable one, if source would skip it. A search
// does that when a bad sector ends in a tid.
func (r *recovery) restOfGap(ctx context.Context, source *session, from, through TID) (*Transaction, error) {
	failure := r.sources.damage.gap
	if failure == nil {
		return nil, nil
	}
	r.sources.damage.gap = nil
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
// has failed to read, or nil if the archives show that there is none. It returns that failure if they cannot stand in.
func (r *recovery) replaceUnreadable(ctx context.Context, source *session, from, through TID, failure error) (*Transaction, error) {
	if !isUnreadable(failure) || len(r.otherSources(source)) > 0 {
		return nil, failure
	}
	state := r.sources.known[source]
	for from <= through {
		archived, err := r.archived(ctx, from, MaxTID)
		if err != nil || archived == nil { // an archive that ends here may lack a part of the gap
			return nil, failure
		}
		if archived.TID > through {
			break
		}
		meta, packed := archived.Meta, archived.TID <= state.horizon
		mayLackRecords := meta.Status == StatusPacked && !(packed && state.even)
		if mayLackRecords || meta.StepsBack {
			return nil, failure
		}
		records, ok := source.heldRecords(ctx, archived.Records, packed)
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
			r.sources.damage.gap = failure
			source.noteDamage(meta.TID, failure)
			return source.withBlobs(meta, records), nil
		}
		from = meta.TID + 1
	}
	return nil, nil
}

// heldRecords returns the archived records without those that a pack has removed from s. Its index still leads
// to every record that was kept, or into the damage. At worst, old revisions of a kept object return.
// ok is false if s contradicts the archive, which may have another history after a restore.
func (s *session) heldRecords(ctx context.Context, archived []Record, packed bool) (held []Record, ok bool) {
	for _, record := range archived {
		if packed {
			record.DataTID = 0
		}
		rev, err := s.storage.LoadBefore(ctx, record.OID, record.TID+1)
		switch absent := errtype.Is[*NotFoundError](err); {
		case rev.Serial == record.TID, isUnreadable(err), absent && record.Data == nil && !packed:
			held = append(held, record)
		case absent && s.hasRevision(ctx, record, err):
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
func (s *session) hasRevision(ctx context.Context, record Record, notFound error) bool {
	if e, ok := errors.AsType[*NotFoundError](notFound); ok && e.Later {
		return false
	}
	_, err := s.storage.LoadBefore(ctx, record.OID, 1)
	e, ok := errors.AsType[*NotFoundError](err)
	return !ok || e.Later // otherwise the index lacks the object
}

func isUnreadable(err error) bool {
	return errtype.Is[*CorruptError](err) || errors.Is(err, syscall.EIO)
}

// archived returns the first archived transaction in a range, which may be damaged, or nil.
func (r *recovery) archived(ctx context.Context, from, through TID) (*compare.Version, error) {
	if r.sources.damage.archiveHung {
		return nil, context.DeadlineExceeded
	}
	version, name, err := r.m.verifier.BestArchived(ctx, from, through, r.m.readTimeout())
	if err != nil && ctx.Err() == nil {
		r.sources.damage.archiveHung = errors.Is(err, context.DeadlineExceeded)
		r.m.cfg.Logger.Warn("resync cannot read a backup", "backup", name, "err", err)
	}
	deadline.Report(ctx)
	return version, err
}

// withBlobs returns a transaction of archived records, with the blobs that s has for them.
func (s *session) withBlobs(meta Meta, records []Record) *Transaction {
	return &Transaction{Meta: meta, Records: func(yield func(Record, error) bool) {
		for _, r := range records {
			if r.OpenBlob != nil {
				r.OpenBlob = func(ctx context.Context) (io.ReadCloser, error) {
					return s.storage.OpenBlob(ctx, r.OID, r.TID)
				}
			}
			if !yield(r, nil) {
				return
			}
		}
	}}
}

// Salvage implements health.Salvager.
func (h healthMonitor) Salvage(ctx context.Context, from, through TID) iter.Seq2[*Transaction, error] {
	return func(yield func(*Transaction, error) bool) {
		v := h.m.view.Load()
		ctx, through := checksum.Salvaging(ctx), min(through, v.last)
		var readable *session
		for _, s := range v.sessions {
			for txn, err := range s.storage.Iterate(ctx, from, through) {
				if err == nil && compare.IsDamaged(txn) {
					readable = s
				} else if !isUnreadable(err) { // it may have the transaction intact
					return
				}
				break
			}
		}
		if readable == nil {
			return
		}
		for txn, err := range readable.storage.Iterate(ctx, from, through) {
			if err == nil {
				yield(&Transaction{Meta: txn.Meta, Size: txn.Size, Records: verifiedRecords(ctx, v, readable, txn)}, nil)
			}
			return
		}
	}
}
