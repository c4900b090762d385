package gateway

import (
	"context"
	"errors"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/zeoraid/raidstorage/internal/base/background"
	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/internal/zeo/gatewayproto"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// service is a ZEO server with its storages and listeners. It lasts as long as its clients can be
// given an unbroken sequence of invalidations, except as in renew.go. Its successor starts from nothing.
type service struct {
	g        *Gateway
	initial  *lineup
	served   atomic.Pointer[[]*servedStorage]
	ctx      context.Context // cancelled when the service closes
	cancel   context.CancelFunc
	leading  atomic.Pointer[Leader] // set while other hosts may follow this one
	stopping atomic.Bool            // the gateway is shutting down

	joining, joiningBulk chan struct{} // semaphores; see maxJoining
	turns                dialTurns

	// start sets these fields before the service becomes the current one.
	server        *zeoserver.Server
	listeners     []net.Listener
	stopAccepting context.CancelFunc

	renewing sync.Mutex // guards ending and the replacement of storages; taken before the other locks
	ending   bool

	mu       sync.Mutex    // guards the fields below, and the admissions of the storages
	changed  chan struct{} // closed and replaced when a waiting call may be able to proceed
	draining bool          // the leader is stepping down
	expired  bool          // its drain admits nothing more
	group    sync.WaitGroup
}

func newService(g *Gateway) *service {
	v := &service{g: g, initial: g.wanted.Load(), joining: make(chan struct{}, maxJoining), changed: make(chan struct{})}
	v.ctx, v.cancel = context.WithCancel(context.Background())
	var all []*servedStorage
	for _, c := range v.initial.storages {
		all = append(all, newServedStorage(v, c))
	}
	v.served.Store(&all)
	v.joiningBulk = make(chan struct{}, maxJoining)
	return v
}

// spawn runs f in a goroutine that close waits for. It returns false if the service is closed.
func (v *service) spawn(f func()) bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.ctx.Err() != nil {
		return false
	}
	v.group.Go(f)
	return true
}

func (v *service) wake() {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.wakeLocked()
}

func (v *service) wakeLocked() {
	close(v.changed)
	v.changed = make(chan struct{})
}

// nextChange returns a channel that the next wake closes.
func (v *service) nextChange() <-chan struct{} {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.changed
}

// noLeader returns the error that ends the calls of a closing service. The server withholds an error
// of this type, so that clients see the disconnect, after which applications retry.
func noLeader() error { return &storage.UnavailableError{Err: errors.New("there is no leader")} }

// waitUntil waits until ready, which runs with mu held, returns true.
func (v *service) waitUntil(ctx context.Context, ready func() bool) error {
	return v.waitWithin(ctx, v.ctx, ready)
}

// waitWithin is like waitUntil, for the lifetime of the service or of one storage.
func (v *service) waitWithin(ctx, lifetime context.Context, ready func() bool) error {
	for {
		v.mu.Lock()
		ok, changed := ready(), v.changed
		v.mu.Unlock()
		if ok {
			return nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
		case <-lifetime.Done():
		}
		if lifetime.Err() != nil {
			return noLeader()
		}
		if err := ctx.Err(); err != nil {
			return err
		}
	}
}

// start creates the server and listens. Every storage has had a leader.
func (v *service) start(ctx context.Context) (err error) {
	cfg := v.g.cfg.ZEO
	cfg.Storages, cfg.Fresh = make(map[string]storage.Storage), v.fresh
	for _, s := range v.storages() {
		s.linkMonitor()
		cfg.Storages[s.name] = s
	}
	opening.Args(&cfg).TempDirs = v.g.cfg.UploadDirs
	if v.server, err = zeoserver.New(cfg); err != nil {
		return err
	}
	if v.listeners, err = v.g.cfg.Listen(ctx); err != nil {
		return err
	}
	accepting, stop := context.WithCancel(context.Background())
	v.stopAccepting = stop
	for _, l := range v.listeners {
		v.spawn(func() { v.accept(accepting, l) })
	}
	v.spawn(func() { _ = v.server.Serve(&heldListener{v, accepting}) }) // it fails only when stopped
	return nil
}

// fresh implements [zeoserver.Config.Fresh] for the clients that have not named their storage yet. Any one suffices.
func (v *service) fresh(ctx context.Context) error {
	return background.Any(ctx, v.storages(), func(ctx context.Context, s *servedStorage) error { return s.Fresh(ctx) })
}

// accept passes the connections of l to Gateway.held until ctx is done.
func (v *service) accept(ctx context.Context, l net.Listener) {
	retry := backoff.Backoff{Min: 5 * time.Millisecond, Max: time.Second}
	for ctx.Err() == nil {
		nc, err := l.Accept()
		if err == nil {
			retry.Reset()
			v.hold(ctx, nc)
		} else if ctx.Err() == nil { // usually the process is out of file descriptors
			v.g.log.Warn("cannot accept a connection", "err", err)
			_ = retry.Wait(ctx)
		}
	}
}

func (v *service) hold(ctx context.Context, nc net.Conn) {
	select {
	case v.g.held <- nc:
		return
	default:
	}
	select {
	case v.g.held <- nc:
	case <-ctx.Done():
		_ = nc.Close()
	}
}

// heldListener hands the held connections to the server while there is a leader.
type heldListener struct {
	v   *service
	ctx context.Context
}

func (l *heldListener) Accept() (net.Conn, error) {
	select {
	case nc := <-l.v.g.held:
		if l.awaitLeader() {
			return nc, nil
		}
		l.v.hold(l.ctx, nc)
	case <-l.ctx.Done():
	}
	return nil, net.ErrClosed
}

// awaitLeader reports whether a leader has answered. The leader itself does not wait: its server
// withholds the handshake if necessary, and still answers status requests.
func (l *heldListener) awaitLeader() bool {
	for l.v.leading.Load() == nil && l.v.fresh(l.ctx) != nil {
		if backoff.Sleep(l.ctx, searchInterval) != nil {
			break
		}
	}
	return l.ctx.Err() == nil
}

func (l *heldListener) Close() error { return nil } // closeListeners has been called

func (l *heldListener) Addr() net.Addr { return l.v.listeners[0].Addr() }

// closeListeners must precede the disconnection of clients, which would otherwise come back at once.
func (v *service) closeListeners() {
	if v.stopAccepting != nil {
		v.stopAccepting()
	}
	for _, l := range v.listeners {
		_ = l.Close()
	}
}

// shutdown lets voted transactions finish until ctx is done, and closes the service.
func (v *service) shutdown(ctx context.Context) error {
	v.closeListeners()
	stop := context.AfterFunc(ctx, v.cancel) // ends the wait for outcomes
	defer stop()
	v.endRenewals()
	err := v.server.Shutdown(ctx)
	v.sendLastReports()
	v.close()
	return err
}

// lastReportTimeout is how long a service that has stopped waits for the leader to take note.
const lastReportTimeout = 100 * time.Millisecond

// sendLastReports keeps a switchover from waiting for this gateway to return (rule W16).
func (v *service) sendLastReports() {
	ctx, cancel := context.WithTimeout(v.ctx, lastReportTimeout)
	defer cancel()
	var group sync.WaitGroup
	for _, s := range v.storages() {
		if l := s.view.Load().link; l != nil {
			group.Go(func() { l.report(ctx, gatewayproto.LastReport, gatewayproto.Encode(nil)) })
		}
	}
	group.Wait()
}

// close disconnects the clients and waits for the server. It may be called repeatedly.
func (v *service) close() {
	v.closeListeners()
	v.mu.Lock()
	v.cancel()
	v.mu.Unlock()
	v.endRenewals()
	if v.server != nil {
		_ = v.server.Close() // never fails
	}
	for _, s := range v.storages() {
		s.unsubscribeFromLeader()
	}
	v.group.Wait()
}

// follow follows the leader with all storages, and starts the service if necessary. It returns why
// the service cannot continue, or the error of ctx.
func (v *service) follow(ctx context.Context) error {
	group, ctx := errgroup.WithContext(ctx)
	followers := v.followAll(ctx, group)
	group.Go(func() error {
		if v.g.current.Load() != v {
			if err := v.startWhenFollowing(ctx); err != nil {
				return err
			}
		}
		return v.supervise(ctx, followers)
	})
	return group.Wait()
}

// faultGrace is how long voted transactions may take when a standby disconnects its clients.
const faultGrace = 5 * time.Second

// fault returns the error for [Config.Fault], or nil.
func (v *service) fault() error {
	if v.g.cfg.Fault != nil {
		if fault := v.g.cfg.Fault(); fault != "" {
			return errors.New(fault)
		}
	}
	return nil
}

// supervise adds and removes storages, and shuts the service down when the host has a fault. It returns when the service
// cannot continue, or ctx is done.
func (v *service) supervise(ctx context.Context, followers *followers) error {
	for backoff.Sleep(ctx, pollInterval) == nil {
		if err := v.fault(); err != nil {
			grace, cancel := context.WithTimeout(ctx, faultGrace)
			defer cancel()
			_ = v.shutdown(grace)
			return err
		}
		if err := followers.update(ctx); err != nil {
			return err
		}
	}
	return ctx.Err()
}

func (v *service) startWhenFollowing(ctx context.Context) error {
	if err := v.fault(); err != nil {
		return err
	}
	waiting, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(v.initial.ctx, cancel)() // no leader may ever serve a storage that has been removed
	for _, s := range v.storages() {
		if _, err := s.awaitLeader(waiting); err != nil {
			return err
		}
	}
	stop := context.AfterFunc(ctx, v.cancel) // the server reads the log, which needs the leader
	err := v.start(ctx)
	if !stop() {
		return ctx.Err()
	}
	if err == nil {
		v.g.current.Store(v)
		v.g.log.Info("serving clients through the leader")
	}
	return err
}

// lead switches all storages to those of the leader. After an error the service must be closed.
func (v *service) lead(ctx context.Context, leader *Leader) error {
	v.mu.Lock()
	v.draining, v.expired = false, false
	v.mu.Unlock()
	for _, s := range v.storages() {
		if err := v.leadStorage(ctx, s, leader); err != nil {
			return err
		}
	}
	return nil
}
