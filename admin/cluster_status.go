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

// relayStatus answers a request for the status with that of a leader whose admin API other hosts cannot reach.
// After an error nothing has been written.
func (s *Server) relayStatus(w http.ResponseWriter, r *http.Request, leader string) error {
	ctx, cancel := context.WithTimeout(r.Context(), passAnswer)
	defer cancel()
	text, err := s.cfg.FetchStatus(ctx, leader)
	if err != nil {
		return err
	}
	var st Status
	if err := json.Unmarshal(text, &st); err != nil {
		return err
	}
	if st.Cluster == nil || st.Cluster.Role == string(cluster.StandsBy) {
		return errors.New("it is no longer the leader")
	}
	s.writeStatus(w, r, st)
	return nil
}
