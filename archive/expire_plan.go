package archive

// This file decides which segments, bases and runs an expiry may delete, once it has chosen the anchor.
// An object stays if there is any reason to keep it.

import (
	"maps"
	"slices"
	"strings"
)

// expiryPlan lists what to delete, and the remaining segments that a restore can use.
type expiryPlan struct {
	manifests, segments, runs []Object
	kept                      []segment
}

// abandoned reports whether b was interrupted, and a base of the current timeline was completed later.
func (sv *survey) abandoned(b *base) bool {
	return b.interrupted() && slices.ContainsFunc(sv.timelines[0].bases, func(later *base) bool {
		return later.verified && later.completed.After(b.lastWrite()) && later.run >= b.run // not that of a fenced leader
	})
}

// precedes returns a function that reports whether an object of r may have been stored after b. In an
// earlier run, a date in the future does not show that.
func (b *base) precedes(r *run) func(Object) bool {
	earlier := runNumber(r.id) < b.run
	return func(o Object) bool { return !o.Modified.Before(b.completed) && !(earlier && inFuture(o.Modified)) }
}

// keepRules holds the reasons to keep objects under one anchor.
type keepRules struct {
	sv      *survey
	anchor  *base
	current *history
	// afterAnchor maps each key of the current timeline's log to whether it has transactions after the anchor.
	afterAnchor map[string]bool
	// onKeptTimeline has the runs of the other timelines that stay. Each is kept or deleted as a whole.
	onKeptTimeline map[*run]bool
}

func (sv *survey) keepRulesFor(anchor *base) keepRules {
	k := keepRules{
		sv:             sv,
		anchor:         anchor,
		current:        sv.timelines[0],
		afterAnchor:    make(map[string]bool),
		onKeptTimeline: make(map[*run]bool),
	}
	for _, p := range k.current.log {
		k.afterAnchor[p.segment.Key] = p.through > anchor.Through.tid()
	}
	kept, undecided := make(map[*history]bool), sv.undecidedTimelines(k.current)
	for r, h := range sv.of {
		if h == k.current || kept[h] {
			continue
		}
		awaitsOperator := slices.Contains(undecided, h)
		writtenAfterAnchor := slices.ContainsFunc(r.objects(), anchor.precedes(r))
		if awaitsOperator || writtenAfterAnchor {
			kept[h] = true
			for _, r := range h.runs {
				k.onKeptTimeline[r] = true
			}
		}
	}
	return k
}

// keepsSegment reports whether segment s of run r stays.
func (k keepRules) keepsSegment(r *run, s segment) bool {
	continuesAnchor, inCurrentLog := k.afterAnchor[s.Key]
	// Within the log the date does not count: a late merge does not make old transactions recent.
	isRecentStray := !inCurrentLog && k.anchor.precedes(r)(s.Object)
	return continuesAnchor || isRecentStray || k.onKeptTimeline[r]
}

// keepsBase reports whether base b of run r stays. A late verification is no reason.
func (k keepRules) keepsBase(r *run, b *base) bool {
	isRecent, isComplete := k.anchor.precedes(r), b.manifest != nil
	completedLater := b.completed.After(k.anchor.completed) && isRecent(Object{Modified: b.completed})
	laterInTimeline := slices.Index(k.current.bases, b) > slices.Index(k.current.bases, k.anchor)
	mayBeInProgress := !isComplete && slices.ContainsFunc(slices.Collect(maps.Values(b.objects)), isRecent)
	switch {
	case b == k.anchor:
		return true
	case isComplete && (completedLater || laterInTimeline):
		return true
	case k.sv.abandoned(b):
		return false
	}
	return mayBeInProgress || k.onKeptTimeline[r]
}

// keepsRun reports whether r stays even without any segment or base.
func (k keepRules) keepsRun(r *run) bool {
	startedAfterAnchor := k.anchor.precedes(r)(Object{Modified: r.document.stored()})
	return startedAfterAnchor || k.onKeptTimeline[r]
}

// planExpiry plans the expiry for an anchor. Without one, only abandoned bases are deleted.
func (sv *survey) planExpiry(anchor *base) (plan expiryPlan) {
	if anchor == nil {
		for _, r := range sv.runs {
			for _, b := range r.bases {
				if sv.abandoned(b) {
					plan.segments = slices.AppendSeq(plan.segments, maps.Values(b.objects))
				}
			}
		}
		return plan
	}
	k := sv.keepRulesFor(anchor)
	anyKept := false // runs are deleted from the oldest on, so that the others keep their ancestry
	for _, r := range sv.runs {
		anyKept = anyKept || k.keepsRun(r)
		for _, s := range r.segments {
			if k.keepsSegment(r, s) {
				plan.kept, anyKept = append(plan.kept, s), true
			} else {
				plan.segments = append(plan.segments, s.Object)
			}
		}
		for _, b := range r.bases {
			if k.keepsBase(r, b) {
				plan.kept, anyKept = append(plan.kept, b.segments()...), true
			} else {
				plan.deleteBase(b)
			}
		}
		if !anyKept {
			plan.runs = append(plan.runs, r.document.objects()...)
		}
	}
	return plan
}

func (plan *expiryPlan) deleteBase(b *base) {
	for name, o := range b.objects {
		if name == manifestName || strings.HasSuffix(name, copySuffix) {
			plan.manifests = append(plan.manifests, o)
		} else {
			plan.segments = append(plan.segments, o)
		}
	}
}
