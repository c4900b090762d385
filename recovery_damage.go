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
	"github.com/zeoraid/raidstorage/storage"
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
}

// intactLog yields a part of the log of source, with intact transactions in the place of damaged ones.
// It ends early after a transaction that source cannot read at all.
func (r *recovery) intactLog(ctx context.Context, source *session, from, through TID) iter.Seq2[*Transaction, error] {
	return func(yield func(*Transaction, error) bool) {
		next := from
		for txn, err := range source.timed.Iterate(checksum.Salvaging(ctx), from, through) {
			switch {
			case err != nil:
				yield(r.replaceUnreadable(ctx, source, next, through, err))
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
			for txn, err := range s.timed.Iterate(ctx, damaged.TID, damaged.TID) {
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
		return nil // the ends of the logs must be equal (rule V8)
	}
	archived := r.archived(ctx, damaged.TID, damaged.TID)
	if archived == nil || archived.Status == StatusPacked && damaged.Status != StatusPacked {
		return nil
	}
	meta, records := archived.Meta, archived.Records
	if meta.Status = damaged.Status; meta.Status == StatusPacked { // the archive may have what a pack has removed
		records = nil
		for kept, err := range damaged.Records {
			if err != nil || archived.Record(kept.OID).TID == 0 {
				return nil
			}
			record := archived.Record(kept.OID)
			record.DataTID = 0
			records = append(records, record)
		}
	}
	return source.withBlobs(meta, records)
}

// replaceUnreadable returns the archived version of the first transaction in a range, which the only
// source has failed to read. Otherwise it returns that failure.
func (r *recovery) replaceUnreadable(ctx context.Context, source *session, from, through TID, failure error) (*Transaction, error) {
	mayBePacked := from <= r.sources.known[source].horizon // the archive cannot show what the pack has kept
	if !isUnreadable(failure) || mayBePacked || len(r.otherSources(source)) > 0 {
		return nil, failure
	}
	archived := r.archived(ctx, from, through)
	if archived == nil || archived.Status == StatusPacked || archived.StepsBack {
		return nil, failure
	}
	for _, record := range archived.Records { // after a restore, the archive may still have another history
		rev, err := source.timed.LoadBefore(ctx, record.OID, record.TID+1)
		if record.Data != nil && rev.Serial != record.TID && !isUnreadable(err) {
			return nil, failure
		}
		deadline.Report(ctx)
	}
	source.noteDamage(archived.TID, failure)
	return source.withBlobs(archived.Meta, archived.Records), nil
}

func isUnreadable(err error) bool {
	return errtype.Is[*CorruptError](err) || errors.Is(err, syscall.EIO)
}

// archived returns the first archived transaction in a range, or nil.
func (r *recovery) archived(ctx context.Context, from, through TID) *compare.Version {
	if r.sources.damage.archiveHung {
		return nil
	}
	version, name, err := r.m.verifier.Archived(ctx, from, through, r.m.readTimeout())
	if err != nil && ctx.Err() == nil {
		r.sources.damage.archiveHung = errors.Is(err, context.DeadlineExceeded)
		r.m.cfg.Logger.Warn("resync cannot read a backup", "backup", name, "err", err)
	}
	deadline.Report(ctx)
	return version
}

// withBlobs returns a transaction of archived records, with the blobs that s has for them.
func (s *session) withBlobs(meta Meta, records []Record) *Transaction {
	return &Transaction{Meta: meta, Records: func(yield func(Record, error) bool) {
		for _, r := range records {
			if r.OpenBlob != nil {
				r.OpenBlob = func(ctx context.Context) (io.ReadCloser, error) {
					return storage.Forwarder{Inner: s.storage}.OpenBlob(ctx, r.OID, r.TID)
				}
			}
			if !yield(r, nil) {
				return
			}
		}
	}}
}
