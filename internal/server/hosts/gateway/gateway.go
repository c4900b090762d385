// Package gateway serves ZEO clients on a host that may or may not be the leader.
//
// A [Gateway] owns the listeners and one ZEO server, which outlive changes of the leader. While its
// host leads, the server uses the leader's storages directly. Otherwise each storage follows the
// leader over a link: commits are forwarded, invalidations are relayed in order, and loads come from
// a local backend whenever that provably holds the snapshot. Rules W1 to W20 in docs/develop/rules.md
// describe what keeps this safe; tests/models/gatewaymodel is their model.
//
//	gateway.go   changes of role
//	service.go   one ZEO server with its listeners
//	admit.go     the admission of commits at the leader, and the drain of a switchover
//	storage.go   the state of one storage; reads.go has its reads
//	disk.go      the timeout of reads from a local backend
//	follow.go    finding the leader, and resuming after a gap
//	renew.go     replacing one storage that is unavailable, or whose history has changed
//	change.go    adding and removing storages
//	link.go      the connections to one leader
//	commit.go    forwarded transactions and their outcomes
//	votes.go     votes that outlive their link
//	proxy.go     a gateway on an application host, with a cache instead of a backend
package gateway

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/base/pausetimer"
	"github.com/zeoraid/raidstorage/internal/zeo/gatewayproto"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zeoclient"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// Config configures a [Gateway].
type Config struct {
	// Storages lists the names of the storages. It must not be empty. See also [Gateway.SetStorages].
	Storages []string
	// ZEO configures the server. The gateway sets Storages and Fresh.
	ZEO zeoserver.Config
	// Listen opens the listeners for clients. The gateway has them open only while it serves.
	Listen func(context.Context) ([]net.Listener, error)
	// Leaders returns the addresses at which the leader may be. It is called before each attempt and
	// must not block. An error means that the leader cannot be followed, and disconnects the clients.
	// If Leaders is nil, the gateway serves only while it leads.
	Leaders func() ([]string, error)
	// CheckReadOnly, if not nil, is called for a leader that grants only read access. An error rejects that leader.
	CheckReadOnly func(ctx context.Context, address string) error
	// Client holds the settings of the connections to the leader, such as Dial, TLS and Label. The
	// cache applies to the connection that carries loads and invalidations.
	Client zeoclient.Options
	// TempDirs overrides Client.TempDir by storage.
	TempDirs map[string]string
	// UploadDirs, unless it is nil, replaces ZEO.TempDirs. Its results may change.
	UploadDirs func(storage string) []string
	// Fault, if not nil, returns why this host should leave its clients to the others, or "". It
	// applies only while the host does not lead, and must not block.
	Fault func() string
	// Replicas lists the local backends of each storage.
	Replicas map[string][]Replica
	// Timeout is how long clients stay connected without a leader. The default is 10 s.
	Timeout time.Duration
	// Silence is how long the leader may be unresponsive before it counts as lost. The default is 3 s.
	Silence time.Duration
	// ClaimPeriod is how long a new leader holds back new votes, so that standbys and proxies can claim
	// those of its predecessor. It cannot wait for them by name, because it does not know the proxies.
	// The default is 0.3 s.
	ClaimPeriod time.Duration
}

// Replica is a local backend of the leader's mirror.
type Replica struct {
	Name string
	// Hold returns the open backend, or nil. valid reports that the backend has only been appended
	// to since then: it turns false before a truncation, a pack or a close takes effect. Neither
	// function may block.
	Hold func() (s storage.Storage, valid func() bool)
	// Appended returns the latest transaction that a leader has sent to the backend, without blocking.
	// It may be nil if Name can never denote another backend at the leader.
	Appended func() storage.TID
	// ReadTimeout is how long a read may take before the leader answers instead. The default is 10 s.
	ReadTimeout time.Duration
}

// Leader describes a term in which the gateway's host leads.
type Leader struct {
	Term     uint64
	Storages map[string]storage.Storage
	// Fresh has the contract of [zeoserver.Config.Fresh], for one storage.
	Fresh func(ctx context.Context, storage string) error
	// Ready, if not nil, is called when the gateway listens, before it admits the first commit. An
	// error makes Lead fail.
	Ready func(*zeoserver.Server, []net.Listener) error
}

const (
	defaultTimeout     = 10 * time.Second
	defaultSilence     = 3 * time.Second
	defaultClaimPeriod = 300 * time.Millisecond
	// restartDelay follows a service that could not start. It grows to maxRestartDelay while the
	// service cannot listen, which may last as long as the host is a standby.
	restartDelay    = 2 * time.Second
	maxRestartDelay = time.Minute
)

// Gateway serves ZEO clients. Lead, StepDown, Depose and Shutdown must not be called concurrently
// with each other.
type Gateway struct {
	cfg     Config
	log     *slog.Logger
	adopted *gatewayproto.Settings // nil unless the gateway is a proxy
	wanted  atomic.Pointer[lineup]
	current atomic.Pointer[service] // nil unless clients are served
	// held passes accepted connections to the server once it can answer. ZEO clients abandon an
	// address that accepts and then closes, so connections wait here even between two services.
	held chan net.Conn

	cancelFollow context.CancelFunc // nil unless following
	following    sync.WaitGroup
}

// maxHeld limits the connections that wait for a leader. Further ones wait in the kernel.
const maxHeld = 1024

// New returns a gateway that has begun to look for the leader. The caller must call Shutdown.
func New(cfg Config) *Gateway {
	g := newGateway(cfg)
	g.startFollowing()
	return g
}

func newGateway(cfg Config) *Gateway {
	cfg.Timeout, cfg.Silence = cmp.Or(cfg.Timeout, defaultTimeout), cmp.Or(cfg.Silence, defaultSilence)
	g := &Gateway{cfg: cfg, log: cfg.ZEO.Logger, held: make(chan net.Conn, maxHeld)}
	if g.log == nil {
		g.log = slog.New(slog.DiscardHandler)
	}
	g.wanted.Store(&lineup{cancel: func() {}})
	g.SetStorages(cfg)
	return g
}

// Server returns the ZEO server, or nil while no clients are served.
func (g *Gateway) Server() *zeoserver.Server {
	if v := g.current.Load(); v != nil {
		return v.server
	}
	return nil
}

// Serving reports whether the gateway has clients to keep: it leads, follows the leader, or has
// lost the leader less than [Config.Timeout] ago.
func (g *Gateway) Serving() bool {
	v := g.current.Load()
	return v != nil && v.ctx.Err() == nil // a read from a hung disk can keep a closed service current
}

// Peers returns the function that serves a connection from another host's gateway until it is
// closed, or nil unless this host leads.
func (g *Gateway) Peers() func(net.Conn) {
	if v := g.current.Load(); v != nil && v.leading.Load() != nil {
		return v.storages()[0].front.ServePeer
	}
	return nil
}

// Lead makes the gateway serve the leader's storages, until StepDown or Depose. Its clients stay
// connected if the storages continue what they have seen. After an error the gateway follows again.
func (g *Gateway) Lead(ctx context.Context, leader Leader) (err error) {
	g.stopFollowing()
	defer func() {
		if err != nil {
			g.startFollowing()
		}
	}()
	if v := g.current.Load(); v != nil {
		for _, s := range v.storages() {
			if newest := s.newestTerm(); newest > leader.Term { // rule W7
				return &storage.DeposedError{Term: leader.Term, Newest: newest}
			}
		}
		if err = v.leadWanted(ctx, &leader); err == nil {
			return g.open(v, &leader)
		}
		g.closeService(v, err)
	}
	v := newService(g)
	if err = v.lead(ctx, &leader); err == nil {
		err = v.start(ctx)
	}
	if err != nil {
		v.close()
		return err
	}
	g.current.Store(v)
	return g.open(v, &leader)
}

// open begins to admit commits and gateways.
func (g *Gateway) open(v *service, leader *Leader) error {
	if leader.Ready != nil {
		if err := leader.Ready(v.server, v.listeners); err != nil {
			g.closeService(v, err)
			return err
		}
	}
	for _, s := range v.storages() {
		if s.view.Load().afterFailover {
			pausetimer.AfterFunc(cmp.Or(g.cfg.ClaimPeriod, defaultClaimPeriod), s.front.HoldVotes())
		}
	}
	v.leading.Store(leader)
	v.wake()
	return nil
}

// StepDown ends a term as planned. New votes wait for the next leader, and the others may finish
// until ctx is done. Their clients are then disconnected, and StepDown returns the context's error.
// Afterwards the leader's storages may be closed.
func (g *Gateway) StepDown(ctx context.Context) error {
	v := g.current.Load()
	err := v.stepDown(ctx)
	if g.cfg.Leaders == nil {
		g.current.Store(nil)
		return cmp.Or(err, v.shutdown(ctx))
	}
	g.startFollowing()
	return err
}

// Depose stops leading when another host has taken over, or may have. It disconnects all clients,
// because the outcomes of their commits are unknown.
func (g *Gateway) Depose() {
	g.closeService(g.current.Load(), errors.New("this host is no longer known to be the leader"))
	g.startFollowing()
}

// Shutdown closes the gateway, which must not be leading. Transactions that have voted may finish
// until ctx is done. It returns the context's error if some had to be aborted.
func (g *Gateway) Shutdown(ctx context.Context) (err error) {
	if v := g.current.Load(); v != nil {
		v.stopping.Store(true)
		err = v.shutdown(ctx) // the links must last until then
	}
	g.stopFollowing()
	if v := g.current.Swap(nil); v != nil {
		v.close()
	}
	for len(g.held) > 0 {
		_ = (<-g.held).Close()
	}
	return err
}

func (g *Gateway) closeService(v *service, reason error) {
	g.current.Store(nil)
	g.log.Warn("stopped serving clients", "reason", reason)
	v.close()
}

func (g *Gateway) startFollowing() {
	if g.cfg.Leaders == nil {
		return
	}
	ctx, cancel := context.WithCancel(context.Background())
	g.cancelFollow = cancel
	g.following.Go(func() { g.follow(ctx) })
}

// stopFollowing returns when all links are closed. The clients stay connected and wait.
func (g *Gateway) stopFollowing() {
	if g.cancelFollow != nil {
		g.cancelFollow()
		g.cancelFollow = nil
		g.following.Wait()
	}
}

// follow runs one service after another until ctx is done, or a service has been shut down.
func (g *Gateway) follow(ctx context.Context) {
	logged := ""
	retry := backoff.Backoff{Min: restartDelay, Max: maxRestartDelay}
	for ctx.Err() == nil {
		v := g.current.Load()
		if v == nil {
			v = newService(g)
		}
		err := v.follow(ctx)
		switch {
		case g.current.Load() != v && v.initial.ctx.Err() != nil:
			v.close() // the next one has other storages
		case g.current.Load() != v:
			v.close()
			if ctx.Err() == nil && err.Error() != logged {
				logged = err.Error()
				g.log.Warn("cannot serve clients as a standby", "err", err)
			}
			if v.server == nil { // it has not tried to listen
				retry.Reset()
			}
			_ = retry.Wait(ctx)
		case v.stopping.Load():
			v.cancel() // no leader will come for the transactions that the shutdown waits for
			return
		case ctx.Err() != nil:
			if _, broken := errors.AsType[*gapError](err); broken || v.ctx.Err() != nil {
				g.closeService(v, err)
			}
		default:
			logged = ""
			retry.Reset()
			g.closeService(v, err)
		}
	}
}

// gapError reports that the leader's history does not provably continue what clients have seen.
type gapError struct {
	storage string
	last    storage.TID
	reason  string // empty if transactions are missing
}

func (e *gapError) Error() string {
	if e.reason != "" {
		return e.reason
	}
	return fmt.Sprintf("storage %s: the leader cannot list the transactions after %v; clients must verify their caches", e.storage, e.last)
}
