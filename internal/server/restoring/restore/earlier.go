package restore

// A request completes, extends or replaces a decision that the server has not applied yet.

import (
	"context"
	"errors"
	"slices"

	"github.com/zeoraid/raidstorage/internal/server/restoring/decision"
	"github.com/zeoraid/raidstorage/internal/server/restoring/location"
)

// unappliedDecision returns the stored decision. It returns nil if the decision has been applied, if its mirrors were
// taken out of the configuration, or if it is damaged, so that the new decision replaces it.
func (p *Plan) unappliedDecision() (*decision.Decision, error) {
	d, err := p.dir.Load()
	isApplied := d != nil && d.State == decision.Applied
	if errors.Is(err, decision.ErrDamaged) || isApplied || p.isTakenOut(d) {
		return nil, nil
	}
	return d, err
}

// isTakenOut reports whether d, which may be nil, is an unfinished decision of a standalone server, and none of its
// mirrors is configured. The server keeps d until they are configured again.
func (p *Plan) isTakenOut(d *decision.Decision) bool {
	isConfigured := func(c decision.Choice) bool { return p.mirror(c.Mirror) != nil }
	isUnfinished := d != nil && d.State == decision.Begun
	return isUnfinished && p.Config.Cluster == nil && !slices.ContainsFunc(d.Choices, isConfigured)
}

// checkTakenOut refuses to replace a decision whose mirrors were taken out, because a server has only one barrier (rule
// O3).
func (p *Plan) checkTakenOut(d *decision.Decision) error {
	if p.Empty() {
		return nil
	}
	hint := "configure its mirrors again, and repeat the command; " +
		"only if they are gone for good, remove decision.json and barrier.json from "
	return location.Refuse(hint+string(p.dir), "the restore of mirrors that are no longer configured is unfinished: %s", d.Command)
}

// hasDecisionChanged reports whether the stored decision has changed since the survey.
func (p *Plan) hasDecisionChanged() (bool, error) {
	stored, err := p.unappliedDecision()
	surveyed := p.Earlier
	switch {
	case err != nil:
		return false, err
	case stored == nil || surveyed == nil:
		return stored != surveyed, nil
	}
	return stored.ID != surveyed.ID || stored.State != surveyed.State, nil
}

// isHalfRestored reports whether the earlier decision has begun, and no other host has superseded it (rule O2).
func (p *Plan) isHalfRestored(ctx context.Context) bool {
	d := p.Earlier
	hasBegun := d != nil && d.State == decision.Begun
	leaderCommits := p.leader != nil && p.leader.Commits
	if !hasBegun || leaderCommits {
		return false
	}
	return !slices.ContainsFunc(p.Mirrors, func(m *Mirror) bool {
		wasOnlyForced := func(s *Source) bool {
			isNewestOpenBackend := s.Kind == Backend && s.log != nil && s.Last == m.newestTID()
			return isNewestOpenBackend && !HasClientCommit(ctx, s.log, d.Through)
		}
		staysServed := p.Config.Cluster == nil && d.Choice(m.Name) == nil
		return !staysServed && m.newestTID() > d.Through && !m.hasSource(wasOnlyForced)
	})
}

// continuesEarlier reports whether the request only completes a restore that has begun.
func (p *Plan) continuesEarlier() bool {
	repeatsCommand := p.Earlier != nil && p.Earlier.Problem == "" && p.Earlier.Command == p.With()
	repeatsWhileStopped := repeatsCommand && !p.Running
	return p.halfRestored && (p.wantsNewest() || repeatsWhileStopped)
}

// addIfLost adds m to an unfinished restore if m has lost its data, because the restore cannot finish otherwise.
func (p *Plan) addIfLost(ctx context.Context, m *Mirror) error {
	isRequested := p.wantsNewest() && p.covers(m)
	if isRequested && m.isLost() && p.Earlier.Choice(m.Name) == nil {
		return p.chooseNewest(ctx, m)
	}
	return nil
}

func (p *Plan) isCarried(name string) bool {
	return slices.ContainsFunc(p.Carried, func(c decision.Choice) bool { return c.Mirror == name })
}

// resume makes d continue an earlier decision that has begun.
func (p *Plan) resume(ctx context.Context, d *decision.Decision) error {
	if !p.halfRestored {
		return nil
	}
	d.State = decision.Begun
	for _, m := range p.Mirrors {
		c, earlier := d.Choice(m.Name), p.Earlier.Choice(m.Name)
		if c == nil || earlier == nil {
			continue
		}
		c.Seen = earlier.Seen
		c.ReplacedEnd = earlier.ReplacedEnd
		c.SavedLogPath = earlier.SavedLogPath
		c.Newest = false // the way back leads to the state before both restores
		target := find(m.Sources, func(s *Source) bool { return s.isLocalFile() && s.Name == c.Backend })
		if c.Staged && target != nil {
			end, err := Staging(target.file()).Staged(ctx)
			c.Staged = end != 0
			if err != nil { // without an error, an end of 0 means that the data has been installed
				return err
			}
		}
	}
	return nil
}
