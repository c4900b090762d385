package raidstorage

import (
	"context"
	"iter"

	"github.com/zeoraid/raidstorage/internal/compare"
	"github.com/zeoraid/raidstorage/internal/deadline"
)

// IterateVerified is like [Mirror.Iterate], but verifies the checksum of each transaction on the
// backends that have checksums. It replaces a transaction that fails with another backend's, and
// yields a [*CorruptError] if no backend has it intact. It never degrades a backend, so that a
// backup cannot affect commits.
func (m *Mirror) IterateVerified(ctx context.Context, from, through TID) iter.Seq2[*Transaction, error] {
	return func(yield func(*Transaction, error) bool) {
		v := m.view.Load()
		if v.closed {
			yield(nil, ErrClosed)
			return
		}
		var failure error = &UnavailableError{Need: 1}
		from, through, at := from, min(through, v.last), 0
		if len(v.sessions) > 0 {
			at = m.nearest(v)
		}
		for failures := 0; failures < len(v.sessions) && ctx.Err() == nil; failures, at = failures+1, at+1 {
			s := v.sessions[at%len(v.sessions)]
			failure = nil
			for txn, err := range s.verified(ctx, from, through) {
				if failure = err; err != nil {
					break
				}
				out := *txn
				out.Records = verifiedRecords(ctx, v, s, txn)
				if !yield(&out, nil) {
					return
				}
				from, failures = txn.TID+1, 0
			}
			if failure == nil {
				return
			}
			if isA[*CorruptError](failure) {
				m.cfg.Logger.Warn("backend has a damaged transaction", "backend", s.b.cfg.Name, "err", failure,
					"hint", `run "zeoraid verify -repair"`)
			}
			failure = &BackendError{Backend: s.b.cfg.Name, Op: "iterate", Err: failure}
		}
		if ctx.Err() != nil {
			failure = ctx.Err()
		}
		yield(nil, failure)
	}
}

func (s *session) verified(ctx context.Context, from, through TID) iter.Seq2[*Transaction, error] {
	return compare.Verified(ctx, s.storage, deadline.ReadPolicy(s.m.readTimeout(), s.remote),
		func(ctx context.Context) iter.Seq2[*Transaction, error] { return s.timed.Iterate(ctx, from, through) })
}

// verifiedRecords yields the records of txn. If s fails, the rest comes from another backend that
// has not packed the transaction, because records are then at the same positions.
func verifiedRecords(ctx context.Context, v *view, s *session, txn *Transaction) iter.Seq2[Record, error] {
	return func(yield func(Record, error) bool) {
		done := 0
		rest := func(s *session, records iter.Seq2[Record, error]) error {
			i := 0
			for r, err := range records {
				if err != nil {
					return err
				}
				if i++; i > done {
					if done++; !yield(s.anyBlob(r, nil), nil) {
						break
					}
				}
			}
			return nil
		}
		failure := rest(s, txn.Records)
		for _, other := range v.sessions {
			if failure == nil || other == s {
				continue
			}
			for again, err := range other.verified(ctx, txn.TID, txn.TID) {
				if err == nil && again.Status != StatusPacked && txn.Status != StatusPacked {
					failure = rest(other, again.Records)
				}
			}
		}
		if failure != nil {
			yield(Record{}, failure)
		}
	}
}
