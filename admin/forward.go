package admin

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/http/httputil"
	"time"

	"github.com/zeoraid/raidstorage/cluster"
)

// forwardedByHeader names the host that has passed a request on. Such a request goes no further: two hosts may each
// take the other for the one that leads.
const forwardedByHeader = "Zeoraid-Passed-By"

// Bounds of what is passed on. The answer to an operation begins at once, and may take long then.
const (
	forwardDialTimeout     = 2 * time.Second
	forwardResponseTimeout = 5 * time.Second // less than the verbs wait
)

// route has those answer who can: the server of the term while this host leads, and the host that
// leads while this one stands by.
func (s *Server) route(own http.Handler) http.Handler {
	if s.cfg.Cluster == nil {
		return own
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		term := s.termServer.Load()
		switch {
		case r.URL.Path == forceLeadPath, term != nil && r.URL.Path == leadPath: // a server of a term ends with it
			own.ServeHTTP(w, r)
		case term != nil:
			term.mux.ServeHTTP(w, r)
		case isMonitoring(r):
			own.ServeHTTP(w, r)
		default:
			s.forward(w, r, own)
		}
	})
}

// forward asks the host that leads. If that cannot be, the own handler tells what is known here.
func (s *Server) forward(w http.ResponseWriter, r *http.Request, own http.Handler) {
	st := s.cfg.Cluster.Status()
	var why Failure
	switch vc := r.Header.Get(forwardedByHeader); {
	case vc != "":
		why = Failure{Kind: KindUnavailable, Text: fmt.Sprintf("host %s is not the leader, but host %s forwarded the request to it", s.cfg.Host, vc), Hint: "retry in a moment"}
	case st.Role == cluster.Leads: // and has nothing to answer with any more
		why = Failure{Kind: KindUnavailable, Text: "host " + s.cfg.Host + " is stepping down as leader", Hint: "retry when zeoraid status shows a new leader"}
	case st.Role != cluster.StandsBy:
		if s.relayDuringOutage(w, r, st) {
			return
		}
		why = Failure{Kind: KindUnavailable, Text: s.notReadyReason(), Hint: "retry when zeoraid status shows a leader"}
	case st.Leader.Name == s.cfg.Host: // by the seat, for the time of the lease
		why = Failure{Kind: KindUnavailable, Text: "this host's term has ended, and no other host has taken over yet", Hint: "retry when zeoraid status shows a leader"}
	case st.Leader.Admin == "":
		why = Failure{Kind: KindUnavailable, Text: "host " + oneLine(st.Leader.Name) + " leads, but its admin API is not reachable from other hosts",
			Hint: "run the command on the leader, or configure <admin> with a token-file and an address that other hosts can reach"}
		if s.canRelay(r) {
			err := s.relayStatus(w, r, st.Leader.Name)
			if err == nil {
				return
			}
			why.Text += "; fetch its status through the cluster port: " + oneLine(err.Error())
		}
	default:
		if failed := s.proxyTo(w, r, st.Leader); failed == nil {
			return
		} else {
			why = Failure{Kind: KindUnavailable, Text: "host " + oneLine(st.Leader.Name) + " leads, but its admin API is not responding: " + oneLine(failed.Error()), Hint: "run the command on the leader, or retry in a moment"}
		}
	}
	if r.Method == http.MethodPost {
		reject(w, http.StatusServiceUnavailable, why)
		return
	}
	own.ServeHTTP(w, r.WithContext(context.WithValue(r.Context(), notForwardedKey{}, why.Text)))
}

// notForwardedKey is of why the leader's control was not asked.
type notForwardedKey struct{}

// proxyTo passes a request on. An error says that nothing was answered yet.
func (s *Server) proxyTo(w http.ResponseWriter, r *http.Request, leader cluster.Leader) (failed error) {
	at, err := parseTarget(leader.Admin)
	if err != nil || at.socket != "" {
		return errors.Join(err, errors.New("the leader has no admin address that other hosts can reach"))
	}
	if r.Method == http.MethodPost { // its body has come, and the answer may take long
		http.NewResponseController(w).SetReadDeadline(time.Time{}) // recorders of tests have none
	} else {
		r = r.WithContext(r.Context())
		r.Body, r.ContentLength, r.TransferEncoding = http.NoBody, 0, nil // it means nothing, and may never come
	}
	transport := &http.Transport{DialContext: (&net.Dialer{Timeout: forwardDialTimeout}).DialContext, ResponseHeaderTimeout: forwardResponseTimeout}
	defer transport.CloseIdleConnections()
	proxy := httputil.ReverseProxy{
		Transport:     transport,
		FlushInterval: -1, // progress is shown as it comes
		ErrorLog:      slog.NewLogLogger(s.cfg.Logger.Handler(), slog.LevelDebug),
		Rewrite: func(p *httputil.ProxyRequest) {
			p.SetURL(at.url)
			p.Out.Header.Set(forwardedByHeader, s.cfg.Host)
			// Whether a page may ask was looked at here, where the browser sees one site.
			for _, h := range []string{"Origin", "Referer", "Sec-Fetch-Site", "Sec-Fetch-Mode", "Sec-Fetch-Dest"} {
				p.Out.Header.Del(h)
			}
		},
		ModifyResponse: func(a *http.Response) error {
			for h := range w.Header() {
				a.Header.Del(h) // else it stands there twice
			}
			return nil
		},
		ErrorHandler: func(_ http.ResponseWriter, _ *http.Request, err error) { failed = err },
	}
	proxy.ServeHTTP(&deadlineWriter{ResponseWriter: w, s: s}, r)
	return failed
}

// deadlineWriter gives a client time for each part of an answer, as request.send does.
type deadlineWriter struct {
	http.ResponseWriter
	s *Server
}

// Write implements http.ResponseWriter.
func (p *deadlineWriter) Write(b []byte) (int, error) {
	http.NewResponseController(p.ResponseWriter).SetWriteDeadline(p.s.writeDeadline())
	return p.ResponseWriter.Write(b)
}

// Unwrap is for http.ResponseController.
func (p *deadlineWriter) Unwrap() http.ResponseWriter { return p.ResponseWriter }

// StatusJSON returns the status of this host, with its mirrors if it is the leader. It is what
// Config.FetchStatus returns on the other hosts.
func (s *Server) StatusJSON() ([]byte, error) {
	if term := s.termServer.Load(); term != nil {
		s = term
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
	ctx, cancel := context.WithTimeout(ctx, forwardResponseTimeout)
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
