package gateway_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage/internal/server/hosts/gateway"
	"github.com/zeoraid/raidstorage/internal/zeo/gatewayproto"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
)

// search is a standby with 50 storages that looks for the leader on one other host, in simulated time.
type search struct {
	standby, other *gateway.Gateway
	dials          atomic.Int32
	followed       atomic.Bool // a storage has a link
}

// Write receives the log of the standby.
func (s *search) Write(line []byte) (int, error) {
	if bytes.Contains(line, []byte("following the leader")) {
		s.followed.Store(true)
	}
	return len(line), nil
}

// newSearch returns a search whose other host has only the last of the storages, as many as served.
func newSearch(t *testing.T, served int) (s *search, lead func()) {
	var names []string
	for i := range 50 {
		names = append(names, fmt.Sprint("site", i))
	}
	listen := func(context.Context) ([]net.Listener, error) { return nil, nil }
	s = &search{other: gateway.New(gateway.Config{Storages: names[len(names)-served:], Listen: listen})}
	var serving sync.WaitGroup
	cfg := gateway.Config{Storages: names, Listen: listen, Leaders: func() ([]string, error) { return []string{"other"}, nil }}
	cfg.ZEO.Logger = slog.New(slog.NewTextHandler(s, nil))
	cfg.Client.Dial = func(context.Context, string, string) (net.Conn, error) {
		s.dials.Add(1)
		serve := s.other.Peers()
		if serve == nil {
			return nil, errors.New("the host is not the leader")
		}
		near, far := net.Pipe()
		serving.Go(func() { serve(far) })
		return near, nil
	}
	s.standby = gateway.New(cfg)
	t.Cleanup(func() {
		_ = s.standby.Shutdown(t.Context())
		if s.other.Serving() {
			s.other.Depose()
		}
		serving.Wait()
	})
	return s, func() {
		leader := gateway.Leader{Term: 1, Storages: make(map[string]storage.Storage), Fresh: func(context.Context, string) error { return nil }}
		for _, name := range names {
			leader.Storages[name] = memstorage.New(name)
		}
		if err := s.other.Lead(t.Context(), leader); err != nil {
			t.Fatal(err)
		}
	}
}

func TestManyStoragesShareTheSearchForTheLeader(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s, lead := newSearch(t, 50)
		time.Sleep(time.Second + time.Millisecond)
		if n := s.dials.Load(); n > 26 {
			t.Errorf("a second without a leader took %d handshakes", n)
		}
		lead()
		time.Sleep(300 * time.Millisecond) // a round of a standby without clients
		if !s.standby.Serving() {
			t.Error("the storages have not followed the first one that found the leader")
		}
	})
}

func TestStoragesThatTheLeaderLacksDoNotHideItFromTheOthers(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s, lead := newSearch(t, 1)
		lead()
		time.Sleep(3 * time.Second)
		if !s.followed.Load() {
			t.Error("the storage that the leader serves has no link")
		}
	})
}

// stalledJoin is a connection whose request to join a link hangs if stall takes a value.
type stalledJoin struct {
	net.Conn
	stall  chan struct{}
	resume <-chan struct{}
}

func (c stalledJoin) Write(p []byte) (int, error) {
	if bytes.Contains(p, []byte(gatewayproto.MethodJoin)) {
		select {
		case c.stall <- struct{}{}:
			<-c.resume
		default:
		}
	}
	return c.Conn.Write(p)
}

func TestVoteDoesNotWaitForTheSlowChannelsOfOtherStorages(t *testing.T) {
	t.Parallel()
	stall := make(chan struct{}, 4) // as many as a gateway opens at once
	s := newSite(t, func(cfg *gateway.Config) {
		cfg.Storages, cfg.Silence = []string{"1", "2", "3", "4"}, time.Minute
		if dial := cfg.Client.Dial; cfg.Client.Label == "two" {
			cfg.Client.Dial = func(ctx context.Context, network, address string) (net.Conn, error) {
				nc, err := dial(ctx, network, address)
				if err != nil {
					return nil, err
				}
				return stalledJoin{nc, stall, t.Context().Done()}, nil
			}
		}
	})
	s.await("all slow channels are being opened", func() bool { return len(stall) == cap(stall) })
	s.commit(s.client(s.hosts[1]), 1, "data")
}

func (s *site) pipedClient(h *host, name string) *client {
	s.Helper()
	near, far := net.Pipe()
	s.pumps.Go(func() { h.Server().ServeConn(far) })
	c, err := register(near, "Z5", name, false)
	s.check(err)
	s.Cleanup(c.close)
	return c
}

// A connection to the distant leader takes 200 ms. A vote cannot wait for that of another storage and then for its own,
// because the claim period has ended by then.
func TestVotesOfADistantStandbyWithManyStoragesSurviveAFailover(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, func(cfg *gateway.Config) {
			cfg.Storages = strings.Fields("1 2 3 4 5 6 7 8 9")
			cfg.Listen = func(context.Context) ([]net.Listener, error) { return nil, nil } // a socket would stop the clock
			dial := cfg.Client.Dial
			cfg.Client.Dial = func(ctx context.Context, network, address string) (net.Conn, error) {
				nc, err := dial(ctx, network, address)
				if err == nil {
					time.Sleep(200 * time.Millisecond)
				}
				return nc, err
			}
		})
		var parts, later []*client
		for _, name := range s.storages {
			c := s.pipedClient(s.hosts[1], name)
			s.voted(c, 1, "T")
			parts, later = append(parts, c), append(later, s.pipedClient(s.hosts[2], name))
		}
		s.failOver(s.hosts[2], nil)
		for _, c := range later {
			c.stage("U", 2, 0, "U")
			c.sendVote()
		}
		s.finish(parts...)
	})
}
