package daemon

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
	"github.com/zeoraid/raidstorage/internal/server/hosts/gateway"
	"github.com/zeoraid/raidstorage/internal/server/hosts/remote"
	"github.com/zeoraid/raidstorage/internal/server/process/adminctl"
	"github.com/zeoraid/raidstorage/internal/server/process/member"
	"github.com/zeoraid/raidstorage/internal/server/process/running"
	"github.com/zeoraid/raidstorage/internal/server/setup/diagnosis"
	"github.com/zeoraid/raidstorage/internal/server/setup/hostaddr"
)

// host is a server in a cluster. It exports its backends (exports.go), and serves the admin API and ZEO clients
// (gateway.go), for its whole lifetime. While it is the leader, it also opens the mirrors (leader.go).
type host struct {
	*daemon
	name      string
	exports   exports
	election  cluster.Election
	member    *member.Supervisor // nil unless etcd is embedded
	addresses hostaddr.Cache
	links     links
	faults    backendFaults
	turns     turns
	peers     *peers
	admission *admission
	runner    *cluster.Runner
	gateway   *gateway.Gateway
	api       *admin.Server // nil if the admin API is disabled
	token     string        // of the admin API
	adminTLS  *tls.Config   // likewise

	forgetting chan *forgetRequest     // to the next term
	changing   atomic.Pointer[changer] // nil unless this host has the mirrors open

	fileMu sync.Mutex     // guards file, and is held while cfg is replaced or a term begins
	file   *config.Config // the last file that was applied, without the agreed configuration

	cfg       atomic.Pointer[config.Config] // in effect now
	service   atomic.Pointer[service]       // nil unless this host leads
	started   atomic.Bool                   // runner is set
	fault     atomic.Value                  // a string; see cluster.Host.Fault
	diskHung  atomic.Bool                   // see cluster.Host.DiskHung
	portInUse atomic.Bool                   // see cluster.Host.PortInUse
	outdated  atomic.Pointer[string]        // see cluster.Host.Outdated
}

var _ admin.DelayedForcer = (*host)(nil)

// runHost takes part in the cluster until ctx is done.
func (d *daemon) runHost(ctx context.Context) (err error) {
	cfg := d.Started
	self, err := cfg.Cluster.This()
	if err != nil {
		return err
	}
	if err := d.checkConfiguredMounts(cfg); err != nil {
		return err
	}
	h := &host{daemon: d, name: self.Name, file: cfg, forgetting: make(chan *forgetRequest)}
	h.cfg.Store(cfg)
	d.applied = h.appliedFile
	if err := h.openExports(ctx); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, h.closeExports()) }()
	h.peers = newPeers(h, self)
	h.admission = newAdmission(h)
	h.amendCluster(func(c *config.Cluster) { c.CheckPeer, c.Dial = h.peers.checkExporter, h.dialAsLeader })
	defer h.resolveNames(ctx)()
	ctx = hostaddr.With(ctx, &h.addresses)
	portAddress := h.portAddress(self)
	election, stopMember, err := h.openElection(self, portAddress)
	if err != nil {
		return err
	}
	defer stopMember()
	h.election = election
	h.noteClusterSecrets()
	if err := d.adoptRecords(ctx, election, self.Name); err != nil {
		return err
	}
	h.runner, err = cluster.New(cluster.Config{
		Election: admittedElection{election, h.admission}, Host: h.announcement, Lead: h.lead, Follow: h.follow, Logger: d.logger,
		Patience: cfg.TakeOverPatience(), StateDir: cfg.HostStateDir(), StartDelay: cfg.StartDelay(self),
		Force: cfg.Trusts(), ForceName: strings.Join(cfg.Trusted(), " "), Restoring: h.decided,
	})
	if err != nil {
		return err
	}
	h.started.Store(true)
	bound := *cfg.Cluster
	bound.ListenAddress = &portAddress
	portListener, err := config.ListenForHosts(ctx, &bound)
	if err != nil {
		return err
	}
	adminListener, err := h.openAdmin(ctx)
	if err != nil {
		return errors.Join(err, portListener.Close())
	}
	h.gateway = h.newGateway()
	port := running.PortConfig(cfg, nil, d.logger)
	port.Exporter = func(backend string) *remote.Exporter { return h.exporters()[backend] }
	port.Answer = h.peers.answer
	if h.api != nil {
		port.Status = h.api.StatusJSON
	}
	if adminListener != nil {
		h.peers.admin = h.api
	}
	d.writePID()
	return h.serve(ctx, remote.NewServer(port), portListener, adminListener)
}

// amendCluster changes the <cluster> section of the configuration, and of each one that is loaded later.
func (h *host) amendCluster(amend func(*config.Cluster)) {
	amend(h.Started.Cluster)
	load := h.Load
	h.Load = func() (*config.Config, error) {
		file, err := load()
		if err == nil && file.Cluster != nil {
			amend(file.Cluster)
		}
		return file, err
	}
}

// serve runs the election, the listeners and the background tasks until ctx is done or one of them
// fails. The listeners and tasks stop only after the host has released the leader lock.
func (h *host) serve(ctx context.Context, port *remote.Server, portListener, adminListener net.Listener) error {
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	var servers errgroup.Group
	goServe(&servers, fail, func() error { return port.Serve(portListener) })
	if adminListener != nil {
		goServe(&servers, fail, func() error { return h.api.Serve(adminListener) })
	}
	var tasks sync.WaitGroup
	defer tasks.Wait()
	background, stopTasks := context.WithCancel(context.WithoutCancel(ctx))
	tasks.Go(func() { h.admission.run(background) })
	tasks.Go(func() { poll(background, linkInterval, func() { h.probeLinks(background) }) })
	tasks.Go(func() { h.watchDecisions(background) })
	tasks.Go(func() { h.runHostChecks(background) })
	tasks.Go(func() { h.probeDisks(background) })
	tasks.Go(func() { h.copyReferrers(background) })
	tasks.Go(func() { h.handOverReferrers(background) })
	tasks.Go(func() { h.followLeader(background) })
	tasks.Go(func() { poll(background, configPollInterval, h.checkFile) })
	tasks.Go(func() { h.systemd.feedWatchdog(background, h.checkLocks) })
	tasks.Go(func() { h.superviseWatchdog(background, h.runner.Me(), h.replaceable) })
	fmt.Fprintf(h.Stdout, "zeoraid: host %s: members %s%s\n", h.name, portListener.Addr(), h.adminClause(adminListener))
	h.systemd.ready(statusStandby)

	err := h.runner.Run(ctx)
	if err == nil && context.Cause(ctx) != nil {
		h.logger.Info("shutting down", "reason", context.Cause(ctx))
	}
	h.systemd.stopping(ctx)
	stopTasks()
	grace, cancel := h.gracePeriod(ctx)
	defer cancel()
	if adminListener != nil {
		servers.Go(func() error { return h.ignoreTimeout(lateOperations, h.api.Shutdown(grace)) })
	}
	// The leader may need this host's backends for the votes of this host's clients.
	err = errors.Join(err, h.ignoreTimeout(lateTransactions, h.gateway.Shutdown(grace)))
	return errors.Join(err, h.ignoreTimeout(lateTransactions, port.Shutdown(grace)), servers.Wait())
}

// checkLocks is the liveness check. It blocks if the runner or the service is deadlocked.
func (h *host) checkLocks() {
	h.runner.Status()
	if s := h.service.Load(); s != nil {
		s.checkLocks()
	} else if server := h.gateway.Server(); server != nil {
		server.Status()
	}
}

// replaceable runs the liveness check, and reports whether this host has clients that another host
// could serve: it is a standby, or a leader with a successor.
func (h *host) replaceable() bool {
	h.checkLocks()
	st := h.runner.Status()
	if h.service.Load() == nil {
		return st.Role == cluster.StandsBy && h.gateway.Serving()
	}
	return slices.ContainsFunc(st.Hosts, func(other cluster.Host) bool { return other.CanSucceed(st.Leader.Host) })
}

// openAdmin creates the admin API that a host serves in every role, and returns its listener. The
// listener is nil if the API is disabled.
func (h *host) openAdmin(ctx context.Context) (_ net.Listener, err error) {
	if h.Started.Admin.Address == nil {
		return nil, nil
	}
	if h.token, h.adminTLS, err = h.adminCredentials(); err != nil {
		return nil, err
	}
	cfg := admin.Config{StateDirs: stateDirs(h.Started)}
	*opening.Args(&cfg) = adminctl.Process{Startup: &h.startup, Identity: identityOf(h.cfg.Load)}
	h.api, err = h.newAdmin(cfg)
	if err != nil {
		return nil, err
	}
	return h.listenAdmin(ctx)
}

// newAdmin adds the settings of the host to c, and creates an admin server.
func (h *host) newAdmin(c admin.Config) (*admin.Server, error) {
	c.Cluster = h
	c.Host = h.name
	c.Token = h.token
	c.Logger = h.logger
	c.TLS, c.FetchStatus = h.adminTLS, h.fetchStatus
	opening.Args(&c).DialLeader = h.peers.dialAdmin
	if len(c.Mirrors) > 0 {
		c.Notes = h.notes
	}
	return h.newAdminServer(c)
}

// Status implements [admin.ClusterMember].
func (h *host) Status() cluster.Status {
	st := h.runner.Status()
	if st.Err != "" { // the hosts are those from before etcd failed
		unreachable, _ := h.links.current()
		st.Hosts = slices.DeleteFunc(slices.Clone(st.Hosts), func(v cluster.Host) bool { return slices.Contains(unreachable, v.Name) })
	}
	return h.admission.amend(st)
}

// Warning returns the current problem of etcd, if any, for the admin API.
func (h *host) Warning() diagnosis.Report { return h.runner.Warning() }

// Lease implements [admin.DelayedForcer].
func (h *host) Lease() time.Duration { return h.Started.Cluster.Lease }
