package admin

import (
	"context"
	"fmt"
	"maps"
	"net/http"
	"slices"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/replica/health"
	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
	"github.com/zeoraid/raidstorage/internal/text/plaintext"
)

// clusterHostHeader marks the responses of a cluster's host to monitoring requests. The container's
// health check needs it, because /readyz fails on a healthy standby.
const clusterHostHeader = "Zeoraid-Cluster-Host"

func (s *Server) serveHealthz(w http.ResponseWriter, r *http.Request) { fmt.Fprintln(w, "ok") }

// serveServingz responds with 200 if this host serves ZEO clients, as the leader or through it. That
// includes a failover which its clients may outlast, so that a load balancer does not disconnect them.
// With the parameter synced, a rolling update can wait for it before it stops the next replica.
func (s *Server) serveServingz(w http.ResponseWriter, r *http.Request) {
	why := s.notReadyReason()
	if host, ok := s.cfg.Cluster.(interface{ Serving() bool }); ok && host.Serving() {
		why = ""
	} else if ok && why == "" {
		why = "this host cannot confirm that it is still the leader"
	}
	if why != "" {
		http.Error(w, plaintext.Line("not serving clients: "+why), http.StatusServiceUnavailable)
		return
	}
	if r.URL.Query().Has("synced") {
		if why := s.notSyncedReason(r.Context()); why != "" {
			http.Error(w, plaintext.Line("not in sync: "+why), http.StatusServiceUnavailable)
			return
		}
	}
	fmt.Fprintln(w, "ok")
}

// serveReadyz responds with 200 if this host is serving and every mirror accepts commits. A site that its
// backup shows to be outdated does not count while there is another, which a load balancer would cut off too.
func (s *Server) serveReadyz(w http.ResponseWriter, r *http.Request) {
	s.mu.Lock()
	closing := s.closing
	s.mu.Unlock()
	if closing {
		http.Error(w, "the server is shutting down", http.StatusServiceUnavailable)
		return
	}
	if why := s.notReadyReason(); why != "" {
		http.Error(w, plaintext.Line(why), http.StatusServiceUnavailable)
		return
	}
	if why := s.failedReason(); why != "" {
		http.Error(w, why, http.StatusServiceUnavailable)
		return
	}
	fmt.Fprintln(w, "ok")
}

// failedReason describes a failed mirror that makes the server not ready, or returns "".
func (s *Server) failedReason() (why string) {
	var outdated []string
	entries := s.entries()
	for _, name := range slices.Sorted(maps.Keys(entries)) {
		e := entries[name]
		st := e.status()
		if st.Condition != raidstorage.Failed {
			continue
		}
		why = fmt.Sprintf("mirror %s: failed: %s", name, plaintext.Line(st.Reason))
		if st.Blocked == "" || !health.LocalOf(e.mirror).IsBlocked() {
			return why
		}
		outdated = append(outdated, name)
	}
	if len(outdated) > 0 && s.declaredSites().HasOtherSite(outdated) {
		return ""
	}
	return why
}

// notSyncedReason returns why a synchronous backend of this host is not known to be in sync, or "".
func (s *Server) notSyncedReason(ctx context.Context) string {
	local := func(mirror, backend string) bool { return true }
	st := s.Status()
	if s.cfg.Cluster != nil {
		view := s.cfg.Cluster.Status()
		self := slices.IndexFunc(view.Hosts, func(h cluster.Host) bool { return h.Name == s.cfg.Host })
		if self < 0 {
			return "this host has not joined the cluster yet"
		}
		local = func(mirror, backend string) bool { return slices.Contains(view.Hosts[self].Lends, mirror+"/"+backend) }
		if len(st.Mirrors) == 0 && s.cfg.FetchStatus != nil && view.Leader.Name != "" {
			var err error
			if st, err = s.fetchStatus(ctx, view.Leader.Name); err != nil {
				return "cannot get the status of the leader"
			}
		}
		if len(st.Mirrors) == 0 {
			return "no leader has reported the state of the backends"
		}
	}
	for _, m := range st.Mirrors {
		for _, b := range m.Backends {
			if b.Configured == raidstorage.RoleFull.String() && b.State != raidstorage.StateInSync.String() && local(m.Name, b.Name) {
				return fmt.Sprintf("mirror %s: backend %s is %s", m.Name, b.Name, b.State)
			}
		}
	}
	return ""
}
