package admin

import (
	"maps"
	"path/filepath"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
	"github.com/zeoraid/raidstorage/internal/text/present"
)

// Each host of a cluster records the growth in its own state directory. A standby takes the sizes
// from the leader's status, so the history has no gap when it becomes the leader.

const (
	growthFile = "growth.log"
	// growthPoll is how often a missing sample is retried. A new server or leader gets this long to
	// measure its blobs.
	growthPoll = 5 * time.Minute
)

// growthLogs holds the growth of each mirror.
type growthLogs struct {
	byMirror atomic.Pointer[map[string]*growthLog]
	changed  chan struct{} // signals logs whose files have not been read
}

func newGrowthLogs(cfg Config) *growthLogs {
	g := &growthLogs{changed: make(chan struct{}, 1)}
	g.byMirror.Store(new(map[string]*growthLog))
	dirs := make(map[string]string)
	for name := range cfg.Mirrors {
		dirs[name] = ""
	}
	maps.Copy(dirs, cfg.StateDirs)
	g.set(dirs)
	return g
}

// all returns the logs by mirror name. The caller must not modify the map.
func (g *growthLogs) all() map[string]*growthLog { return *g.byMirror.Load() }

// set keeps a log for exactly the mirrors in dirs. One without a directory stays in memory. Calls must not overlap.
func (g *growthLogs) set(dirs map[string]string) {
	logs := make(map[string]*growthLog)
	for name, dir := range dirs {
		if logs[name] = g.all()[name]; logs[name] != nil {
			continue
		}
		logs[name] = new(growthLog)
		if dir != "" {
			logs[name].Path = filepath.Join(dir, growthFile)
		}
	}
	g.byMirror.Store(&logs)
	select {
	case g.changed <- struct{}{}:
	default:
	}
}

// recordGrowth samples the size of each mirror once an hour, until Shutdown.
func (s *Server) recordGrowth() {
	ticker := time.NewTicker(growthPoll)
	defer ticker.Stop()
	failing := make(map[string]bool)
	save := func(name string, log *growthLog) {
		err := log.Sync(s.ctx)
		if err != nil && !failing[name] && s.ctx.Err() == nil {
			s.cfg.Logger.Warn("cannot update the growth history",
				"mirror", name, "err", err, "hint", "only the chart on the web page is affected")
		}
		failing[name] = err != nil
	}
	for {
		select {
		case <-s.ctx.Done():
			return
		case <-s.growth.changed:
			for name, log := range s.growth.all() {
				save(name, log)
			}
			continue
		case <-ticker.C:
		}
		for name, log := range s.growth.all() {
			if now := s.cfg.Clock(); log.Due(now) {
				if size := s.settledSize(name); size > 0 {
					log.Add(sizeSample{Time: now, Bytes: size})
					save(name, log)
				}
			}
		}
	}
}

// settledSize returns the size of a mirror, or 0 if it is unknown or may still lack the blobs.
func (s *Server) settledSize(mirror string) int64 {
	var st Status
	switch term := s.termServer.Load(); {
	case term != nil:
		st = term.Status()
	case s.cfg.Cluster == nil:
		st = s.Status()
	case s.cfg.FetchStatus != nil:
		if own := s.cfg.Cluster.Status(); own.Role == cluster.StandsBy {
			st, _ = s.fetchStatus(s.ctx, own.Leader.Name) // retried at the next poll
		}
	}
	if st.Cluster != nil && st.Time.Sub(st.Cluster.Led) < growthPoll {
		return 0
	}
	for _, served := range st.Servers {
		if served.Name == mirror && st.Time.Sub(served.Start) < growthPoll {
			return 0
		}
	}
	for _, m := range st.Mirrors {
		if m.Name == mirror {
			return m.size()
		}
	}
	return 0
}

// size returns the size of the largest in-sync backend, or 0 if it is unknown.
func (m Mirror) size() (bytes int64) {
	for _, b := range m.Backends {
		if b.State == present.InSync {
			bytes = max(bytes, b.SizeBytes)
		}
	}
	return bytes
}

// growthOf returns the recorded sizes of a mirror, oldest first.
func (s *Server) growthOf(mirror string) []sizeSample {
	if log := s.growth.all()[mirror]; log != nil {
		return log.Samples(s.cfg.Clock())
	}
	return nil
}
