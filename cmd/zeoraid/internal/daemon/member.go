package daemon

import (
	"cmp"
	"context"

	"github.com/zeoraid/raidstorage/cluster"
	"github.com/zeoraid/raidstorage/cmd/zeoraid/internal/member"
	"github.com/zeoraid/raidstorage/config"
	"github.com/zeoraid/raidstorage/internal/background"
)

// openElection returns the leader lock. If etcd is embedded, it starts this host's member, which runs
// until stop is called.
func (h *host) openElection(self config.Host) (election cluster.Seat, stop func(), err error) {
	c := h.Config.Cluster
	if !c.Embedded() {
		h.attached = func() bool { return true }
		election, err = h.Election(c)
		return election, func() {}, err
	}
	spec := member.Spec{
		Name: self.Name, Address: self.Address.String(), Listen: self.Address.String(),
		StateDir: h.Config.HostStateDir(), Secrets: c.Secrets, Refound: h.Refound,
	}
	if a := c.ListenAddress; a != nil {
		listen := *a
		listen.Port = cmp.Or(listen.Port, self.Address.Port)
		spec.Listen = listen.String()
	}
	supervisor, err := member.NewSupervisor(spec, h.logger)
	if err != nil {
		return nil, nil, err
	}
	if election, err = supervisor.Seat(c.Name, c.Lease); err != nil {
		return nil, nil, err
	}
	h.attached = supervisor.Attached
	h.amendCluster(func(c *config.Cluster) { c.Store = supervisor.Store })
	adopts := len(h.Config.Alone()) > 0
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
	barred := ""
	if started || !adopts { // -adopt needs the member before the cluster port is open
		barred = h.admission.barsMember()
	}
	return member.Cluster{
		Hosts: hostAddresses(c), File: hostAddresses(h.Config.Cluster), Agreed: c.Agreed.InForce(), Adopting: adopts && !started, Barred: barred,
		Leads:     st.Role == cluster.Leads && st.LeaseLeft > 0,
		HasLeader: st.Role == cluster.Leads || st.Role == cluster.StandsBy && st.Reason == "",
	}
}

func hostAddresses(c *config.Cluster) map[string]string {
	all := make(map[string]string)
	for _, v := range c.Hosts {
		all[v.Name] = v.Address.String()
	}
	return all
}
