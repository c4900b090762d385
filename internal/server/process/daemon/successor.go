package daemon

// One host leads all mirrors. A leader therefore hands over only to a host that could start each of them (rule H28).
// If it is cut off from a standby, it must not leave one mirror in sync only on its own side while another is in
// sync only on the other (rule H26).

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
	"github.com/zeoraid/raidstorage/internal/server/hosts/succession"
	"github.com/zeoraid/raidstorage/internal/server/process/running"
	"github.com/zeoraid/raidstorage/storage"
)

// obstacleTimeout is how long a switchover waits for an obstacle to pass. An obstacle can be false for a moment,
// because the announcements of a host that has just started are out of date.
const obstacleTimeout = 3 * time.Second

// joinTimeout is how long a switchover waits for the first heartbeat of a host that is running.
const joinTimeout = 10 * time.Second

// prospect is a host as the next leader, with the assumptions under which it is judged.
type prospect struct {
	cluster.Host
	without []string // the hosts whose backends it must not need
	broken  []string // the backends that fail a health check on their own hosts

	limitLatency                bool // it must not need a backend that is more than maxBackendLatency away
	ignoreQuorumOfFailedMirrors bool // it needs no write quorum for a mirror that accepts no commits now
	blameLeaderForFaults        bool // every fault of another host's backend may be the leader's own
}

// obstacle returns why next could not serve one of the mirrors, or "".
func (h *host) obstacle(next prospect, mirrors ...succession.Mirror) string {
	running := h.runner.Status().Hosts
	for _, m := range mirrors {
		if next.ignoreQuorumOfFailedMirrors && m.Condition == raidstorage.Failed {
			m.WriteQuorum = 0
		}
		access := func(b raidstorage.BackendStatus) succession.Access {
			return h.access(next, config.MemberName(m.Name, b.Name), running)
		}
		if reason := m.Obstacle(access); reason != "" {
			return reason
		}
	}
	return ""
}

// access describes the way from next to a backend, named MIRROR/BACKEND.
func (h *host) access(next prospect, backend string, running []cluster.Host) succession.Access {
	a := succession.Access{Host: h.name}
	if !slices.Contains(h.exported().backends, backend) {
		i := slices.IndexFunc(running, func(v cluster.Host) bool { return slices.Contains(v.Lends, backend) })
		if i < 0 {
			return succession.Access{Blocked: "the host of backend " + backend + " is down"}
		}
		a.Host = running[i].Name
		mayBeOwnFault := next.blameLeaderForFaults || h.links.mayExplain(a.Host, h.faults.since(backend))
		a.Unobserved = next.Name != h.name && mayBeOwnFault
	}
	switch {
	case slices.Contains(next.without, a.Host):
		a.Excluded = true
	case slices.Contains(next.broken, backend):
		a.Blocked = fmt.Sprintf("backend %s fails its health check on host %s", backend, a.Host)
	case slices.Contains(next.Unreachable, a.Host):
		a.Blocked = fmt.Sprintf("host %s cannot connect to the cluster port of host %s", next.Name, a.Host)
	case next.limitLatency && next.Latency[a.Host] > maxBackendLatency:
		a.Blocked = tooFar(next.Name, a.Host, maxBackendLatency)
	}
	return a
}

// mirrors returns nil unless this host leads.
func (h *host) mirrors() []succession.Mirror {
	if s := h.service.Load(); s != nil {
		return snapshotMirrors(s.opened)
	}
	return nil
}

// mirrors returns the mirrors of this term. Unlike host.mirrors, it also returns them after the service has ended,
// because a mirror can still update its membership record while it closes.
func (l *leadership) mirrors() []succession.Mirror { return snapshotMirrors(l.opened) }

// snapshotMirrors returns the mirrors in the order of their names.
func snapshotMirrors(opened *running.Opened) (all []succession.Mirror) {
	for _, name := range slices.Sorted(maps.Keys(opened.Mirrors)) {
		all = append(all, succession.Of(name, opened.Mirrors[name]))
	}
	return all
}

// suits implements [cluster.Service.Suits]. If no mirror accepts commits, it assumes that the faults of other hosts'
// backends are this leader's own (rule H28). The probes of the links do not show every such cause, for example a bad
// certificate, and a wrong assumption interrupts no commits.
func (l *leadership) suits(next cluster.Host) bool {
	mirrors := l.mirrors()
	commitsToAny := slices.ContainsFunc(mirrors, func(m succession.Mirror) bool { return m.Condition != raidstorage.Failed })
	broken, _ := l.faults.broken.Load().([]string)
	candidate := prospect{
		Host:                        next,
		broken:                      broken,
		ignoreQuorumOfFailedMirrors: l.currentFault() != "",
		blameLeaderForFaults:        !commitsToAny,
	}
	return l.obstacle(candidate, mirrors...) == ""
}

// HandOver implements [admin.ClusterMember].
func (h *host) HandOver(ctx context.Context, next string) error {
	if h.service.Load() == nil || next == h.name {
		return h.runner.HandOver(ctx, next)
	}
	if err := h.awaitCandidate(ctx, next); err != nil {
		return err
	}
	for end := time.Now().Add(obstacleTimeout); ; {
		chosen, obstacle := h.chooseSuccessor(next, h.surveyBackends(ctx))
		if obstacle == "" {
			return h.runner.HandOver(ctx, chosen)
		}
		if time.Now().After(end) {
			return &storage.InvalidError{Op: "switchover", Reason: obstacle + "; no mirror would be served, so repair or restore that one first"}
		}
		if err := backoff.Sleep(ctx, hostPollInterval); err != nil {
			return err
		}
	}
}

// awaitCandidate waits for the heartbeat of the requested host, which is "" for any. A host that has just started
// exports its backends before its first heartbeat, so the mirrors can look healthy while the runner does not know the
// host yet. If the host does not answer, awaitCandidate returns nil, and the runner decides.
func (h *host) awaitCandidate(ctx context.Context, requested string) error {
	isAwaited := func(name string) bool {
		st := h.runner.Status()
		isAsked := name == requested || requested == "" && len(successors(st)) == 0
		return isAsked && !slices.ContainsFunc(st.Hosts, func(v cluster.Host) bool { return v.Name == name })
	}
	var awaited []string
	for _, v := range h.ownCluster().Hosts {
		if v.Name != h.name && !v.NeverLead && isAwaited(v.Name) {
			awaited = append(awaited, v.Name)
		}
	}
	if len(awaited) == 0 {
		return nil
	}
	isRunning := func(r reply) bool { return r.err == nil && slices.Contains(awaited, r.name) }
	replies := h.peers.askOthers(ctx, askProcess, callbackTimeout, isRunning)
	i := slices.IndexFunc(replies, isRunning)
	for end := time.Now().Add(joinTimeout); i >= 0 && isAwaited(replies[i].name); {
		if time.Now().After(end) {
			reason := "host " + replies[i].name + " is running, but its heartbeat has not arrived through etcd; see the status on that host"
			return &storage.InvalidError{Op: "switchover", Reason: reason}
		}
		if err := backoff.Sleep(ctx, hostPollInterval/5); err != nil {
			return err
		}
	}
	return nil
}

// chooseSuccessor returns the host for a switchover to requested, which is "" for any, or else what rules it out.
//
// If no candidate has an obstacle, it returns requested: the runner then chooses, and refuses a host that is not eligible.
// If only some have an obstacle, it returns the best of the other candidates, because the runner does not check
// obstacles. If none of those can succeed this host, it returns the first obstacle.
func (h *host) chooseSuccessor(requested string, broken []string) (chosen, obstacle string) {
	st, mirrors := h.runner.Status(), h.mirrors()
	var able []cluster.Host
	for _, v := range st.Hosts {
		if isAsked := requested == "" || v.Name == requested; !isAsked || v.Name == h.name || v.NeverLeads {
			continue
		}
		if reason := h.obstacle(prospect{Host: v, broken: broken, ignoreQuorumOfFailedMirrors: true}, mirrors...); reason != "" {
			obstacle = cmp.Or(obstacle, "host "+v.Name+" could not take over: "+reason)
		} else {
			able = append(able, v)
		}
	}
	st.Hosts = able
	if best := successors(st); obstacle != "" && len(best) > 0 {
		return best[0].Name, ""
	}
	return requested, obstacle
}

// self returns this host as a prospect that does without the hosts that it has just failed to reach.
func (h *host) self() prospect {
	p := prospect{Host: cluster.Host{Name: h.name}}
	for _, v := range h.runner.Status().Hosts {
		if h.links.justFailed(v.Name) {
			p.without = append(p.without, v.Name)
		}
	}
	return p
}

// commits implements [cluster.Service.Commits]. It also returns false if a mirror needs a host that this host has just
// failed to reach. The mirror's status shows that too late: the mirror keeps its last backends in sync until a vote
// fails on them, and the vote of a lost standby can delay that failure.
func (l *leadership) commits(s *service) bool {
	self := l.self()
	isCutOff := len(self.without) > 0 && l.obstacle(self, l.mirrors()...) != ""
	return !isCutOff && s.canCommit()
}

// withoutBackendsOf returns backends without those of the running hosts that are cut off.
func (h *host) withoutBackendsOf(backends []string, cutOff func(host string) bool) []string {
	hosts := h.runner.Status().Hosts
	return slices.DeleteFunc(slices.Clone(backends), func(backend string) bool {
		return slices.ContainsFunc(hosts, func(v cluster.Host) bool { return slices.Contains(v.Lends, backend) && cutOff(v.Name) })
	})
}

// liveBackends returns the backends that the mirrors have not given up, as MIRROR/BACKEND.
func (s *service) liveBackends() (all []string) {
	for name, m := range s.opened.Mirrors {
		for _, b := range m.Status().Backends {
			if b.State != raidstorage.StateFailed && b.State != raidstorage.StateSuspect {
				all = append(all, config.MemberName(name, b.Name))
			}
		}
	}
	return all
}

// cutOffFromSuccessor reports whether this host cannot commit, and cannot reach a host that could. Its clients
// would wait in vain for the next leader.
func (l *leadership) cutOffFromSuccessor() bool {
	return !l.commits(l.service.Load()) &&
		slices.ContainsFunc(successors(l.runner.Status()), func(v cluster.Host) bool { return l.links.justFailed(v.Name) && l.suits(v) })
}

// beforeUpdate implements [cluster.Service.BeforeUpdate]. It holds back an update that would disqualify the
// successor that this host needs, until the link or the heartbeat of that host changes, or the term ends.
func (l *leadership) beforeUpdate(ctx context.Context, mirror string, record raidstorage.Membership) error {
	for {
		hosts := successors(l.runner.Status())
		i := slices.IndexFunc(hosts, func(v cluster.Host) bool {
			return l.links.justFailed(v.Name) && l.wouldDisqualifySuccessor(v, mirror, record)
		})
		if i < 0 {
			return nil
		}
		if err := backoff.Sleep(ctx, hostPollInterval/5); err != nil {
			return fmt.Errorf("the backend on host %s stays in sync, because another mirror needs that host to take over: %w", hosts[i].Name, err)
		}
	}
}

// wouldDisqualifySuccessor reports whether storing record for mirror would keep next from leading, although next could
// lead now, and this host cannot serve some other mirror without the hosts that it has just failed to reach.
func (l *leadership) wouldDisqualifySuccessor(next cluster.Host, mirror string, record raidstorage.Membership) bool {
	mirrors := l.mirrors()
	successor := prospect{Host: next, without: []string{l.name}}
	var needed, disqualified bool
	for _, m := range mirrors {
		if m.Name != mirror {
			needed = needed || l.obstacle(l.self(), m) != ""
		} else {
			m.Membership = record
			disqualified = l.obstacle(successor, m) != ""
		}
	}
	return needed && disqualified && l.obstacle(successor, mirrors...) == ""
}
