package daemon

// One host leads all mirrors, so a leader that is cut off from a standby must not leave one mirror in sync only
// on its own side while another is in sync only on the other (rule H26).

import (
	"context"
	"fmt"
	"slices"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/cluster"
	"github.com/zeoraid/raidstorage/config"
	"github.com/zeoraid/raidstorage/internal/base/backoff"
)

// suffice reports whether a leader could commit to a mirror with the given backends, named MIRROR/BACKEND.
func suffice(backends []string, mirror string, st raidstorage.Status) bool {
	usable, inSync := 0, false
	for _, b := range st.Backends {
		if b.Role == raidstorage.RoleFull && !slices.Contains(st.Membership.Disabled, b.Name) && slices.Contains(backends, config.MemberName(mirror, b.Name)) {
			usable, inSync = usable+1, inSync || slices.Contains(st.Membership.InSync, b.Name)
		}
	}
	return inSync && usable >= st.WriteQuorum
}

// suits implements [cluster.Service.Suits].
func (l *leadership) suits(next cluster.Host) bool {
	for name, m := range l.opened.Mirrors {
		if !suffice(next.Reaches, name, m.Status()) {
			return false
		}
	}
	return true
}

// commits implements [cluster.Service.Commits]. A mirror keeps its last backends in sync until a vote fails on them,
// and the vote of a lost standby can delay that, so the links count too.
func (l *leadership) commits(s *service) bool {
	live := s.liveBackends()
	linked := l.withoutBackendsOf(live, l.links.justFailed)
	for name, m := range l.opened.Mirrors {
		if st := m.Status(); suffice(live, name, st) && !suffice(linked, name, st) {
			return false
		}
	}
	return s.canCommit()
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
		i := slices.IndexFunc(hosts, func(v cluster.Host) bool { return l.links.justFailed(v.Name) && l.strands(v, mirror, record) })
		if i < 0 {
			return nil
		}
		if err := backoff.Sleep(ctx, hostPollInterval/5); err != nil {
			return fmt.Errorf("the backend on host %s stays in sync, because another mirror needs that host to take over: %w", hosts[i].Name, err)
		}
	}
}

// strands reports whether next, which this host cannot reach, could lead now but not with the new record of a
// mirror, while another mirror cannot do without it.
func (l *leadership) strands(next cluster.Host, mirror string, record raidstorage.Membership) bool {
	without := func(all, lost []string) []string {
		return slices.DeleteFunc(slices.Clone(all), func(name string) bool { return slices.Contains(lost, name) })
	}
	next.Reaches = without(next.Reaches, l.exports)
	own := without(l.reachableBackends(), next.Lends)
	var needed, disqualified bool
	for name, m := range l.opened.Mirrors {
		if st := m.Status(); name != mirror {
			needed = needed || !suffice(own, name, st)
		} else {
			st.Membership = record
			disqualified = !suffice(next.Reaches, name, st)
		}
	}
	return needed && disqualified && l.suits(next)
}
