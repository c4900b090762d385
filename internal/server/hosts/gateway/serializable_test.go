//go:build long

package gateway_test

import (
	"context"
	"net"
	"sync"
	"testing"

	"github.com/zeoraid/raidstorage/door"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zeoclient"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// path is one way to reach the leader's mirror.
type path struct {
	name string
	storage.Storage
}

// paths returns every kind of path to the leader's mirror.
func (s *site) paths() []path {
	listen := func(serve func(net.Listener)) string {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		s.check(err)
		var serving sync.WaitGroup
		serving.Go(func() { serve(l) })
		s.Cleanup(func() {
			_ = l.Close()
			serving.Wait()
		})
		return l.Addr().String()
	}
	server := func(served storage.Storage) string {
		srv, err := zeoserver.New(zeoserver.Config{Storages: map[string]storage.Storage{"1": served}, Logger: s.logger, TempDir: s.TempDir()})
		s.check(err)
		s.Cleanup(func() { s.check(srv.Close()) })
		return listen(func(l net.Listener) { _ = srv.Serve(l) })
	}
	client := func(address string, cacheBytes int64) storage.Storage {
		c, err := zeoclient.Open(s.Context(), zeoclient.Options{Addresses: []string{address}, CacheBytes: cacheBytes})
		s.check(err)
		s.Cleanup(func() { s.check(c.Close()) })
		return c
	}
	addressOf := func(h *host) string { return h.address.Load().(string) }
	leader, wrapped := addressOf(s.hosts[0]), storage.Forwarder{Inner: s.mirror()}
	relay := listen(func(l net.Listener) { _ = door.Serve(s.Context(), l, door.Options{Servers: []string{leader}}) })
	return []path{
		{"the mirror", s.mirror()},
		{"a wrapper", wrapped},
		{"a client", client(leader, 0)},
		{"a client with a cache", client(leader, 1<<20)},
		{"a second server", client(server(s.mirror()), 0)},
		{"a server of a wrapper", client(server(wrapped), 1<<20)},
		{"a standby", client(addressOf(s.hosts[1]), 0)},
		{"a standby and a cache", client(addressOf(s.hosts[2]), 1<<20)},
		{"a relaying proxy", client(relay, 0)},
		{"a caching proxy", client(addressOf(s.startProxy("proxy")), 0)},
	}
}

// countBookings lets two transactions overlap, each of which books a room if the other has not. It
// returns the number of bookings. A free room is an object that exists, or else one that is missing.
func (s *site) countBookings(paths [2]path, exists bool) (n int) {
	ctx := s.Context()
	rooms, err := s.mirror().NewOIDs(ctx, 2)
	s.check(err)
	if exists {
		last, err := storage.Transact(ctx, s.mirror(), storage.Meta{}, func(tx *storage.Tx) error {
			_ = tx.Put(rooms[0], []byte("free")) // an error fails the transaction
			return tx.Put(rooms[1], []byte("free"))
		})
		s.check(err)
		for _, p := range paths {
			s.await(p.name+" shows the rooms", func() bool {
				visible, err := p.LastTID(ctx)
				return err == nil && visible >= last
			})
		}
	}
	var read, done sync.WaitGroup
	read.Add(2)
	for i, p := range paths {
		hasRead := sync.OnceFunc(read.Done)
		done.Go(func() {
			defer hasRead()
			if err := book(ctx, p, rooms[i], rooms[1-i], func() { hasRead(); read.Wait() }); err != nil {
				s.Errorf("%s: %v", p.name, err)
			}
		})
	}
	done.Wait()
	for _, room := range rooms {
		if rev, _ := storage.Load(ctx, s.mirror(), room); string(rev.Data) == "booked" {
			n++
		}
	}
	return n
}

func book(ctx context.Context, p path, room, other storage.OID, afterRead func()) error {
	_, err := storage.Transact(ctx, p.Storage, storage.Meta{}, func(tx *storage.Tx) error {
		data, err := tx.Get(other)
		afterRead()
		if string(data) == "free" || errtype.Is[*storage.NotFoundError](err) {
			return tx.Put(room, []byte("booked"))
		}
		return err
	})
	return err
}

// Without rule R7: A client votes while a commit on another path is being written. It is told an earlier
// last tid, finds the other booking still missing, and commits its own.
func TestTransactIsSerializableOverEveryPairOfPaths(t *testing.T) {
	t.Parallel()
	const rounds = 10
	s := newSite(t, nil)
	s.commit(s.client(s.hosts[0]), 0, "root")
	paths := s.paths()
	for i, first := range paths {
		for _, second := range paths[i:] {
			for round := range rounds {
				exists := round < 2 // the storage checks these itself
				if n := s.countBookings([2]path{first, second}, exists); n != 1 {
					t.Errorf("%s and %s made %d bookings; the rooms existed: %v", first.name, second.name, n, exists)
					break
				}
			}
		}
	}
}
