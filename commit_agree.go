package raidstorage

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"syscall"

	"github.com/hashicorp/go-multierror"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/base/multi"
	"github.com/zeoraid/raidstorage/internal/base/readers"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/mirror/guard"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
)

// This file arbitrates between the backends' answers to a vote (rules C3 and C4).
//
// Valid answers (a vote, a conflict, a rejected undo) must agree. A failure concerns only its
// backend, and so does a refusal to take part (read-only, unavailable) while others vote. A backend
// that contradicts a majority is dropped. Without a majority, the logs decide. If they do not,
// commits stop.

// ballot holds the backends' answers to one vote, by category.
type ballot struct {
	m       *Mirror
	log     *opLog // the transaction's operations
	last    TID    // the tid that the transaction follows
	voters  []voter
	voted   map[string][]*session // the voters, grouped by the objects that they changed
	refused []*session            // backends whose valid answer rejects the transaction
	answer  error                 // the first of those answers, or nil
	failed  []*session
	errs    *multierror.Error // the errors of the failed backends
	// tidMismatch is set if a backend's last tid differs from last, which explains differing answers.
	tidMismatch error
}

func newBallot(m *Mirror, log *opLog, last TID, results []result[voter]) *ballot {
	b := &ballot{m: m, log: log, last: last, voted: make(map[string][]*session)}
	for _, r := range results {
		if order, ok := errors.AsType[*TIDOrderError](r.Err); ok {
			b.tidMismatch = order
		}
		if r.Err != nil {
			continue
		}
		b.voters = append(b.voters, r.Value)
		key := fmt.Sprint("voted, changed ", r.Value.vote.Changed)
		b.voted[key] = append(b.voted[key], r.Member)
		if got := r.Value.vote.Last; got != last {
			b.tidMismatch = &BackendError{Backend: r.Member.b.cfg.Name, Op: "vote", Err: &TIDOrderError{TID: last, Last: got}}
		}
	}
	for _, r := range results {
		if r.Err == nil {
			continue
		}
		if c := Classify(r.Err); c == ClassAnswer || c == ClassRefusal && len(b.voters) == 0 {
			b.refused = append(b.refused, r.Member)
			b.answer = cmp.Or(b.answer, withoutBackend(r.Err))
		} else {
			b.failed = append(b.failed, r.Member)
			b.errs = multi.Append(b.errs, r.Err)
		}
	}
	return b
}

// withoutBackend removes the BackendError wrapper from err.
func withoutBackend(err error) error {
	if b, ok := err.(*BackendError); ok {
		return b.Err
	}
	return err
}

// localFailure returns an error if the vote failed through no fault of the backends: the caller
// canceled it, this process could not pass the transaction on, or a backend is repairing itself (rule Q2).
func localFailure(ctx context.Context, results []result[voter]) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	for _, r := range results {
		if readers.IsLocal(r.Err) {
			return withoutBackend(r.Err)
		}
		if errors.Is(r.Err, heal.ErrAwaitsRepair) {
			return &UnavailableError{Err: &BackendError{Backend: r.Member.Name(), Op: "vote", Err: heal.ErrAwaitsRepair}}
		}
	}
	return nil
}

// arbitrate evaluates the answers to a vote. It returns the voters to finish with, or an error and
// the voters to abort. A backend leaves the membership record before the commit continues without
// it. After an error, the vote may be retried if [inDoubt.retryVote] was called.
func (m *Mirror) arbitrate(ctx context.Context, log *opLog, last TID, results []result[voter]) ([]voter, error) {
	if unanimous(last, results) {
		voters := make([]voter, len(results))
		for i, r := range results {
			voters[i] = r.Value
		}
		return voters, nil
	}
	b := newBallot(m, log, last, results)
	if err := localFailure(ctx, results); err != nil {
		return b.voters, err
	}
	if b.tidMismatch != nil {
		err := m.inDoubt.retryVote(b.tidMismatch)
		b.faultFailed()
		return b.voters, err
	}
	switch {
	case len(b.voters) < m.tunables().WriteQuorum && b.answer == nil && b.allDisksFull():
		return b.voters, &UnavailableError{Err: b.errs.ErrorOrNil()}
	case len(b.voters)+len(b.refused) < m.tunables().WriteQuorum && b.mayFailOnlyBlobs():
		m.abortAll(ctx, b.voters)
		return nil, cmp.Or(b.answer, b.blobsFailed(ctx))
	case len(b.voters) == 0 && b.answer == nil:
		b.faultHanging()
		return nil, b.noQuorum()
	case len(b.voters) == 0:
		b.faultFailed()
		return nil, b.answer // all that answered reject it, though perhaps with different errors
	case len(b.voted) == 1 && len(b.refused) == 0:
		b.faultFailed()
		return b.voters, b.dropFailed(ctx)
	}
	return b.contradiction(ctx, len(results))
}

// warningUploads is raised while too few backends can store blobs.
const warningUploads = "uploads-failing"

func (b *ballot) noQuorum() error {
	return &UnavailableError{InSync: len(b.voters), Need: b.m.tunables().WriteQuorum, Err: b.errs.ErrorOrNil()}
}

// mayFailOnlyBlobs reports whether the failed backends may be unable to write blobs and nothing else, as after a change
// of their directories' owner.
func (b *ballot) mayFailOnlyBlobs() bool {
	mayWriteBlobs := b.log.blobs || slices.ContainsFunc(b.log.ops, func(o op) bool { return o.kind == opUndo })
	return mayWriteBlobs && len(b.failed) > 0 && !slices.ContainsFunc(b.errs.WrappedErrors(), isTimeout)
}

// blobsFailed handles such a vote that lacks a quorum, and returns the error for the caller. The backends that still vote on
// an empty transaction stay in sync, and only this transaction fails.
func (b *ballot) blobsFailed(ctx context.Context) error {
	m := b.m
	working, _ := m.lockAll(ctx, b.failed) // faults the others
	for _, t := range working {
		m.abortAll(ctx, []voter{t.voter})
	}
	if len(working) == 0 {
		return b.noQuorum()
	}
	if b.log.blobs {
		m.SetWarning(Warning{Kind: warningUploads, Message: "too few backends can store blobs: " + b.errs.Error(),
			Hint: "check the owner and the permissions of the blob directories; the next successful upload ends this warning"})
	}
	return &UnavailableError{Err: b.errs}
}

// faultHanging handles a vote that failed on every backend. A single timeout is not a fault,
// because the transaction may just be too large for the deadline. A backend that really hangs is
// faulted once another call queues behind this one.
func (b *ballot) faultHanging() {
	for _, s := range b.failed {
		err := errorOf(s, b.errs)
		if !errors.Is(err, context.DeadlineExceeded) || s.replica.HasBacklog() {
			s.fault(err)
		}
	}
}

// allDisksFull reports whether every failure was a lack of space. If too few backends have voted,
// all then stay in sync, so that the site can still read, and commit what fits.
func (b *ballot) allDisksFull() bool {
	return len(b.failed) > 0 && !slices.ContainsFunc(b.failed, func(s *session) bool {
		err := errorOf(s, b.errs) // a remote backend reports only the text
		return !osfile.IsFull(err) && !strings.Contains(strings.ToLower(err.Error()), syscall.ENOSPC.Error())
	})
}

// unanimous reports whether all backends voted identically, which is the common case.
func unanimous(last TID, results []result[voter]) bool {
	for _, r := range results {
		if r.Err != nil || r.Value.vote.Last != last || !slices.Equal(r.Value.vote.Changed, results[0].Value.vote.Changed) {
			return false
		}
	}
	return true
}

// dropFailed removes the failed backends from the membership record, so that the voters can finish
// without them (rule C4). The voters hold their commit locks and have equal last tids.
func (b *ballot) dropFailed(ctx context.Context) error {
	m := b.m
	if len(b.voters) < m.tunables().WriteQuorum {
		return b.noQuorum()
	}
	if len(b.failed) == 0 {
		return nil
	}
	// Rule M2: a backend that has died since its vote must not become the only one listed.
	if err := b.recheckVoters(ctx); err != nil {
		return m.inDoubt.retryVote(err)
	}
	return m.ledger.dropSessions(context.WithoutCancel(ctx), b.failed, b.errs.Error())
}

// recheckVoters verifies that each voter still responds with the same last tid.
func (b *ballot) recheckVoters(ctx context.Context) error {
	sessions := make([]*session, len(b.voters))
	for i, v := range b.voters {
		sessions[i] = v.session
	}
	var err error
	for i, r := range round(ctx, b.m, "last tid", sessions, b.m.tunables().Timeouts.Read,
		func(ctx context.Context, _ int, d guard.Direct) (TID, error) { return d.Storage().LastTID(ctx) }) {
		if r.Err == nil && r.Value != b.voters[i].vote.Last {
			r.Err = &BackendError{
				Backend: r.Member.b.cfg.Name,
				Op:      "last tid",
				Err:     &TIDOrderError{TID: b.voters[i].vote.Last, Last: r.Value},
			}
		}
		if r.Err != nil && ctx.Err() == nil {
			r.Member.fault(r.Err)
		}
		err = errors.Join(err, r.Err)
	}
	return err
}

func (b *ballot) faultFailed() {
	for _, s := range b.failed {
		s.fault(errorOf(s, b.errs))
	}
}

// errorOf returns the part of a multierror that concerns s.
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

// contradiction handles differing valid answers from backends with equal tails.
func (b *ballot) contradiction(ctx context.Context, asked int) ([]voter, error) {
	m := b.m
	if m.membership().mayBePackedDifferently() {
		// The answers may concern garbage that only some backends have removed, so none is wrong.
		b.faultFailed()
		if b.answer != nil {
			return b.voters, b.answer
		}
		cause := errors.New("backends differ because a pack is in progress or did not complete on all backends")
		return b.voters, &UnavailableError{Err: cause}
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

// oidsOf returns the objects that the transaction touches. For an undo, these are the objects of
// the undone transaction.
func (b *ballot) oidsOf(ctx context.Context, sessions []*session) []OID {
	var oids []OID
	for _, o := range b.log.ops {
		if o.kind != opUndo {
			oids = append(oids, o.oid)
			continue
		}
		for _, r := range round(ctx, b.m, "read", sessions, b.m.tunables().Timeouts.Read,
			func(ctx context.Context, _ int, d guard.Direct) ([]OID, error) {
				return oidsAt(ctx, d.Storage(), o.serial)
			}) {
			oids = append(oids, r.Value...)
		}
	}
	slices.Sort(oids)
	return slices.Compact(oids)
}

// oidsAt lists the objects of transaction tid.
func oidsAt(ctx context.Context, s Storage, tid TID) (oids []OID, err error) {
	for txn, err := range s.Iterate(loadhint.IgnoreBlobs(ctx), tid, tid) {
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

// adjudicate faults the sessions that contradict their own log or the others' logs on one of the
// transaction's objects. If that settles the matter, it calls [inDoubt.retryVote], so that the vote
// is retried. Otherwise it stops commits. It returns the error for the caller.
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
		return m.inDoubt.retryVote(err)
	}
	if refusal, ok := errors.AsType[*UndoError](b.answer); ok {
		// A recovered backend may be unable to distinguish an undone deletion from another
		// deletion, and then rejects an undo that others accept. No backend is wrong.
		return refusal
	}
	m.inDoubt.stopped.Store(err)
	m.cfg.Logger.Error("commits stopped until a backend is disabled", "err", err)
	return err
}

// evidence is what one backend's index and log show for an object.
type evidence struct {
	rev     Revision
	missing bool // according to the index
	tid     TID  // of the latest record in the searched part of the log, or 0
	data    []byte
}

// agrees reports whether the index is consistent with the log, which was searched starting at from.
func (e evidence) agrees(from TID) bool {
	switch {
	case e.tid == 0:
		return e.rev.Serial < from
	case e.data == nil:
		return e.missing
	}
	return !e.missing && e.rev.Serial == e.tid && bytes.Equal(e.rev.Data, e.data)
}

// damagedAt compares what each session loads for oid as of last with the logs, and returns the
// damaged sessions. A log cannot invent a record, so a backend that lacks one is damaged, as is one
// that reports corruption. A backend that fails to respond is not judged.
func (m *Mirror) damagedAt(ctx context.Context, oid OID, last TID, sessions []*session) []*session {
	loaded := round(ctx, m, "load", sessions, m.tunables().Timeouts.Read,
		func(ctx context.Context, _ int, d guard.Direct) (e evidence, err error) {
			e.rev, err = d.Storage().LoadBefore(ctx, oid, last+1)
			if e.missing = errtype.Is[*NotFoundError](err); e.missing {
				err = nil
			}
			return e, err
		})
	var from TID // no need to search before the latest revision that was loaded
	for _, r := range loaded {
		from = max(from, r.Value.rev.Serial)
	}
	found := round(ctx, m, "read", sessions, m.tunables().Timeouts.Read,
		func(ctx context.Context, i int, d guard.Direct) (e evidence, err error) {
			if err := loaded[i].Err; err != nil {
				return e, err
			}
			e = loaded[i].Value
			e.tid, e.data, err = lastLogged(ctx, d.Storage(), oid, from, last)
			return e, err
		})
	var newest TID
	for _, r := range found {
		newest = max(newest, r.Value.tid)
	}
	var damaged []*session
	for _, r := range found {
		if errtype.Is[*CorruptError](r.Err) || r.Err == nil && (!r.Value.agrees(from) || r.Value.tid < newest) {
			damaged = append(damaged, r.Member)
		}
	}
	if ctx.Err() != nil {
		return nil
	}
	return damaged
}

// lastLogged returns the last record of oid in the log between from and through.
func lastLogged(ctx context.Context, s Storage, oid OID, from, through TID) (tid TID, data []byte, err error) {
	for txn, err := range s.Iterate(loadhint.IgnoreBlobs(ctx), max(from, 1), through) {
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
