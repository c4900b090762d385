package admin

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"

	"github.com/zeoraid/raidstorage/cluster"
)

// StatusJSON returns the status of this host, with its mirrors if it is the leader. It is what
// Config.FetchStatus returns on the other hosts.
func (s *Server) StatusJSON() ([]byte, error) {
	if leads := s.leads.Load(); leads != nil {
		s = leads
	}
	return json.Marshal(s.freshStatus(s.ctx))
}

// canRelay reports whether r can be answered with a status fetched through the cluster port.
func (s *Server) canRelay(r *http.Request) bool {
	return s.cfg.FetchStatus != nil && r.Method == http.MethodGet && r.URL.Path == "/status"
}

// relayDuringOutage answers r with the status of the last known leader, which keeps serving while etcd is
// unavailable, and reports whether it did. That leader must warn about etcd too: if only this host is cut
// off, the leader's status would hide the problem.
func (s *Server) relayDuringOutage(w http.ResponseWriter, r *http.Request, own cluster.Status) bool {
	leader := own.Leader.Name
	if !s.canRelay(r) || own.Err == "" || leader == "" || leader == s.cfg.Host {
		return false
	}
	st, err := s.fetchStatus(r.Context(), leader)
	if err != nil || st.Cluster.Role != string(cluster.Leads) || st.Cluster.Error == "" || st.Cluster.EtcdWarning == "" {
		return false
	}
	s.writeStatus(w, r, st)
	return true
}

// relayStatus answers a request for the status with that of a leader whose admin API other hosts cannot reach.
// After an error nothing has been written.
func (s *Server) relayStatus(w http.ResponseWriter, r *http.Request, leader string) error {
	st, err := s.fetchStatus(r.Context(), leader)
	if err == nil {
		s.writeStatus(w, r, st)
	}
	return err
}

// fetchStatus gets the leader's status through the cluster port. On success its Cluster is not nil.
func (s *Server) fetchStatus(ctx context.Context, leader string) (Status, error) {
	ctx, cancel := context.WithTimeout(ctx, passAnswer)
	defer cancel()
	text, err := s.cfg.FetchStatus(ctx, leader)
	if err != nil {
		return Status{}, err
	}
	var st Status
	if err := json.Unmarshal(text, &st); err != nil {
		return Status{}, err
	}
	if st.Cluster == nil || st.Cluster.Role == string(cluster.StandsBy) {
		return Status{}, errors.New("it is no longer the leader")
	}
	return st, nil
}
