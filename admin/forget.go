package admin

import (
	"context"
	"net/http"
	"strings"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/inspect/siblings"
	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
	"github.com/zeoraid/raidstorage/storage"
)

// retirer is an optional interface of a [ClusterMember].
type retirer interface {
	// Retire sets aside what the cluster has stored for a mirror that is gone, and reports whether there was anything.
	Retire(ctx context.Context, mirror string) (bool, error)
}

// forget confirms that a storage is gone. The mirror stops keeping garbage for it, and a cluster retires its state.
// Either suffices. If no host can serve, there is no mirror, and the request's path names the storage instead.
func (s *Server) forget(q *request) {
	name := q.body.Storage
	host, inCluster := s.cfg.Cluster.(retirer)
	if q.mirror == nil && (!inCluster || q.name != name) {
		reject(q.w, http.StatusServiceUnavailable, Failure{
			Kind: KindUnavailable,
			Text: s.notReadyReason(),
			Hint: "retry when zeoraid status shows a leader",
		})
		return
	}
	summary := "packs no longer keep garbage for storage " + name
	q.run(q.ctx, nil, summary, func(ctx context.Context, j *job) {
		j.err = &storage.InvalidError{Op: "storage " + name, Reason: "the cluster has no state of such a removed mirror"}
		if q.mirror != nil {
			j.err = siblings.Of(q.mirror).Forget(ctx, name)
		}
		wasNoReferrer := errtype.Is[*storage.InvalidError](j.err)
		if !inCluster || j.err != nil && !wasNoReferrer {
			return
		}
		switch retired, err := host.Retire(ctx, name); {
		case err != nil:
			j.err = err
		case retired && wasNoReferrer:
			j.err, j.summary = nil, "the cluster has set aside its state of storage "+name+"; a new database can have that name"
		case retired:
			j.summary = summary + "; the cluster has set aside its state of that storage, and a new database can have its name"
		}
	})
}

// forgetsWithoutLeader reports whether r is a request to forget that this host must answer, because no host can serve.
func (s *Server) forgetsWithoutLeader(r *http.Request) bool {
	if r.Method != http.MethodPost || !strings.HasSuffix(r.URL.Path, "/"+string(OpForget)) {
		return false
	}
	st := s.cfg.Cluster.Status()
	return st.Role != cluster.Leads && st.Reason != "" && st.Err == ""
}
