package raidstorage

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/hashicorp/go-multierror"

	"github.com/zeoraid/raidstorage/internal/multi"
	"github.com/zeoraid/raidstorage/internal/spoolio"
)

// The answers to a vote (docs/rules.md, C3 and C4). Valid ones - voted, conflict,
// undo refused - must agree. Failures concern the backend alone, and so does a
// refusal to take part (read-only, unavailable) beside others that vote. A backend
// that contradicts a majority is dropped; where there is no majority, the logs
// decide; where they do not, commits stop.

// ballot is what the backends answered, sorted out.
type ballot struct {
	m       *Mirror
	log     *opLog // what was voted on
	last    TID    // the visible one
	voters  []voter
	voted   map[string][]*session // those that voted, by what they changed
	refused []*session            // those with a valid answer that ends the transaction
	answer  error                 // what the first of them said, nil if none did
	failed  []*session
	errs    *multierror.Error // of the failed
	// uneven says that last tids differ from the visible one, so that answers differ
	// for a good reason.
	uneven error
}

func newBallot(m *Mirror, log *opLog, last TID, results []result[voter]) *ballot {
	b := &ballot{m: m, log: log, last: last, voted: make(map[string][]*session)}
	for _, r := range results {
		if order, ok := errors.AsType[*TIDOrderError](r.err); ok {
			b.uneven = order
		}
		if r.err != nil {
			continue
		}
		b.voters = append(b.voters, r.value)
		key := fmt.Sprint("voted, changed ", r.value.vote.Changed)
		b.voted[key] = append(b.voted[key], r.session)
		if got := r.value.vote.Last; got != last {
			b.uneven = &BackendError{Backend: r.session.b.cfg.Name, Op: "vote", Err: &TIDOrderError{TID: last, Last: got}}
		}
	}
	for _, r := range results {
		if r.err == nil {
			continue
		}
		if c := Classify(r.err); c == ClassAnswer || c == ClassRefusal && len(b.voters) == 0 {
			b.refused = append(b.refused, r.session)
			b.answer = cmp.Or(b.answer, withoutBackend(r.err))
		} else {
			b.failed = append(b.failed, r.session)
			b.errs = multi.Append(b.errs, r.err)
		}
	}
	return b
}

// withoutBackend is the error without the name of the backend that said it.
func withoutBackend(err error) error {
	if b, ok := err.(*BackendError); ok {
		return b.Err
	}
	return err
}

// localFailure returns an error if what went wrong says nothing about the backends:
// the caller gave up, or the mirror's own spool failed.
func localFailure(ctx context.Context, results []result[voter]) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	for _, r := range results {
		if spool, ok := errors.AsType[*spoolio.Error](r.err); ok {
			return spool
		}
	}
	return nil
}

// arbitrate decides what follows from the answers to a vote: it returns those to go on
// with, or an error and those to abort. The record is changed before anything goes
// on without a backend. With m.unresolved set the vote may be tried again.
func (m *Mirror) arbitrate(ctx context.Context, log *opLog, last TID, results []result[voter]) ([]voter, error) {
	if unanimous(last, results) {
		voters := make([]voter, len(results))
		for i, r := range results {
			voters[i] = r.value
		}
		return voters, nil
	}
	b := newBallot(m, log, last, results)
	if err := localFailure(ctx, results); err != nil {
		return b.voters, err
	}
	if b.uneven != nil {
		m.inDoubt.unresolved = b.uneven
		b.faultFailed()
		return b.voters, b.uneven
	}
	switch {
	case len(b.voters) == 0 && b.answer == nil && b.allDisksFull():
		return nil, &UnavailableError{Err: b.errs.ErrorOrNil()}
	case len(b.voters) == 0 && b.answer == nil:
		b.faultHanging()
		return nil, &UnavailableError{InSync: 0, Need: m.tunables().WriteQuorum, Err: b.errs.ErrorOrNil()}
	case len(b.voters) == 0:
		b.faultFailed()
		return nil, b.answer // all that answered refuse, perhaps in different words
	case len(b.voted) == 1 && len(b.refused) == 0:
		b.faultFailed()
		return b.voters, b.dropFailed(ctx)
	}
	return b.contradiction(ctx, len(results))
}

// faultHanging is for a vote that nobody answered. If it was too large for the
// deadline, that is no fault of the backends: who hangs will still hang when the
// next call waits behind this one.
func (b *ballot) faultHanging() {
	for _, s := range b.failed {
		err := errorOf(s, b.errs)
		if !errors.Is(err, context.DeadlineExceeded) || len(s.calls) > 0 {
			s.fault(err)
		}
	}
}

// allDisksFull tells whether it is for want of room that nobody has voted. They are as they were: a site whose last
// disk is full can still be read, and commit what fits.
func (b *ballot) allDisksFull() bool {
	return !slices.ContainsFunc(b.failed, func(s *session) bool { return !isDiskFull(errorOf(s, b.errs)) })
}

// unanimous is the common case: all have voted alike.
func unanimous(last TID, results []result[voter]) bool {
	for _, r := range results {
		if r.err != nil || r.value.vote.Last != last || !slices.Equal(r.value.vote.Changed, results[0].value.vote.Changed) {
			return false
		}
	}
	return true
}

// dropFailed drops the failed from the record, so that the voters can finish without
// them (C4). They hold the locks of all that stays, with equal last tids.
func (b *ballot) dropFailed(ctx context.Context) error {
	m := b.m
	if len(b.voters) < m.tunables().WriteQuorum {
		return &UnavailableError{InSync: len(b.voters), Need: m.tunables().WriteQuorum, Err: b.errs.ErrorOrNil()}
	}
	if len(b.failed) == 0 {
		return nil
	}
	// M2: a backend that died since it voted must not become the last one named.
	if err := b.recheckVoters(ctx); err != nil {
		m.inDoubt.unresolved = err
		return err
	}
	return m.ledger.dropSessions(context.WithoutCancel(ctx), b.failed, b.errs.Error())
}

// recheckVoters asks each voter once more for its last tid.
func (b *ballot) recheckVoters(ctx context.Context) error {
	sessions := make([]*session, len(b.voters))
	for i, v := range b.voters {
		sessions[i] = v.session
	}
	var err error
	for i, r := range round(ctx, b.m, "last tid", sessions, b.m.tunables().Timeouts.Read,
		func(ctx context.Context, _ int, s *session) (TID, error) { return s.storage.LastTID(ctx) }, nil) {
		if r.err == nil && r.value != b.voters[i].vote.Last {
			r.err = &BackendError{Backend: r.session.b.cfg.Name, Op: "last tid", Err: &TIDOrderError{TID: b.voters[i].vote.Last, Last: r.value}}
		}
		if r.err != nil && ctx.Err() == nil {
			r.session.fault(r.err)
		}
		err = errors.Join(err, r.err)
	}
	return err
}

func (b *ballot) faultFailed() {
	for _, s := range b.failed {
		s.fault(errorOf(s, b.errs))
	}
}

// errorOf picks the part of a multierror that concerns s.
func errorOf(s *session, err error) error {
	if multi, ok := errors.AsType[*multierror.Error](err); ok {
		for _, e := range multi.Errors {
			if b, ok := errors.AsType[*BackendError](e); ok && b.Backend == s.b.cfg.Name {
				return b
			}
		}
	}
	return err
}

// contradiction handles different valid answers over equal tails.
func (b *ballot) contradiction(ctx context.Context, asked int) ([]voter, error) {
	m := b.m
	if m.ledger.current().uneven() {
		// It may be about garbage that some have dropped already: nobody is wrong.
		b.faultFailed()
		if b.answer != nil {
			return b.voters, b.answer
		}
		return b.voters, &UnavailableError{Err: errors.New("backends differ because a pack is in progress or did not complete on all backends")}
	}
	const refused = "refused"
	groups := maps.Clone(b.voted)
	if len(b.refused) > 0 {
		groups[refused] = b.refused
	}
	err := &ContradictionError{Op: "vote", Answers: make(map[string]string)}
	var majority string
	var all []*session
	for key, sessions := range groups {
		for _, s := range sessions {
			err.Answers[s.b.cfg.Name] = key
			if key == refused {
				err.Answers[s.b.cfg.Name] = b.answer.Error()
			}
		}
		if 2*len(sessions) > asked {
			majority = key
		}
		all = append(all, sessions...)
	}
	if majority == "" {
		m.abortAll(ctx, b.voters)
		b.faultFailed()
		return nil, b.adjudicate(ctx, all, err)
	}
	for key, sessions := range groups {
		if key != majority {
			b.failed = append(b.failed, sessions...)
			for _, s := range sessions {
				b.errs = multi.Append(b.errs, &BackendError{Backend: s.b.cfg.Name, Op: "vote", Err: err})
			}
		}
	}
	b.faultFailed()
	if majority == refused {
		return b.voters, b.answer
	}
	var stay, leave []voter
	for _, v := range b.voters {
		if slices.Contains(groups[majority], v.session) {
			stay = append(stay, v)
		} else {
			leave = append(leave, v)
		}
	}
	m.abortAll(ctx, leave)
	b.voters = stay
	return stay, b.dropFailed(ctx)
}

// oidsOf returns the objects that the staged calls concern: for an undo, those of
// the transaction to undo.
func (b *ballot) oidsOf(ctx context.Context, sessions []*session) []OID {
	var oids []OID
	for _, o := range b.log.ops {
		if o.kind != opUndo {
			oids = append(oids, o.oid)
			continue
		}
		for _, r := range round(ctx, b.m, "read", sessions, b.m.tunables().Timeouts.Read,
			func(ctx context.Context, _ int, s *session) ([]OID, error) { return oidsAt(ctx, s.storage, o.serial) }, nil) {
			oids = append(oids, r.value...)
		}
	}
	slices.Sort(oids)
	return slices.Compact(oids)
}

// oidsAt lists the objects of transaction tid.
func oidsAt(ctx context.Context, s Storage, tid TID) (oids []OID, err error) {
	for txn, err := range s.Iterate(ctx, tid, tid) {
		if err != nil {
			return nil, err
		}
		for r, err := range txn.Records {
			if err != nil {
				return nil, err
			}
			oids = append(oids, r.OID)
		}
	}
	return oids, nil
}

// adjudicate finds out which sessions contradict their own or the others' logs on
// one of the objects, and faults them. It returns the error for the caller: with
// m.unresolved set if the question is settled and the call may be repeated, else
// err, and commits are stopped.
func (b *ballot) adjudicate(ctx context.Context, sessions []*session, err *ContradictionError) error {
	m := b.m
	for _, oid := range b.oidsOf(ctx, sessions) {
		damaged := m.damagedAt(ctx, oid, b.last, sessions)
		if len(damaged) == 0 || len(damaged) == len(sessions) {
			continue
		}
		for _, s := range damaged {
			s.fault(fmt.Errorf("object %v: records are inconsistent with the log: %w", oid, err))
		}
		m.inDoubt.unresolved = err
		return err
	}
	if refusal, ok := errors.AsType[*UndoError](b.answer); ok {
		// A recovered backend may be unable to tell an undone deletion from another
		// one, so that it refuses what others would do: nobody is wrong, nothing is done.
		return refusal
	}
	m.inDoubt.stopped.Store(err)
	m.cfg.Logger.Error("commits stopped until a backend is disabled", "err", err)
	return err
}

// evidence is what one backend says of an object: by its index and by its log.
type evidence struct {
	rev     Revision
	missing bool // by the index
	tid     TID  // of the latest record in the log, 0 if there is none that late
	data    []byte
}

// agrees tells whether the index says the same as the log.
func (e evidence) agrees(from TID) bool {
	switch {
	case e.tid == 0:
		return e.rev.Serial < from
	case e.data == nil:
		return e.missing
	}
	return !e.missing && e.rev.Serial == e.tid && bytes.Equal(e.rev.Data, e.data)
}

// damagedAt compares what sessions load for oid as of last with what their logs
// say. A record in a log does not come from nothing: who does not know it is wrong,
// and so is who finds damage. Who cannot be asked is neither.
func (m *Mirror) damagedAt(ctx context.Context, oid OID, last TID, sessions []*session) []*session {
	loaded := round(ctx, m, "load", sessions, m.tunables().Timeouts.Read,
		func(ctx context.Context, _ int, s *session) (e evidence, err error) {
			e.rev, err = s.storage.LoadBefore(ctx, oid, last+1)
			if e.missing = isA[*NotFoundError](err); e.missing {
				err = nil
			}
			return e, err
		}, nil)
	var from TID // logs need not be searched before the latest revision that is served
	for _, r := range loaded {
		from = max(from, r.value.rev.Serial)
	}
	found := round(ctx, m, "read", sessions, m.tunables().Timeouts.Read,
		func(ctx context.Context, i int, s *session) (e evidence, err error) {
			if err := loaded[i].err; err != nil {
				return e, err
			}
			e = loaded[i].value
			e.tid, e.data, err = lastLogged(ctx, s.storage, oid, from, last)
			return e, err
		}, nil)
	var newest TID
	for _, r := range found {
		newest = max(newest, r.value.tid)
	}
	var damaged []*session
	for _, r := range found {
		if isA[*CorruptError](r.err) || r.err == nil && (!r.value.agrees(from) || r.value.tid < newest) {
			damaged = append(damaged, r.session)
		}
	}
	if ctx.Err() != nil {
		return nil
	}
	return damaged
}

// lastLogged returns the last record of oid in the log between from and through.
func lastLogged(ctx context.Context, s Storage, oid OID, from, through TID) (tid TID, data []byte, err error) {
	for txn, err := range s.Iterate(ctx, max(from, 1), through) {
		if err != nil {
			return 0, nil, err
		}
		for r, err := range txn.Records {
			if err != nil {
				return 0, nil, err
			}
			if r.OID == oid {
				tid, data = txn.TID, r.Data
			}
		}
	}
	return tid, data, nil
}
