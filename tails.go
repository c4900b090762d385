package raidstorage

import (
	"context"
	"fmt"
	"slices"

	"github.com/zeoraid/raidstorage/internal/compare"
	"github.com/zeoraid/raidstorage/internal/limits"
	"github.com/zeoraid/raidstorage/internal/logcopy"
)

// OIDGap is how many oids a [Mirror] skips at each start, above the highest one stored. Clients
// prefetch oids and keep them across a reconnection, and the server that had the database
// before, such as runzeo, has left no record of those that it handed out.
const OIDGap = 1 << 18

// tail is the end of one backend's log, seen under its commit lock.
type tail struct {
	voter  voter
	last   TID
	digest compare.Digest
	oid    OID // the next one that the backend would give out; at a start, OIDGap more
}

// tails returns what those that are not in next may hold more than the rest, given the last
// tid that was given: a commit may have reached them alone, and was never acknowledged.
func (l *ledger) tails(next *Membership, given TID) map[string]Tail {
	var tails map[string]Tail
	for _, b := range l.m.backends {
		name := b.cfg.Name
		if slices.Contains(next.InSync, name) {
			continue
		}
		known, ok := next.Tails[name]
		_, compared := l.seen[b] // what it holds more may be somebody else's
		if !compared && slices.Contains(l.current().InSync, name) {
			known, ok = Tail{After: l.acknowledged(next), Through: given}, true
			if next.Last != nil {
				known.After = max(known.After, next.Last.TID)
			}
		}
		if ok {
			made(&tails)
			tails[name] = known
		}
	}
	return tails
}

// members returns the live sessions of the backends that the record names, and the
// backends that have none.
func (m *Mirror) members() (live []*session, dead []*backend) {
	for _, s := range m.snapshots() {
		switch {
		case !slices.Contains(s.record.InSync, s.name):
		case s.connected():
			live = append(live, s.session)
		default:
			dead = append(dead, s.backend)
		}
	}
	return live, dead
}

// lockAll takes the commit locks of sessions, one after the other in configured
// order, so that two who do so cannot deadlock (M1), and reads their tails.
func (m *Mirror) lockAll(ctx context.Context, sessions []*session) (tails []tail, failed []*backend) {
	horizon, starting := m.ledger.current().PackHorizon, !m.started // the worker may be late, when the slot is another's
	lock := func(ctx context.Context, _ int, s *session) (tail, error) {
		txn, err := s.storage.Begin(ctx, Meta{})
		if err != nil {
			return tail{}, err
		}
		vote, err := txn.Vote(ctx)
		if err != nil {
			return tail{}, err
		}
		t := tail{voter: voter{session: s, txn: txn, vote: vote}, last: vote.Last}
		var ok bool
		if t.digest, ok, err = compare.DigestAt(ctx, s.storage, t.last); err == nil && t.last <= horizon {
			t.digest = compare.Digest{} // it was acknowledged, and may have lost records to a pack
		}
		if err == nil && !ok {
			err = noEnd(s.storage, t.last)
		}
		var oids []OID
		if err == nil {
			oids, err = s.storage.NewOIDs(ctx, 1)
		}
		if err != nil {
			txn.Abort(context.WithoutCancel(ctx))
			return t, err
		}
		if t.oid = oids[0]; starting && t.last != 0 && t.oid < MaxGivenOID-2*OIDGap {
			t.oid += OIDGap
		}
		return t, nil
	}
	late := func(t tail) { t.voter.txn.Abort(context.WithoutCancel(ctx)) }
	for _, s := range sessions {
		r := round(ctx, m, "lock", []*session{s}, m.tuned().Timeouts.Vote, lock, late)[0]
		switch {
		case r.err == nil:
			tails = append(tails, r.value)
		case ctx.Err() == nil:
			s.fault(r.err)
			failed = append(failed, s.b)
		}
	}
	return tails, failed
}

// checkStaying makes sure, under their locks, that enough others answer and are
// equal (C4, M2).
func (m *Mirror) checkStaying(ctx context.Context, leaving []*backend, quorum int) error {
	live, _ := m.members()
	live = slices.DeleteFunc(live, func(s *session) bool { return slices.Contains(leaving, s.b) })
	tails, failed := m.lockAll(ctx, live)
	voters := make([]voter, 0, len(tails))
	last := m.view.Load().last
	for _, t := range tails {
		voters = append(voters, t.voter)
		if t.last != last {
			failed = append(failed, t.voter.session.b)
		}
	}
	defer m.abortAll(ctx, voters)
	if err := ctx.Err(); err != nil {
		return err
	}
	if need := max(1, quorum); len(live)-len(failed) < need {
		return &UnavailableError{InSync: len(live) - len(failed), Need: need, Err: m.reasons(failed)}
	}
	return nil
}

// compareTails returns the backends that lack only trailing transactions of ours,
// and those that must leave the record. An error says that they cannot be compared.
func (d *doubts) compareTails(ctx context.Context, tails []tail) (behind, bad []tail, err error) {
	keep, seen := d.longest(tails), d.m.view.Load().last
	for _, t := range tails {
		if t.last == keep.last && t.digest == keep.digest {
			continue
		}
		missing, reason, err := d.missing(ctx, t, keep)
		switch {
		case err != nil:
			return nil, nil, err
		case t.last < seen:
			reason = fmt.Errorf("log ends at %v, before the last acknowledged transaction %v", t.last, seen)
		case reason == nil && missing > limits.PipelineDepth:
			reason = fmt.Errorf("log ends at %v, more than %d transactions behind the other backends", t.last, limits.PipelineDepth)
		case reason == nil:
			behind = append(behind, t)
			continue
		}
		d.m.ledger.seen[t.voter.session.b] = t.last
		t.voter.session.fault(reason)
		bad = append(bad, t)
	}
	return behind, bad, nil
}

// longest returns the tail to keep. A transaction that no front-end of this mirror
// made counts only if all have it (S5), but at a start, when elect has compared the logs.
func (d *doubts) longest(tails []tail) tail {
	var keep *tail
	for i := range tails {
		t := &tails[i]
		if !d.ours(t.last) && !everyTail(tails, *t) {
			continue
		}
		if keep == nil || t.last > keep.last || t.last == keep.last && count(tails, *t) > count(tails, *keep) {
			keep = t
		}
	}
	if keep == nil {
		return tails[0] // all have foreign tails: the first configured stays, the others leave
	}
	return *keep
}

// ours tells whether this mirror may have made the trailing transaction tid: while
// it runs it knows which ones are in doubt.
func (d *doubts) ours(tid TID) bool {
	return !d.m.started || d.tids[tid] || tid <= d.m.view.Load().last
}

func everyTail(tails []tail, t tail) bool { return count(tails, t) == len(tails) }

// count tells how many of tails are the same as t.
func count(tails []tail, t tail) (n int) {
	for _, o := range tails {
		if o.last == t.last && o.digest == t.digest {
			n++
		}
	}
	return n
}

// missing counts the transactions, up to limits.PipelineDepth+1, that keep has after short's end. A
// reason says that short's log is not a beginning of keep's, an error that keep
// cannot be asked.
func (d *doubts) missing(ctx context.Context, short, keep tail) (n int, reason, err error) {
	if short.last >= keep.last {
		return 0, fmt.Errorf("last transaction is %v, but %v on the other backends", short.last, keep.last), nil
	}
	source, horizon := keep.voter.session, d.m.ledger.current().PackHorizon
	n, err = onWorker(ctx, d.m, "compare", source, func(ctx context.Context) (n int, err error) {
		d, ok, err := compare.DigestAt(ctx, source.timely, short.last)
		if short.last <= horizon {
			d = compare.Digest{}
		}
		if err != nil || !ok || d != short.digest {
			return -1, err
		}
		for _, err := range source.timely.Iterate(ctx, short.last+1, keep.last) {
			if n++; err != nil || n > limits.PipelineDepth {
				return n, err
			}
		}
		return n, nil
	})
	if n < 0 {
		reason = fmt.Errorf("last transaction %v differs from the log of the other backends", short.last)
	}
	return n, reason, err
}

// noEnd returns the error for a storage that cannot find its last transaction by its tid.
func noEnd(s Storage, last TID) error {
	if _, err := Can[Remote](s); err == nil {
		return fmt.Errorf("storage %s: last transaction %v cannot be found by its id; %s", s.Name(), last, logcopy.StepsBackHint)
	}
	return &CorruptError{Storage: s.Name(), Offset: -1, TID: last, Reason: "the last transaction is not in the log"}
}
