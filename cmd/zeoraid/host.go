package main

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/coreos/go-systemd/v22/daemon"
	"golang.org/x/sync/errgroup"

	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/cluster"
	"github.com/zeoraid/raidstorage/config"
)

// host is a server that is one of a cluster. From its start it lends its members, and answers on its
// control. While it leads (host_lead.go) it also has the mirrors open, and listens to ZEO clients.
type host struct {
	program
	name    string
	cfg     atomic.Pointer[config.Config] // what is in force here; program.cfg is what it was started with
	lenders map[string]*cluster.Lender
	runner  *cluster.Runner
	control *admin.Server                 // nil: there is none
	token   string                        // of the control
	lends   []string                      // the names of lenders, in order
	opened  atomic.Pointer[config.Opened] // what it serves; nil: it does not lead
	works   atomic.Pointer[func()]        // returns if the locks of that can be had
	fault   atomic.Value                  // a string: cluster.Host.Fault
}

// runHost takes part in the cluster until ctx ends.
func (p program) runHost(ctx context.Context) (err error) {
	self, err := p.cfg.Cluster.This()
	if err != nil {
		return err
	}
	seat, err := p.seat(p.cfg.Cluster)
	if err != nil {
		return err
	}
	if err := p.adoptRecords(ctx, seat, self.Name); err != nil {
		return err
	}
	removePID := func() {}
	defer func() { removePID() }() // last, as in run
	h := &host{program: p, name: self.Name}
	h.cfg.Store(p.cfg)
	if h.lenders, err = p.cfg.Lend(p.logger); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, closeLenders(h.lenders)) }()
	h.lends = slices.Sorted(maps.Keys(h.lenders))
	h.runner, err = cluster.New(cluster.Config{
		Seat: seat, Host: h.tells, Lead: h.lead, Patience: p.cfg.TakeOverPatience(), StateDir: p.cfg.HostStateDir(), Logger: p.logger,
		StartDelay: p.cfg.StartDelay(self), Force: p.cfg.Trusts(), ForceName: strings.Join(p.cfg.Trusted(), " "),
	})
	if err != nil {
		return err
	}
	members, err := p.cfg.Cluster.Listen(ctx)
	if err != nil {
		return err
	}
	listener, err := h.listenControl(ctx)
	if err != nil {
		return errors.Join(err, members.Close())
	}
	port := p.cfg.PortConfig(h.lenders, p.logger)
	if h.control != nil {
		port.Status = h.control.StatusJSON
	}
	removePID = p.writePID()
	return h.takePart(ctx, cluster.NewPort(port), members, listener)
}

// takePart runs everything that a host does, until ctx ends or something fails.
func (h *host) takePart(ctx context.Context, port *cluster.Port, members, control net.Listener) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	said := fmt.Sprintf("zeoraid: host %s: members %s", h.name, members.Addr())
	var beside errgroup.Group // ends after the host has given up the seat
	until := func(serve func() error) {
		beside.Go(func() error {
			err := serve()
			if err != nil {
				cancel(err)
			}
			return err
		})
	}
	until(func() error { return port.Serve(members) })
	if control != nil {
		said += ", control " + controlURL(control)
		until(func() error { return h.control.Serve(control) })
	}
	watching, unwatch := context.WithCancel(context.WithoutCancel(ctx))
	beside.Go(func() error {
		h.probeDisks(watching)
		return nil
	})
	beside.Go(func() error {
		h.follow(watching)
		return nil
	})
	beside.Go(func() error {
		systemd{h.logger}.watch(watching, h.alive)
		return nil
	})
	beside.Go(func() error {
		h.keep(watching, h.runner.Me(), h.replaceable)
		return nil
	})
	for _, s := range h.cfg.Load().Storages {
		beside.Go(func() error {
			h.reportWarnings(watching, s.Name)
			return nil
		})
	}
	fmt.Fprintln(h.stdout, said)
	systemd{h.logger}.tell(daemon.SdNotifyReady + "\nSTATUS=Standing by")

	err := h.runner.Run(ctx)
	if err == nil && context.Cause(ctx) != nil {
		h.logger.Info("shutting down", "reason", context.Cause(ctx))
	}
	systemd{h.logger}.tell(daemon.SdNotifyStopping + "\nSTATUS=Stopping")
	unwatch()
	ending, done := context.WithTimeout(context.WithoutCancel(ctx), h.grace)
	defer done()
	if control != nil {
		beside.Go(func() error {
			return h.inTime("admin operations still running after the grace period", h.control.Shutdown(ending))
		})
	}
	return errors.Join(err, h.inTime("transactions were aborted after the grace period", port.Shutdown(ending)), beside.Wait())
}

// alive returns if the locks can be had that the host needs.
func (h *host) alive() {
	h.runner.Status()
	if works := h.works.Load(); works != nil {
		(*works)()
	}
}

// replaceable is alive, and tells whether the host leads and another one could instead.
func (h *host) replaceable() bool {
	h.alive()
	st := h.runner.Status()
	return h.works.Load() != nil && slices.ContainsFunc(st.Hosts, func(other cluster.Host) bool { return other.CanSucceed(st.Leader.Host) })
}

// listenControl makes the control that answers all the time.
func (h *host) listenControl(ctx context.Context) (net.Listener, error) {
	if h.program.cfg.Admin.Address == nil {
		return nil, nil
	}
	var err error
	if h.token, err = h.readToken(); err != nil {
		return nil, err
	}
	if h.control, err = admin.New(h.controlled(admin.Config{})); err != nil {
		return nil, err
	}
	return h.program.listenControl(ctx)
}

// controlled fills in what each of the host's controls knows.
func (h *host) controlled(c admin.Config) admin.Config {
	c.Cluster, c.Host, c.Token, c.Logger = h, h.name, h.token, h.logger
	c.FetchStatus = h.program.cfg.Cluster.FetchStatus
	for _, v := range h.program.cfg.Cluster.Hosts {
		c.Hosts = append(c.Hosts, v.Name)
	}
	return c
}

// Status implements admin.ClusterMember.
func (h *host) Status() cluster.Status { return h.runner.Status() }

// Warning tells the control what somebody should see to in etcd.
func (h *host) Warning() string { return h.runner.Warning() }

// HandOver implements admin.ClusterMember.
func (h *host) HandOver(ctx context.Context, next string) error { return h.runner.HandOver(ctx, next) }

// Force implements admin.ClusterMember.
func (h *host) Force() { h.runner.Force() }

// ForceAfter implements admin.DelayedForcer.
func (h *host) ForceAfter(term uint64) { h.runner.ForceAfter(term) }

// Lease implements admin.DelayedForcer.
func (h *host) Lease() time.Duration { return h.program.cfg.Cluster.Lease }

var _ admin.DelayedForcer = (*host)(nil)

func closeLenders(all map[string]*cluster.Lender) error {
	var errs []error
	for _, l := range all {
		errs = append(errs, l.Close())
	}
	return errors.Join(errs...)
}
