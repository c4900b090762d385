package admin

import (
	"context"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/server/reports/usage"
	"github.com/zeoraid/raidstorage/storage"
)

// The search for the paths of conflicting objects may read much of a database, and an open page asks
// for them every few seconds. So it runs in the background, and its results are kept.
const (
	maxPathObjects = 2_000_000 // that one search loads
	maxPathSearch  = 5 * time.Minute
	pathPause      = 9 // times the duration of a search, before the next one starts
	pathLifetime   = time.Hour
	pathRetry      = time.Minute
	maxKnownPaths  = 4 * maxHotObjects
)

// pathFinder finds and remembers paths in one mirror.
type pathFinder struct {
	mu        sync.Mutex // guards the fields below
	known     map[storage.OID]knownPath
	searching chan struct{} // closed when the current search ends; nil if there is none
	notBefore time.Time     // the earliest start of the next search
}

type knownPath struct {
	names   string // empty if the search has found none
	expires time.Time
}

// addPaths sets the paths of the objects. It waits for a search until ctx is done, and reports
// whether the search continues.
func (s *Server) addPaths(ctx context.Context, mirror string, objects []HotObject) (pending bool) {
	e := s.entry(mirror)
	f := e.paths
	if f == nil { // the storage is not a mirror
		return false
	}
	for {
		f.mu.Lock()
		var missing []storage.OID
		for i := range objects {
			oid := storage.OID(objects[i].OID)
			p, ok := f.known[oid]
			objects[i].Path = p.names
			if !ok || time.Now().After(p.expires) {
				missing = append(missing, oid)
			}
		}
		if len(missing) > 0 && f.searching == nil {
			s.startPathSearch(f, e.mirror, missing)
		}
		searching := f.searching
		f.mu.Unlock()
		if pending = len(missing) > 0 && searching != nil; !pending || ctx.Err() != nil {
			return pending
		}
		select {
		case <-searching:
		case <-ctx.Done(): // collect what the search has found so far
		}
	}
}

// startPathSearch starts a search, unless the Server is shutting down. The caller holds f.mu.
func (s *Server) startPathSearch(f *pathFinder, mirror storage.Storage, oids []storage.OID) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closing {
		return
	}
	if len(f.known) > maxKnownPaths {
		clear(f.known)
	}
	done, pause := make(chan struct{}), time.Until(f.notBefore)
	f.searching = done
	s.running.Go(func() {
		defer close(done)
		_ = backoff.Sleep(s.ctx, max(pause, 0)) // after a shutdown the search fails at once
		if err := f.search(s.ctx, mirror, oids); err != nil {
			s.cfg.Logger.Debug("cannot find the paths of all conflicting objects", "storage", mirror.Name(), "err", err)
		}
	})
}

// search records the paths of oids, or that they have none, and then allows the next search.
func (f *pathFinder) search(ctx context.Context, mirror storage.Storage, oids []storage.OID) error {
	ctx, cancel := context.WithTimeout(ctx, maxPathSearch)
	defer cancel()
	start, found := time.Now(), make(map[storage.OID]bool)
	opts := usage.Options{MaxObjects: maxPathObjects, BytesPerSecond: defaultUsageRate}
	err := usage.FindNames(ctx, mirror, oids, opts, func(oid storage.OID, names string) {
		f.mu.Lock()
		defer f.mu.Unlock()
		f.known[oid], found[oid] = knownPath{names, time.Now().Add(pathLifetime)}, true
	})
	now := time.Now()
	took, lifetime := now.Sub(start), pathLifetime
	if err != nil && took < time.Second { // the mirror is unavailable, rather than too large
		lifetime = pathRetry
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, oid := range oids {
		if !found[oid] {
			f.known[oid] = knownPath{expires: now.Add(lifetime)}
		}
	}
	f.searching, f.notBefore = nil, now.Add(pathPause*took)
	return err
}
