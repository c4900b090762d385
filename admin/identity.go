package admin

import (
	"context"
	"encoding/json"
	"io"
	"net/http"

	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/internal/server/setup/serverid"
)

const identityPath = "/identity"

const hintOtherSite = "nothing was changed; give each site its own address in <admin>, and check that this site's server runs; " +
	"to call the other server, name only its own file with -config, or only its address with -admin"

// withIdentity answers for this process in any role, so that a command can identify a host without a leader.
func (s *Server) withIdentity(next http.Handler) http.Handler {
	var stamper serverid.Stamper
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method != http.MethodGet || r.URL.Path != identityPath || opening.Args(&s.cfg).Identity == nil {
			next.ServeHTTP(w, r)
			return
		}
		w.Header().Set("Content-Type", "application/json")
		writeJSON(w, stamper.Stamp(r.Context(), opening.Args(&s.cfg).Identity()))
	})
}

// checkServer enforces [expectedServer]. It sends no token.
func (c Client) checkServer(ctx context.Context) error {
	file := *opening.Args(&c)
	if file == nil {
		return nil
	}
	c.expectedServer, c.Token = expectedServer{}, ""
	var server serverid.Identity
	err := c.roundTrip(ctx, http.MethodGet, identityPath, nil, func(r *http.Response, _ func()) error {
		if r.StatusCode == http.StatusOK {
			_ = json.NewDecoder(io.LimitReader(r.Body, maxLine)).Decode(&server) // Status diagnoses other responses
		}
		return nil
	})
	if err != nil {
		return err
	}
	if server.Machine == (serverid.Machine{}) {
		_, err := c.Status(ctx)
		return err
	}
	if err = file.Check(ctx, server); err != nil && ctx.Err() == nil {
		return &UnreachableError{URL: c.URL, Err: err, Hint: hintOtherSite}
	}
	return ctx.Err()
}
