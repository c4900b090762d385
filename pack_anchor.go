package raidstorage

// What backends with a garbage collection of their own drop of the last transaction. A ZEO
// server's FileStorage drops the whole transaction where all of its objects are garbage:
// after its next start its log would end earlier, and the mirror would take it for one that
// lacks what was acknowledged. Packs to before the last transaction would be safe, and free
// nothing of what it dropped: a site that deletes much and packs at once has the same size
// as before, however often it packs (K6).
//
// So the pack time of such backends may be the last transaction, or later, if that one has
// the root object, which is never garbage. If it has not, the root object is written again,
// unchanged, in a transaction of its own: the one before is not the last one any more.

import (
	"context"
	"errors"
	"time"
)

// anchorDescription tells in the undo log what the transaction of anchor is.
const anchorDescription = "before a pack: the root object is written again, unchanged"

// packMargin keeps the pack time of storages that round it, such as ZEO servers,
// before a last transaction that they might drop: 10 ms.
const packMargin = TID(1<<32) / 6000

// packMarginTime is packMargin as a time.
const packMarginTime = 10 * time.Millisecond

// packTime returns the pack time for a pack that begins with v and writes nothing.
func (m *Mirror) packTime(v *view, asked TID) TID {
	through := min(asked, v.last)
	if m.packsByOthers(v) {
		through = min(through, v.last-min(v.last, packMargin))
	}
	return through
}

// packsByOthers tells whether a backend packs by its own decision.
func (m *Mirror) packsByOthers(v *view) bool {
	for _, s := range v.sessions {
		if !native(s) {
			return true
		}
	}
	return m.followedByOthers()
}

// anchor returns the pack time and the view to begin with. Where the last transaction cannot
// be anchored the pack goes on without: it frees less.
func (p *packing) anchor(ctx context.Context) (*view, TID) {
	m := p.m
	v := m.view.Load()
	through := m.packTime(v, p.opts.Through)
	if p.opts.Decided || through == 0 || through == min(p.opts.Through, v.last) {
		return v, through
	}
	kept, err := writesRoot(ctx, m, v.last)
	if kept && !m.followedByOthers() { // those are packed to before their last transaction
		return v, min(p.opts.Through, v.last)
	}
	var anchor TID
	if err == nil {
		<-time.After(2 * packMarginTime) // the new transaction is to be later by more than the margin
		anchor, err = m.writeRootAgain(ctx, anchorDescription)
	}
	if err != nil {
		if ctx.Err() == nil {
			m.cfg.Logger.Warn("pack keeps objects unlinked by the last transaction", "err", err)
		}
		return v, through
	}
	m.cfg.Logger.Info("rewrote the root object unchanged so that the pack removes objects unlinked by the last transaction", "tid", anchor)
	return m.view.Load(), min(p.opts.Through, v.last)
}

// writesRoot tells whether a transaction has a revision of the root object.
func writesRoot(ctx context.Context, s Storage, tid TID) (bool, error) {
	for txn, err := range s.Iterate(ctx, tid, tid) {
		if err != nil {
			return false, err
		}
		for r, err := range txn.Records {
			if err != nil || r.OID == 0 {
				return err == nil && r.Data != nil, err
			}
		}
	}
	return false, nil
}

// anchorAttempts is how often a client may change the root object first.
const anchorAttempts = 5

// writeRootAgain commits the root object as it is.
func (m *Mirror) writeRootAgain(ctx context.Context, description string) (tid TID, err error) {
	for range anchorAttempts {
		var root Revision
		if root, err = m.LoadBefore(ctx, 0, MaxTID); err != nil {
			return 0, err
		}
		if tid, err = m.commitOwn(ctx, Meta{Description: []byte(description)}, 0, root); !isA[*ConflictError](err) {
			return tid, err
		}
	}
	return 0, err
}

// commitOwn commits a revision in a transaction that no client has made, so that the
// subscribers are told of it: servers know only what their clients commit.
func (m *Mirror) commitOwn(ctx context.Context, meta Meta, oid OID, rev Revision) (TID, error) {
	txn, err := m.Begin(ctx, meta)
	if err != nil {
		return 0, err
	}
	t := txn.(*mirrorTxn)
	if err = t.Store(ctx, oid, rev.Serial, rev.Data); err == nil {
		_, err = t.Vote(ctx)
	}
	if err != nil {
		return 0, errors.Join(err, t.Abort(context.WithoutCancel(ctx)))
	}
	if !t.state.CompareAndSwap(txnVoted, txnEnded) { // by Close
		return 0, ErrClosed
	}
	err = m.finish(context.WithoutCancel(ctx), t, nil, func(err error) {
		if err == nil {
			m.notify(t.invalidation())
		}
	})
	t.m.throttle.settle(t, true)
	t.log.release()
	return t.meta.TID, err
}
