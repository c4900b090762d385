package member

import (
	"context"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/backoff"
)

const (
	// moveInterval separates attempts to hand over the Raft leadership, which delay writes if they fail.
	moveInterval = 5 * time.Second
	// NearLatency is the longest round trip to a host that can lead Raft without delaying a failover much.
	NearLatency = 100 * time.Millisecond
)

// placeRaftLeader hands the Raft leadership to the first host of [Cluster.RaftLeaders] that all running
// members can connect to (rule J12).
func (p *process) placeRaftLeader(ctx context.Context, m *member, v view) {
	p.mu.Lock()
	c, current := p.cluster, time.Since(p.heard) < staleAfter
	p.mu.Unlock()
	if !current || !m.leadsRaft() || time.Since(p.movedAt) < moveInterval {
		return
	}
	if slices.ContainsFunc(v.others, func(r result) bool { return r.host.Name == c.Leader && r.err != nil }) {
		return // a new Raft leader would extend the lease of a leader that may be dead
	}
	if to := v.bestRaftLeader(c.RaftLeaders); to != 0 && to != m.id() {
		ctx, cancel := context.WithTimeout(ctx, quorumTimeout)
		defer cancel()
		p.movedAt = time.Now()
		_ = m.Server.MoveLeader(ctx, m.id(), to) // a later round tries again
	}
}

// bestRaftLeader returns the member of the first such host in names, or 0.
func (v view) bestRaftLeader(names []string) uint64 {
	me := result{host: host{v.me.Name, v.address}, answer: v.me}
	all := append(v.peers(func(a answer) bool { return a.Store == v.me.Store && a.hasQuorum() }), me)
	for _, name := range names {
		i := slices.IndexFunc(all, func(r result) bool { return r.Name == name })
		if i >= 0 && !slices.ContainsFunc(all, func(r result) bool { return !linked(r, all[i]) }) {
			return all[i].Member
		}
	}
	return 0
}

// declineWhenDistant makes a distant witness pass on each Raft election that it wins, until ctx is done. It must
// do so at once, because the election may be part of a failover, and a later move would restart the lease.
func (p *process) declineWhenDistant(ctx context.Context, m *member) {
	for {
		select {
		case <-m.Server.LeaderChangedNotify():
		case <-time.After(idleInterval): // a link may also become too slow for the probes of placeRaftLeader
			if !m.leadsRaft() {
				continue
			}
		case <-ctx.Done():
			return
		}
		p.mu.Lock()
		witness := p.cluster.Witness
		p.mu.Unlock()
		if !witness {
			continue
		}
		bounded, cancel := context.WithTimeout(ctx, dialTimeout+quorumTimeout)
		if id, took := m.nearestVoter(bounded); took > NearLatency && m.leadsRaft() {
			if m.Server.MoveLeader(bounded, m.id(), id) != nil {
				backoff.Sleep(ctx, moveInterval)
			}
		}
		cancel()
	}
}

// nearestVoter returns the first other voter that accepts a connection and how long that took, or zeros.
func (m *member) nearestVoter(ctx context.Context) (id uint64, took time.Duration) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var first sync.Once
	var group sync.WaitGroup
	began := time.Now()
	for _, v := range m.Server.Cluster().Members() {
		if v.IsLearner || uint64(v.ID) == m.id() {
			continue
		}
		group.Go(func() {
			if c, err := new(net.Dialer).DialContext(ctx, "tcp", strings.TrimPrefix(v.PeerURLs[0], "https://")); err == nil {
				first.Do(func() { id, took = uint64(v.ID), time.Since(began) })
				cancel()
				c.Close()
			}
		})
	}
	group.Wait()
	return id, took
}
