package restore

// A restore changes only the mirrors that need it (rule O14). But a cluster opens all mirrors again to apply it, as does a
// server that restarts meanwhile. Both serve no mirror unless all mirrors open (rule O15).

import (
	"context"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/inspect/points"
	"github.com/zeoraid/raidstorage/internal/server/restoring/decision"
	"github.com/zeoraid/raidstorage/internal/server/restoring/location"
)

// noticeTimeout outlasts the time that a server needs to notice the loss of a mirror's files.
const noticeTimeout = 10 * time.Second

// surveyInterval is the time between the surveys during noticeTimeout. Each survey also reads the archives.
const surveyInterval = 500 * time.Millisecond

// sharedParts returns points.Halt.Shared for m, from the halt of a mirror that has failed. It returns nil if there is no
// such halt, or m has committed since. Without this knowledge, cutting m would also cut every mirror whose last commits
// are not yet archived.
func (p *Plan) sharedParts(m *Mirror) points.Point {
	for _, other := range p.Mirrors {
		if h := other.halt(); h != nil && h.Others[m.Name] != nil && h.Others[m.Name].Last == m.newestTID() {
			return h.Others[m.Name].Shared
		}
	}
	return nil
}

// recallHalts sets the halts that the hosts remember, while the cluster has no leader.
func (p *Plan) recallHalts() {
	if p.leader != nil || slices.ContainsFunc(p.peers, func(v *peer) bool { return v.err != nil }) { // a silent host may have led since
		return
	}
	for _, m := range p.Mirrors {
		for _, v := range p.peers {
			if h := v.Halts[m.Name]; h != nil && (m.record.Halt == nil || h.Last > m.record.Halt.Last) {
				m.record.Halt = h
			}
		}
	}
}

// isServing reports whether a server has the storages open.
func (p *Plan) isServing() bool {
	if p.Config.Cluster != nil {
		return p.leader != nil && !p.Refound
	}
	return p.Running
}

// awaitNotice gives a running server the time to notice a lost mirror, and to note where its log has ended.
func (p *Plan) awaitNotice(ctx context.Context) error {
	if p.Config.Cluster != nil {
		return p.awaitLeadersNotice(ctx)
	}
	unnoticed := func(m *Mirror) bool {
		return !p.ignores(m) && !m.wouldReopen() && decision.Dir(m.here.StateDir).Halt() == nil
	}
	isUnknown := func(m *Mirror) bool { return !p.ignores(m) && !m.wouldReopen() && m.record.Halt == nil }
	if !p.Running || len(p.Mirrors) < 2 || !slices.ContainsFunc(p.Mirrors, isUnknown) {
		return nil
	}
	for start := time.Now(); time.Since(start) < noticeTimeout && slices.ContainsFunc(p.Mirrors, unnoticed); {
		if err := backoff.Sleep(ctx, pollInterval); err != nil {
			return err
		}
	}
	return p.surveyAgain(ctx)
}

// awaitLeadersNotice waits until the leader has reported each mirror that has no data left. Until then, the cluster would
// seem healthy.
func (p *Plan) awaitLeadersNotice(ctx context.Context) error {
	isUnaware := func(leader *peer) bool {
		return slices.ContainsFunc(p.Mirrors, func(surveyed *Mirror) bool {
			m := *surveyed
			m.record = leader.Records[m.Name]
			onlyMirrorHasStopped := len(p.Mirrors) == 1 && !leader.Commits // a single mirror has no halt
			isReported := m.hasFailed() || onlyMirrorHasStopped
			return len(m.record.InSync) > 0 && !m.hasSource(m.isCurrent) && !isReported
		})
	}
	mustWait := func() bool { return slices.ContainsFunc(p.peers, isUnaware) || p.awaitsTakeover() }
	for start := time.Now(); time.Since(start) < noticeTimeout && mustWait(); {
		if err := backoff.Sleep(ctx, surveyInterval); err != nil {
			return err
		}
		if err := p.surveyAgain(ctx); err != nil {
			return err
		}
	}
	return nil
}

// awaitsTakeover reports whether the request omits a mirror that has a backend without data, and no host has tried to open
// that mirror yet. Only such an attempt shows whether the mirror is new or lost.
func (p *Plan) awaitsTakeover() bool {
	hasTried := func(v *peer) bool { return v.Records != nil || v.Blockers != nil }
	mayBeLost := func(m *Mirror) bool {
		return !p.covers(m) && m.hasSource(func(s *Source) bool { return s.Kind == Backend && s.Last == 0 })
	}
	mayTry := slices.ContainsFunc(p.peers, func(v *peer) bool { return v.Quorum })
	return mayTry && !slices.ContainsFunc(p.peers, hasTried) && slices.ContainsFunc(p.Mirrors, mayBeLost)
}

// blocksTakeover reports whether the hosts have failed to open m. This host would apply the restore, so its own
// attempt counts first.
func (p *Plan) blocksTakeover(m *Mirror) bool {
	witness := find(append([]*peer{p.self}, p.peers...), func(v *peer) bool { return v != nil && v.Blockers != nil })
	return witness != nil && !p.Refound && slices.Contains(witness.Blockers, m.Name)
}

func (p *Plan) surveyAgain(ctx context.Context) error {
	p.Close()
	p.Mirrors = nil
	return p.survey(ctx)
}

// isSpared reports whether m needs no change, because the chosen state is the state that m already serves.
func (m *Mirror) isSpared() bool { return m.chosenIsServed && m.Chosen.End == m.Chosen.Last }

// narrow takes the mirrors that need no change out of the plan, and sets Plan.Untouched.
func (p *Plan) narrow(ctx context.Context) error {
	included := namesOf(filter(p.Mirrors, func(m *Mirror) bool { return m.Chosen != nil || p.isCarried(m.Name) }))
	isLeftOut := func(name string) bool { return !slices.Contains(included, name) && p.siteMap.Concerns(name, included) }
	if slices.ContainsFunc(namesOf(p.Mirrors), isLeftOut) {
		p.warn("the other mirrors stay as they are, so a transaction that wrote to several databases may be split")
	}
	for _, m := range p.Mirrors {
		if m.isSpared() {
			m.Chosen, m.chosenIsServed = nil, false
		}
	}
	if p.Empty() {
		return nil
	}
	if warning := p.siteMap.SplitWarning(included); warning != "" {
		p.warn("%s", warning)
	}
	for _, v := range p.Config.Storages {
		m := p.mirror(v.Name)
		isChanged := m != nil && (m.Chosen != nil || p.isCarried(v.Name))
		if !isChanged {
			p.Untouched = append(p.Untouched, v.Name)
		}
	}
	return p.checkUntouched(ctx)
}

// mirror returns nil if the named storage is not a mirror.
func (p *Plan) mirror(name string) *Mirror {
	return find(p.Mirrors, func(m *Mirror) bool { return m.Name == name })
}

// checkUntouched refuses a restore that omits a mirror without which the server cannot start.
func (p *Plan) checkUntouched(context.Context) error {
	m := find(p.Mirrors, func(m *Mirror) bool { return slices.Contains(p.Untouched, m.Name) && p.blocksServer(m) })
	if m == nil {
		p.warnOfBlockedStart()
		return nil
	}
	hint := "recover its backends, or stop the server and restore each mirror in turn"
	if b := p.siteMap.Blockage([]string{m.Name}); b.Separate {
		hint += "; " + b.Advice(p.Config.Cluster != nil)
	}
	wouldGoBack := p.At.TID != 0 && !p.siteMap.Concerns(m.Name, p.Only) // -at was chosen for another site
	if !p.covers(m) && !wouldGoBack {
		hint += "; to include it, run: " + p.With("-mirror", m.Name)
	}
	return location.Refuse(hint, "mirror %s is not restored and cannot start, so the server would serve nothing after its next start", m.Name)
}

// warnOfBlockedStart names the mirrors without which a stopped server cannot apply the restore.
func (p *Plan) warnOfBlockedStart() {
	for _, m := range p.Mirrors {
		if !p.Running && slices.Contains(p.Untouched, m.Name) && !m.wouldReopen() {
			p.warn("mirror %s cannot start, so the server serves nothing until that is restored too; or first take it out of the configuration file", m.Name)
		}
	}
}

// blocksServer reports whether a running server could not finish a restore that omits m. A stopped server is never
// blocked, because its mirrors can be restored one at a time.
func (p *Plan) blocksServer(m *Mirror) bool {
	if p.isServing() {
		// The server reopens everything for a mirror that is new to it.
		mayBeNew := func(other *Mirror) bool { return p.covers(other) && !other.hasRecord() }
		isLeftAlone := p.ignores(m) && !slices.ContainsFunc(p.Mirrors, mayBeNew)
		return !isLeftAlone && !m.wouldReopen()
	}
	return p.Running && (m.isLost() || p.blocksTakeover(m))
}

// recheck repeats, after a copy that may have taken hours, the checks whose failure would leave the server
// without a mirror that it can open.
func (p *Plan) recheck(ctx context.Context, d *decision.Decision) error {
	if !p.isServing() || len(p.Config.Storages) < 2 {
		return nil
	}
	fresh := &Plan{Request: p.Request, Untouched: p.Untouched, dir: p.dir}
	defer fresh.Close()
	for _, step := range []func(context.Context) error{fresh.survey, fresh.checkCluster, fresh.checkUntouched} {
		if err := step(ctx); err != nil {
			return err
		}
	}
	for _, m := range fresh.Mirrors {
		c := d.Choice(m.Name)
		if c == nil || !c.Newest || m.newestTID() <= c.Seen {
			continue
		}
		grewByClientCommits := !c.Staged && m.wouldReopen()
		if !grewByClientCommits { // rule O2 would suspend d
			return location.Refuse("repeat the command",
				"mirror %s: a newer history has become reachable, which ends at %s", m.Name, when(m.newestTID()))
		}
	}
	return nil
}
