package member

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"go.etcd.io/etcd/server/v3/etcdserver/api/membership"

	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/server/setup/diagnosis"
)

// staleAfter is how long a message of the server counts as its current state.
const staleAfter = 4 * messageInterval

var (
	errStopped    = errors.New("etcd has stopped, as it does when its member is removed")
	errSuperseded = errors.New("another host has replaced the store with -refound")
)

// isOrderly reports whether err ends the process only so that the next one can rejoin. It does not if a
// failure is joined to it.
func isOrderly(err error) bool {
	if joined, ok := err.(interface{ Unwrap() []error }); ok {
		return len(joined.Unwrap()) == 1 && isOrderly(joined.Unwrap()[0])
	}
	return slices.Contains([]error{errStopped, errSuperseded, errReverted, errDiverged}, err)
}

// maintain keeps the members in line with the hosts, until ctx is done or m stops.
func (p *process) maintain(ctx context.Context, m *member) error {
	for attached := len(p.reported.Endpoints) > 0; ; {
		pending := p.promote(ctx, m)
		v := p.look(ctx)
		if v.reverted() {
			p.retireReverted()
			return errReverted
		}
		p.update(func(a *answer) { a.Seen = v.observe() })
		if v.seenByAll() {
			p.startSpan()
		}
		v.me.Unreachable = p.checkPeerPorts(ctx, v)
		members := m.members(ctx)
		if members == nil && v.superseded() {
			return errors.Join(errSuperseded, p.dir.retire())
		}
		// A new host takes part once it votes, so a host that stands by also counts towards the quorum. The
		// first store is used only when all hosts vote, so that it never depends on the founder alone.
		unused := v.me.Store.Generation == 0 && m.Server.KV().Rev() == 1
		if !attached && members != nil && unused && voters(members) < len(v.me.Hosts) {
			pending = strings.TrimSuffix("the first start waits for all hosts to join: "+v.silent(), ": ")
		}
		attached = attached || members != nil && pending == "" || p.restarted && !unused
		faults := append(v.faults(), p.reconcile(ctx, m, members)...)
		var corruption diagnosis.Report
		if members == nil {
			if !unused {
				pending = cmp.Or(v.emptyMajorityWarning(), pending)
			}
			pending = cmp.Or(v.revertedWarning(), pending)
		} else if v.me.Checksum = m.checksum(); v.me.Checksum != "" {
			if err := p.resolveCorruption(ctx, m, v, voters(members)); err != nil {
				return err
			}
			pending, corruption = "", v.corruptionWarning(voters(members))
		}
		p.placeRaftLeader(ctx, m, v)
		if v.me.Closed && !p.restarted && v.rival() == "" {
			pending, corruption = "-refound has replaced the store; "+hintForce, diagnosis.Report{}
		}
		if pending != "" {
			faults = append(faults, pending)
		}
		p.report(v, attached, diagnosis.Join(diagnosis.Report{Text: strings.Join(faults, "; ")}, corruption))
		interval := idleInterval
		if !attached || pending != "" || corruption.Text != "" {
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

// maintainFiles records the progress of m and reserves space for it, until ctx is done.
func (p *process) maintainFiles(ctx context.Context, m *member) {
	var stored progress
	for ; ctx.Err() == nil; backoff.Sleep(ctx, idleInterval) {
		before := stored.Marks
		if stored = p.recordProgress(m, stored); !slices.Equal(before, stored.Marks) {
			p.dir.reserveSpace(m.Server.Backend().Size())
		}
	}
}

// checkPeerPorts returns and publishes the peer ports that do not accept a connection. etcd works while
// each member can dial the Raft leader, so a blocked port would otherwise show only at a failover.
func (p *process) checkPeerPorts(ctx context.Context, v view) (unreachable []string) {
	running := v.peers(func(a answer) bool { return a.Running })
	failed := make([]string, len(running))
	var group sync.WaitGroup
	for i, r := range running {
		group.Go(func() {
			address := offsetPort(r.host.Address, peerPort)
			if c, err := (&net.Dialer{Timeout: dialTimeout}).DialContext(ctx, "tcp", address); err == nil {
				c.Close()
			} else if _, unresolved := errors.AsType[*net.DNSError](err); !unresolved { // which the server reports
				failed[i] = address
			}
		})
	}
	group.Wait()
	for _, address := range failed {
		if address != "" && slices.Contains(p.failedPorts, address) { // one failure may be that of the whole host
			unreachable = append(unreachable, address)
		}
	}
	p.failedPorts = failed
	p.update(func(a *answer) { a.Unreachable = unreachable })
	return unreachable
}

func voters(members []*membership.Member) (n int) {
	for _, v := range members {
		if !v.IsLearner {
			n++
		}
	}
	return n
}

// promote makes m a voter if it is a learner, and returns why that has failed. Only the learner itself
// asks for this, because it must first have stored its identity (rule J2).
func (p *process) promote(ctx context.Context, m *member) (fault string) {
	if self := m.Server.Cluster().Member(m.Server.MemberID()); self != nil && !self.IsLearner {
		p.step("promote")
		return ""
	}
	ctx, cancel := context.WithTimeout(ctx, changeTimeout)
	defer cancel()
	if _, err := m.Server.PromoteMember(ctx, m.id()); err != nil {
		return "the etcd member of this host is catching up, and does not vote yet"
	}
	return ""
}

// faults returns what an operator must correct. The server itself reports members that are down.
func (v view) faults() (all []string) {
	for _, a := range append(v.peers(func(a answer) bool { return a.Running }), result{answer: v.me}) {
		if len(a.Unreachable) > 0 {
			all = append(all, fmt.Sprintf("host %.64s cannot connect to etcd at %.200s, so a failover may fail; open that port",
				a.Name, strings.Join(a.Unreachable, " ")))
		}
	}
	for _, r := range v.others {
		switch {
		case errors.Is(r.err, errOtherSecret):
			all = append(all, fmt.Sprintf("host %s: %v", r.host.Name, r.err))
		case r.err != nil || r.Store.ID == "" || r.Store == v.me.Store || r.Refound:
		case r.hasQuorum() && r.Store.Generation > v.me.Store.Generation && len(v.quorate()) == 0:
			all = append(all, replacedBy(r.host.Name))
		case r.hasQuorum():
			all = append(all, twoStores(v.me.Name, r.host.Name))
		default:
			all = append(all, "host "+r.host.Name+" belongs to a former store; "+runRestore+"that host")
		}
	}
	return all
}

// reconcile does the leading host's work: it removes the members of former hosts (rule J3). It
// returns what it cannot correct. members is nil without a quorum.
func (p *process) reconcile(ctx context.Context, m *member, members []*membership.Member) (faults []string) {
	p.mu.Lock()
	c, current := p.cluster, time.Since(p.heard) < staleAfter
	p.mu.Unlock()
	if !c.Leads || !current {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, changeTimeout)
	defer cancel()
	for _, other := range members {
		id := uint64(other.ID)
		_, listed := c.Hosts[other.Name]
		switch {
		case listed || id == m.id():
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
	return faults
}

// linked reports whether two hosts reach both of each other's etcd ports.
func linked(a, b result) bool {
	reaches := func(from, to result) bool {
		address := from.Hosts[to.Name]
		return from.Sees[address] != "" && !slices.Contains(from.Unreachable, offsetPort(address, peerPort))
	}
	return a.Name == b.Name || reaches(a, b) && reaches(b, a)
}

// voters returns the result of [Supervisor.Voters].
func (v view) voters() map[string][]string {
	all := v.peers(func(a answer) bool { return a.Store == v.me.Store && a.hasQuorum() && a.Checksum == "" })
	links := make(map[string][]string)
	for _, a := range all {
		for _, b := range all {
			if linked(a, b) {
				links[a.Name] = append(links[a.Name], b.Name)
			}
		}
	}
	return links
}
