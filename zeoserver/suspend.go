package zeoserver

import (
	"context"
	"crypto/rand"
	"errors"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage/internal/zeo/gatewayproto"
	"github.com/zeoraid/raidstorage/storage"
)

var errSuspended = errors.New("the storage is being replaced")

// lifetime is the period in which a storage and its historical views are served.
type lifetime struct {
	id          string          // distinguishes it from all others, on any server
	ctx         context.Context // canceled when the storage is suspended, or the server begins to stop
	cancel      context.CancelFunc
	drainCtx    context.Context // canceled when its transactions get no more time
	cancelDrain context.CancelFunc
	replaced    chan struct{} // closed by Resume
}

func (s *Server) newLifetime() *lifetime {
	l := &lifetime{id: rand.Text(), replaced: make(chan struct{})}
	l.ctx, l.cancel = context.WithCancel(s.ctx)
	l.drainCtx, l.cancelDrain = context.WithCancel(s.drainCtx)
	return l
}

// isStopping reports whether the storage of c is suspended, or the server is stopping.
func (c *conn) isStopping() bool { return c.store.life.ctx.Err() != nil }

func (s *Server) isSuspended(st *servedStorage) bool {
	return st.life.ctx.Err() != nil && s.ctx.Err() == nil
}

// Suspend stops serving the named storages, so that the caller can close them. It disconnects their clients, after
// waiting until ctx is done for transactions that have voted, and returns the context's error if some had to be
// aborted. The clients of other storages stay connected. A client that registers meanwhile waits for
// [Server.Resume], up to [Config.HandshakeTimeout]. Unknown names are ignored.
//
// Suspend and Resume must not run concurrently with each other, Shutdown or Close.
func (s *Server) Suspend(ctx context.Context, names ...string) (err error) {
	var stores []*servedStorage
	var conns []*conn
	s.mu.Lock()
	for name, st := range s.storages() {
		if slices.Contains(names, name) {
			st.life.cancel()
			stores = append(stores, st)
		}
	}
	for c := range s.conns {
		if slices.Contains(stores, c.requested) {
			c.closeIfIdle()
			conns = append(conns, c)
		}
	}
	s.mu.Unlock()
	for _, c := range conns {
		select {
		case <-c.ended:
		case <-ctx.Done():
			err = ctx.Err()
			c.close(errSuspended)
		}
	}
	for _, st := range stores {
		st.life.cancelDrain()
		st.gateways.abortVotes(everyVote)
	}
	for _, c := range conns {
		<-c.ended
	}
	for _, st := range stores {
		st.stop()
	}
	return err
}

// Resume serves store in place of a suspended storage. Its history need not continue that one's: clients
// verify their caches, as after a restart. Resume returns an error from store, or a [*storage.InvalidError] if no
// storage of that name is suspended.
func (s *Server) Resume(name string, store storage.Storage) error {
	old := s.storages()[name]
	if old == nil || !s.isSuspended(old) {
		return &storage.InvalidError{Op: "resume", Reason: "storage " + name + " is not suspended"}
	}
	if err := s.add(name, store); err != nil {
		return err
	}
	close(old.life.replaced)
	return nil
}

// storages returns the storages by name, including suspended ones. The caller must not modify the map.
func (s *Server) storages() map[string]*servedStorage { return *s.served.Load() }

func (s *Server) add(name string, store storage.Storage) error {
	st, err := serveStorage(context.Background(), name, store, &s.cfg)
	if err != nil {
		return err
	}
	st.life = s.newLifetime()
	st.temp = s.tempDirsOf(name)
	all := maps.Clone(s.storages())
	all[name] = st
	s.served.Store(&all)
	if st.gateway != nil {
		st.gateway.Attach(front{s, st})
	}
	return nil
}

// storageFor returns the storage behind the name that a client registers for, or nil.
func (s *Server) storageFor(name string) *servedStorage {
	return s.storages()[s.configuredName(strings.TrimPrefix(name, gatewayproto.Prefix))]
}

// request ties the connection to the lifetime of st, which may be nil. It returns false if st is suspended.
func (c *conn) request(st *servedStorage) bool {
	c.srv.mu.Lock()
	defer c.srv.mu.Unlock()
	if st != nil && c.srv.isSuspended(st) {
		return false
	}
	c.requested = st
	return true
}

// awaitStorage waits while the storage that a client registers for is suspended. After a refusal, ZEO would pause
// for ten seconds. It reports whether the connection is still open.
func (c *conn) awaitStorage(name string) bool {
	s := c.srv
	ctx, cancel := context.WithTimeout(c.ctx, s.cfg.HandshakeTimeout)
	defer cancel()
	for {
		st := s.storageFor(name)
		if c.request(st) {
			return true
		}
		select {
		case <-st.life.replaced:
		case <-time.After(time.Second): // the abandoned attempts of proxies must not fill the server
			if !c.staysFor(10 * time.Millisecond) {
				return false
			}
		case <-ctx.Done():
			c.close(errSuspended)
			return false
		}
	}
}
