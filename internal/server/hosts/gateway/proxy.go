package gateway

import (
	"context"
	"errors"
	"fmt"
	"net"
	"reflect"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/zeoraid/raidstorage/internal/zeo/gatewayproto"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// proxyGrace is how long voted transactions may take when a proxy stops.
const proxyGrace = 10 * time.Second

// RunProxy runs a gateway that never leads and has no listener, with the storages and settings of the
// leader. It calls use with the server once clients can be served, and with nil before it disconnects
// them. It returns the reason when the leader cannot be followed any longer, or when ctx is done and
// the voted transactions have ended.
//
// The cache of cfg.Client is divided among the storages. It belongs to a link, so no revision outlives
// the connection that delivers its invalidations, and a share changes only with the next link.
//
// It can start only while all storages are available. The leader lists the proxy's clients, but counts only
// the loads that miss the cache. A lost connection or a new leader only empties the cache. Clients must
// reconnect if a standalone server restarts, transactions are discarded, the settings change, or the proxy
// has missed more than the leader's invalidation queue.
func RunProxy(ctx context.Context, cfg Config, leader gatewayproto.Settings, use func(*zeoserver.Server)) error {
	if len(leader.Storages) == 0 {
		return errors.New("the server has no storage")
	}
	g := newGateway(cfg)
	g.adopt(leader)
	v := newService(g)
	defer v.close()
	g.cfg.ZEO.Addresses = func() []string { return v.storages()[0].leaderAddresses() }
	defer use(nil)
	group, following := errgroup.WithContext(context.WithoutCancel(ctx)) // a shutdown needs the links
	followers := v.followAll(following, group)
	group.Go(func() error {
		starting, cancel := context.WithTimeout(following, g.cfg.Timeout)
		defer cancel()
		defer context.AfterFunc(ctx, cancel)()
		if err := v.startWhenFollowing(starting); err != nil {
			return fmt.Errorf("connect to the leader: %w", err)
		}
		use(v.server)
		return v.superviseProxy(ctx, following, followers)
	})
	return group.Wait()
}

// superviseProxy adds and removes storages as the leader does. It shuts the service down when ctx is done, and also
// returns when following is.
func (v *service) superviseProxy(ctx, following context.Context, followers *followers) error {
	for {
		select {
		case <-time.After(pollInterval):
		case <-following.Done():
			return ctx.Err()
		case <-ctx.Done():
			grace, cancel := context.WithTimeout(following, proxyGrace)
			defer cancel()
			_ = v.shutdown(grace) // the server logs the transactions that it aborts
			return ctx.Err()
		}
		if names := v.leaderStorages(following); len(names) > 0 {
			v.g.SetStorages(Config{Storages: names})
		}
		if err := followers.update(following); err != nil {
			return err
		}
	}
}

// leaderStorages asks the leader for its storages. It returns nil if there is no answer.
func (v *service) leaderStorages(ctx context.Context) []string {
	for _, s := range v.storages() {
		if from := s.view.Load().source; from.usable() {
			return from.link.storages(ctx)
		}
	}
	return nil
}

func (l *link) storages(ctx context.Context) []string {
	ctx, cancel := context.WithTimeout(ctx, l.s.service.g.cfg.Silence)
	defer cancel()
	var settings gatewayproto.Settings
	decode := func(reply zeowire.Value) error { return gatewayproto.Decode(reply, &settings) }
	if l.feed.conn.Call(ctx, gatewayproto.MethodSettings, decode) != nil { // the reader may still be writing settings
		return nil
	}
	return settings.Storages
}

// adopt configures a proxy.
func (g *Gateway) adopt(leader gatewayproto.Settings) {
	g.SetStorages(Config{Storages: leader.Storages})
	leader.Storages = nil // they may change
	g.adopted = &leader
	g.cfg.Listen = func(context.Context) ([]net.Listener, error) { return nil, nil }
	g.cfg.Client.ReadAhead = true
	zeo := &g.cfg.ZEO
	zeo.InvalidationQueueSize, zeo.InvalidationAge = leader.InvalidationQueueSize, leader.InvalidationAge
	zeo.TransactionTimeout, zeo.MaxFrameBytes = leader.TransactionTimeout, leader.MaxFrameBytes
	zeo.ClientConflictResolution, zeo.Msgpack = leader.ClientConflictResolution, leader.Msgpack
	zeo.RefuseReadOnlyPack, zeo.AllowPython2 = leader.RefuseReadOnlyPack, leader.AllowPython2
	zeo.DisableReadAhead = leader.DisableReadAhead
}

// leaderAddresses returns the addresses that the leader reports. For a version that reports none, it
// returns those that a client would list instead of the proxy.
func (s *servedStorage) leaderAddresses() []string {
	s.mu.Lock()
	addresses := s.leader.Addresses
	s.mu.Unlock()
	if len(addresses) == 0 {
		addresses, _ = s.service.g.cfg.Leaders() // a proxy's list is constant
	}
	return addresses
}

// cannotContinueLocked returns why the clients must be disconnected although the next leader has
// listed the missed transactions, or "".
func (s *servedStorage) cannotContinueLocked(next gatewayproto.Followed) string {
	next.Settings.Storages = nil
	switch adopted := s.service.g.adopted; {
	case s.leader.Term == 0 && s.leader.Server != "" && s.leader.Server != next.Server:
		// Outside a cluster nothing fences the previous server, and the next one may allocate the
		// oids that clients hold in reserve (rule W11).
		return "the server has restarted"
	case adopted != nil && !reflect.DeepEqual(*adopted, next.Settings):
		return "the server's settings have changed"
	}
	return ""
}

// Recent implements [gatewayproto.QueueSource].
func (s *servedStorage) Recent(ctx context.Context, through storage.TID) zeowire.Value {
	l := s.view.Load().link
	if l == nil {
		return zeowire.None()
	}
	var reply zeowire.Value
	keep := func(v zeowire.Value) error {
		reply = v.Clone()
		return nil
	}
	if l.feed.conn.Call(ctx, gatewayproto.MethodRecent, keep, zeowire.TID(through)) != nil { // the reader may still be writing reply
		return zeowire.None()
	}
	return reply
}
