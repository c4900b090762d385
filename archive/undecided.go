package archive

// A database can go back in time by itself, as when a machine returns from an image. Its own state
// cannot show that, so the archive does: the run that finds the loss lists the timeline as undecided,
// and later runs repeat the list until an operator decides (rule B19).
//
// In this file, a timeline is a *history from survey.timelines.

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/inspect/past"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/storage"
)

// isDecision reports whether r is an operator's adoption, which gives up the timelines before it.
func (r *run) isDecision() bool { return r.Adopt && !r.Claimed }

// undecidedRunIDs returns the newest list of undecided runs. The runs of earlier releases have none, and change nothing.
func (c *catalog) undecidedRunIDs() []string {
	for _, r := range slices.Backward(c.runs) {
		if r.isDecision() || r.Undecided != nil {
			return r.Undecided
		}
	}
	return nil
}

// undecidedTimelines returns the listed timelines other than own, the most recently started first.
func (sv *survey) undecidedTimelines(own *history) []*history {
	ids := sv.undecidedRunIDs()
	return slices.DeleteFunc(slices.Clone(sv.timelines), func(h *history) bool {
		return h == own || !sv.containsAnyRun(h, ids)
	})
}

// containsAnyRun reports whether one of the runs with the given ids belongs to h.
func (sv *survey) containsAnyRun(h *history, ids []string) bool {
	return slices.ContainsFunc(ids, func(id string) bool { return sv.of[sv.byID[id]] == h })
}

// latest returns the timelines that the archive takes for the present one: the newest that has a base,
// and those that have started since.
func (sv *survey) latest() []*history {
	if i := slices.IndexFunc(sv.timelines, func(h *history) bool { return len(h.bases) > 0 }); i >= 0 {
		return sv.timelines[:i+1]
	}
	return sv.timelines
}

// findUndecided returns the timelines that a new run lists. The run continues parent, unless that is nil.
func (s *session) findUndecided(ctx context.Context, sv *survey, parent *history) (all []*history, err error) {
	listed := sv.undecidedTimelines(nil)
	for _, h := range sv.timelines {
		alreadyListed := slices.Contains(listed, h)
		if h == parent || !alreadyListed && !slices.Contains(sv.latest(), h) {
			continue
		}
		// Look for an explanation only if the timeline is not listed yet: a later pack or forced start does not explain the loss.
		settled, err := s.sourceHasLastTxn(ctx, h)
		if err == nil && !settled && !alreadyListed {
			settled, err = s.isExplained(ctx, sv, h)
		}
		if err != nil {
			return nil, err
		}
		if !settled {
			all = append(all, h)
		}
	}
	return all, nil
}

// sourceHasLastTxn reports whether the source has the last transaction of h. If the archive's copy of that
// transaction is damaged or missing, it compares only the tid.
func (s *session) sourceHasLastTxn(ctx context.Context, h *history) (bool, error) {
	ok, err := s.hasEnd(ctx, h)
	if !isLost(err) {
		return ok, err
	}
	found, _, err := compare.FirstFrom(ctx, s.source.Storage, h.head.last, h.head.last)
	return found == h.head.last, err
}

// isExplained reports whether the source has a reason to lack the last transaction of h.
func (s *session) isExplained(ctx context.Context, sv *survey, h *history) (bool, error) {
	last := h.head.last
	held, err := s.a.timelinesWithData(ctx, sv)
	if err != nil {
		return false, err
	}
	packed, err := mayHavePacked(ctx, s.source.Storage, last)
	if err != nil {
		return false, err
	}
	noData := !slices.Contains(held, h) && len(h.log) == 0
	adopted := slices.ContainsFunc(sv.runs, func(r *run) bool { return r.isDecision() && compareRuns(r, h.head) > 0 })
	if noData || packed || adopted || s.source.Forced {
		return true, nil
	}
	return forcedAfter(ctx, s.source.Storage, last)
}

// mayHavePacked reports whether a pack may have removed the transaction tid from s.
func mayHavePacked(ctx context.Context, s storage.Storage, tid storage.TID) (bool, error) {
	// The log does not show a pack that has removed its own last transactions.
	if m := past.MirrorOf(s); m != nil && m.PackHorizon() >= tid {
		return true, nil
	}
	_, packed, err := compare.FirstFrom(ctx, s, tid+1, storage.MaxTID)
	return packed, err
}

// forcedAfter reports whether the log of s shows a restore or forced start after tid. The archive may have
// been unreachable then, and [Source.Forced] does not outlast a restart.
func forcedAfter(ctx context.Context, s storage.Storage, tid storage.TID) (bool, error) {
	for txn, err := range s.Iterate(loadhint.IgnoreBlobs(ctx), tid+1, storage.MaxTID) {
		if err != nil || string(txn.Description) == compare.ForcedDescription {
			return err == nil, err
		}
	}
	return false, nil
}

// setUndecided records the undecided timelines in r. An empty list is stored only to end an earlier one.
func (r *run) setUndecided(sv *survey, undecided []*history) {
	if len(sv.undecidedRunIDs()) > 0 {
		r.Undecided = []string{}
	}
	for _, h := range undecided {
		r.Undecided = append(r.Undecided, h.head.id)
	}
}

// updateWentBackAlert raises or clears [AlertWentBack].
func (st *state) updateWentBackAlert(undecided []*history) {
	run, alert := describeLoss(undecided)
	st.update(func(st *state) { st.undecided, st.UndecidedRun = alert, run })
}

// describeLoss returns the run that restores undecided timelines, if any, and their alert, which is nil if there are none.
func describeLoss(undecided []*history) (run string, alert error) {
	var ends []string
	for _, h := range undecided {
		ends = append(ends, fmt.Sprintf("%s in run %s", when(h.head.last), h.head.id))
	}
	if len(ends) > 0 {
		// A clone has the id of its original, so an idle original cannot distinguish a clone's commits from lost ones.
		hint := "if a clone has made them, stop it and remove its <backup> section; after that, or to accept the loss, run: " + adoptCommand
		if i := slices.IndexFunc(undecided, func(h *history) bool { return len(h.ranges()) > 0 }); i >= 0 {
			run = undecided[i].head.id
		}
		alert = newError(nil, hint, "the database has gone back in time, or a clone of this server has written to its archive: "+
			"it lacks archived commits, up to %s", strings.Join(ends, " and "))
	}
	return run, alert
}
