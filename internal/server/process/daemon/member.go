package daemon

import (
	"context"
	"slices"

	"github.com/zeoraid/raidstorage/internal/base/background"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
	"github.com/zeoraid/raidstorage/internal/server/process/member"
	"github.com/zeoraid/raidstorage/internal/server/process/running"
)

// openElection returns the leader lock. If etcd is embedded, it starts this host's member, which runs
// until stop is called.
func (h *host) openElection(self config.Host, listen config.Address) (election cluster.Election, stop func(), err error) {
	c := h.Started.Cluster
	if !c.Embedded() {
		election, err = h.Election(c)
		return election, func() {}, err
	}
	spec := member.Spec{
		Name: self.Name, Address: self.Address.String(), Listen: listen.String(),
		StateDir: h.Started.HostStateDir(), Secrets: c.Secrets, Refound: h.Refound,
	}
	if h.Refound && member.UsedRefound(spec.StateDir) {
		h.leftoverFlag.Store("-refound")
	}
	supervisor, err := member.NewSupervisor(spec, h.logger)
	if err != nil {
		return nil, nil, err
	}
	if election, err = supervisor.Election(c.Name, c.Lease, &h.addresses); err != nil {
		return nil, nil, err
	}
	h.member = supervisor
	h.amendCluster(func(c *config.Cluster) { c.Store = supervisor.Store })
	adopts := len(running.Alone(h.Started)) > 0
	stop = background.Go(context.Background(), func(ctx context.Context) {
		supervisor.Run(ctx, func() member.Cluster { return h.memberState(adopts) })
	})
	return election, stop, nil
}

// memberState returns what the etcd member needs to know about the cluster.
func (h *host) memberState(adopts bool) member.Cluster {
	var st cluster.Status
	started := h.started.Load()
	if started {
		st = h.runner.Status() // first, so that a leader's hosts are those of its term
	}
	c := h.ownCluster()
	self, _ := h.Started.Cluster.This() // it succeeded at startup
	barred := ""
	if started || !adopts { // -adopt needs the member before the cluster port is open
		barred = h.admission.barsMember()
	}
	return member.Cluster{
		Hosts:       hostAddresses(c),
		File:        hostAddresses(h.Started.Cluster),
		Agreed:      config.Agreed(c).InForce(),
		Adopting:    adopts && !started,
		Barred:      barred,
		Addresses:   h.addresses.Table(),
		RaftLeaders: raftLeaders(st),
		Leader:      st.Leader.Name,
		Witness:     self.NeverLead,
		Restoring:   h.restoring(),
		Leads:       st.Role == cluster.Leads && st.LeaseLeft > 0,
		HasLeader:   st.Role == cluster.Leads || st.Role == cluster.StandsBy && st.Reason == "",
	}
}

// raftLeaders returns the hosts that should lead etcd's Raft group, best first (rule J12). The leader's
// successor needs no Raft election before a failover, and the fewest round trips during it.
func raftLeaders(st cluster.Status) (names []string) {
	if st.Err != "" || st.Leader.Name == "" || st.Role == cluster.TakingOver {
		return nil
	}
	distant := func(v cluster.Host) bool { return v.Latency[st.Leader.Name] > member.NearLatency }
	for _, v := range successors(st) {
		if !distant(v) {
			names = append(names, v.Name)
		}
	}
	if slices.ContainsFunc(st.Hosts, func(v cluster.Host) bool { return v.Name == st.Leader.Name && v.Fault == "" }) {
		names = append(names, st.Leader.Name)
	}
	for _, v := range st.Hosts {
		if v.Fault == "" && !distant(v) && !slices.Contains(names, v.Name) {
			names = append(names, v.Name)
		}
	}
	return names
}

func hostAddresses(c *config.Cluster) map[string]string {
	all := make(map[string]string)
	for _, v := range c.Hosts {
		all[v.Name] = v.Address.String()
	}
	return all
}
