package main

import (
	"context"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/cluster"
	"github.com/zeoraid/raidstorage/config"
)

// tells is what the others are told of this host.
func (h *host) tells() cluster.Host {
	cfg := h.cfg.Load()
	self, _ := cfg.Cluster.This() // it was known at the start
	me := cfg.Candidate(self)
	me.ZEO, me.Admin = cfg.Reached(self)
	me.Config, me.Lends, me.Reaches, me.Fault = cfg.Digest(), h.lends, h.reaches(), h.currentFault()
	return me
}

// reaches are the members that this host can use. Who leads knows it. Another one takes it that it reaches all
// hosts that are there.
func (h *host) reaches() []string {
	var all []string
	if opened := h.opened.Load(); opened != nil {
		for name, m := range opened.Mirrors {
			for _, b := range m.Status().Backends {
				if b.State != raidstorage.StateFailed && b.State != raidstorage.StateSuspect {
					all = append(all, config.MemberName(name, b.Name))
				}
			}
		}
	} else {
		all = slices.Clone(h.lends)
		if h.runner != nil { // it is asked for its name before there is one
			for _, other := range h.runner.Status().Hosts {
				if other.Name != h.name {
					all = append(all, other.Lends...)
				}
			}
		}
	}
	slices.Sort(all)
	return all
}

// commits tells whether clients can commit to all mirrors, or only wait for what another host could not do
// without either.
func commits(opened *config.Opened) bool {
	for _, m := range opened.Mirrors {
		if st := m.Status(); st.Condition == raidstorage.Failed && st.Blocked == "" {
			return false
		}
	}
	return true
}

// followEvery is how often a host looks whether the leader has another configuration.
const followEvery = 2 * time.Second

// follow takes over what is put in force on the host that leads, until ctx ends.
func (h *host) follow(ctx context.Context) {
	poll(ctx, followEvery, h.followOnce)
}

// followOnce reads the file again if it may be the leader's now. As long as this host has another
// configuration it must not take over, and status names it.
func (h *host) followOnce() {
	st := h.runner.Status()
	have := h.cfg.Load()
	if st.Leader.Name == "" || st.Leader.Name == h.name || st.Leader.Config == have.Digest() {
		return
	}
	cfg, err := h.load()
	if err != nil || cfg.Cluster == nil || cfg.Digest() != st.Leader.Config || len(config.Diff(have, cfg).Fixed) > 0 {
		return
	}
	if h.cfg.CompareAndSwap(have, cfg) {
		h.logger.Info("applied the leader's configuration", "leader", st.Leader.Name)
	}
}
