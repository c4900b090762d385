package archive

// An archive can show that its source is outdated: another mirror has replaced it, or it has gone back in time.
// Each commit would then fork the database, so a server refuses commits (rules B19, O7). The archiver only
// judges. It does so whenever it connects, and a failed attempt changes no verdict.

import (
	"context"
	"fmt"
	"slices"

	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/storage"
)

// privateAPI is the result of opening.Private[*Archiver].
type privateAPI struct{}

type privateLink = opening.Link[privateAPI]

// Judge makes [Archiver.Run] report whether its source is outdated. It must be called before Run.
//
// verdict gets the reason, which has a [Hint], or nil. run is the [Target.Run] of the missing commits, or "".
// answered is called when commits need not wait for a verdict any more, also after a failure. It must be safe for
// concurrent use.
func (privateAPI) Judge(ar *Archiver, verdict func(outdated error, run string), answered func()) {
	ar.verdict, ar.answered = verdict, answered
}

// judgeReplaced gives the verdict on a former owner of the archive. current means that the source has the
// archive's last transaction.
func (s *session) judgeReplaced(ctx context.Context, sv *survey, current bool) error {
	own, successor := sv.succession(s.source.ID)
	// A refused archiver keeps trying, and must not search the log each time.
	if s.verdict == nil || successor == nil || successor.id == s.judged {
		return nil
	}
	since := storage.TIDFromTime(successor.Started)
	hasForked := false
	if own != nil {
		hasForked = own.committedAfter(successor)
		since = max(since, own.last) // tids can be ahead of the clock
	}
	hasLaterCommits := current && sv.last() > since
	wasChosen, err := forcedAfter(ctx, s.source.Storage, since)
	if err != nil {
		return err
	}
	var outdated error
	if !hasForked && !hasLaterCommits && !wasChosen {
		outdated = newError(nil, replacedHint, "this mirror has been replaced by %s", describeOwner(successor.Source, successor.Host))
	}
	s.judged = successor.id
	s.verdict(outdated, "")
	return nil
}

// succession returns the last run of the mirror with the given id, and the first later run of another mirror.
// Either may be nil.
func (c *catalog) succession(id string) (own, successor *run) {
	for _, r := range c.runs {
		switch {
		case r.unknown || r.Adopt || r.Source == "":
		case r.Source == id:
			own, successor = r, nil
		case successor == nil:
			successor = r
		}
	}
	return own, successor
}

// judgeEarlierTerm gives the verdict on a leader that cannot start a run, because the archive has a later term. A
// cluster that is reverted to snapshots also gets its old term back.
func (s *session) judgeEarlierTerm(ctx context.Context, sv *survey) error {
	owner := findOwner(sv.runs).owner
	if s.verdict == nil || owner.id == s.judged {
		return nil
	}
	relation, err := s.a.relate(ctx, sv, s.source.Storage)
	if err != nil || relation == Unrelated {
		return err
	}
	undecided, err := s.findUndecided(ctx, sv, nil)
	if err != nil {
		return err
	}
	if _, err := s.judgeLoss(ctx, sv, undecided); err != nil {
		return err
	}
	s.judged = owner.id
	return nil
}

// judgeLoss gives the verdict on a source that lacks the undecided timelines. It returns the last runs of those
// that make it outdated.
func (s *session) judgeLoss(ctx context.Context, sv *survey, undecided []*history) (runs []string, err error) {
	if s.verdict == nil {
		return nil, nil
	}
	var blocking []*history
	for _, h := range undecided {
		blocks, err := s.blocks(ctx, sv, h)
		if err != nil {
			return nil, fmt.Errorf("compare with run %s: %w", h.head.id, err)
		}
		if blocks {
			blocking = append(blocking, h)
			runs = append(runs, h.head.id)
		}
	}
	run, outdated := describeLoss(blocking)
	s.verdict(outdated, run)
	return runs, nil
}

// blocks reports whether the lack of the timeline lost is a reason to refuse commits.
func (s *session) blocks(ctx context.Context, sv *survey, lost *history) (bool, error) {
	if s.source.Forced {
		return false, nil
	}
	for _, own := range sv.timelines {
		if forked, err := s.hasForked(ctx, sv, own, lost); err != nil || forked {
			return false, err
		}
	}
	wasChosen, err := forcedAfter(ctx, s.source.Storage, lost.head.last)
	return !wasChosen, err
}

// hasForked reports whether own ends with a commit of the source that lost does not have. One of the two histories
// must then be given up in any case. The commits that preceded a late verdict do not count, or the next
// restart or failover would end the block.
func (s *session) hasForked(ctx context.Context, sv *survey, own, lost *history) (bool, error) {
	hasData := len(own.bases)+len(own.log) > 0
	if own == lost || !hasData || sv.containsAnyRun(lost, own.head.Blocking) {
		return false, nil
	}
	if lacks, err := s.a.lacks(ctx, lost, own.head.last); err != nil || !lacks {
		return false, err
	}
	return s.sourceHasLastTxn(ctx, own)
}

// lacks reports whether h has certainly never had the transaction tid.
func (a *Archive) lacks(ctx context.Context, h *history, tid storage.TID) (bool, error) {
	if tid > h.head.last {
		return true, nil
	}
	p, ok := h.pieceOf(tid)
	mayBePacked := p.inBase && slices.ContainsFunc(h.bases, func(b *base) bool { return b.Horizon.tid() >= tid })
	if !ok || mayBePacked {
		return false, nil
	}
	found, err := a.lastIn(ctx, p, tid)
	if isLost(err) {
		return false, nil
	}
	return found != tid, err
}
