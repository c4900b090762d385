package member

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"go.etcd.io/etcd/server/v3/etcdserver/api/membership"
)

const (
	// staleAfter is how long a message of the server counts as its current state.
	staleAfter = 4 * messageInterval
	// moveInterval separates attempts to hand over the Raft leadership, which delay writes if they fail.
	moveInterval = 5 * time.Second
)

var errStopped = errors.New("etcd has stopped, as it does when its member is removed")

// maintain keeps the members in line with the hosts, until ctx is done or m stops.
func (p *process) maintain(ctx context.Context, m *member) error {
	for {
		v := p.look(ctx)
		members := m.members(ctx)
		p.report(v, true, strings.Join(append(v.faults(), p.reconcile(ctx, m, v, members)...), "; "))
		interval := idleInterval
		if len(members) > 0 && (len(members) < len(v.me.Hosts) || slices.ContainsFunc(members, func(v *membership.Member) bool { return v.IsLearner })) {
			interval = busyInterval
		}
		select {
		case <-time.After(interval):
		case <-m.Server.StopNotify():
			return errStopped
		case err := <-m.Err():
			return err
		case <-ctx.Done():
			return nil
		}
	}
}

// faults returns what an operator must correct. The server itself reports members that are down.
func (v view) faults() (all []string) {
	for _, r := range v.others {
		switch {
		case errors.Is(r.err, errOtherSecret):
			all = append(all, fmt.Sprintf("host %s: %v", r.host.Name, r.err))
		case r.err != nil || r.Store.ID == "" || r.Store == v.me.Store || r.Refound:
		case r.hasQuorum() && r.Store.Generation > v.me.Store.Generation && len(v.quorate()) == 0:
			all = append(all, "host "+r.host.Name+" has replaced this host's store with -refound; restart this host with -refound too")
		case r.hasQuorum():
			all = append(all, twoStores(v.me.Name, r.host.Name))
		default:
			all = append(all, "host "+r.host.Name+" belongs to a former store; restart it with -refound")
		}
	}
	return all
}

// reconcile promotes learners and removes former hosts, one at a time (rule J3), and returns what it
// cannot correct. members is nil without a quorum.
func (p *process) reconcile(ctx context.Context, m *member, v view, members []*membership.Member) (faults []string) {
	p.mu.Lock()
	c, current := p.cluster, time.Since(p.heard) < staleAfter
	p.mu.Unlock()
	ctx, cancel := context.WithTimeout(ctx, changeTimeout)
	defer cancel()
	for _, other := range members {
		id := uint64(other.ID)
		_, listed := c.Hosts[other.Name]
		switch {
		case id == m.id():
		case listed && other.IsLearner && m.leadsRaft() && len(v.peers(func(a answer) bool { return a.Member == id })) > 0:
			if _, err := m.Server.PromoteMember(ctx, id); err == nil { // it fails until the learner has caught up
				p.send(report{Info: "etcd member promoted", Attrs: []string{"host", other.Name}})
				p.step("promote")
			}
		case listed || !c.Leads || !current:
		case !c.Agreed:
			faults = append(faults, "host "+other.Name+" was removed without a reload, and still counts towards the quorum; "+
				"restart the leader with a file that lists it, remove it from the file, and run zeoraid reload")
		default:
			if _, err := m.Server.RemoveMember(ctx, id); err != nil {
				faults = append(faults, fmt.Sprintf("cannot remove the member of former host %s while other members are down: %v", other.Name, err))
			} else {
				p.send(report{Info: "etcd member removed", Attrs: []string{"host", other.Name}})
			}
		}
	}
	// If the leading host's machine is lost, a Raft election would precede the expiry of its lease.
	if c.Leads && current && len(members) > 2 && m.leadsRaft() && time.Since(p.movedAt) > moveInterval {
		p.movedAt = time.Now()
		_ = m.Server.TryTransferLeadershipOnShutdown() // to the member that has been connected longest
	}
	return faults
}
