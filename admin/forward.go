package admin

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httputil"
	"net/url"
	"time"

	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
)

// forwardedByHeader names the host that has forwarded a request. Such a request is not forwarded
// again, because two hosts may each take the other for the leader.
const forwardedByHeader = "Zeoraid-Passed-By"

// forwardedToHeader names the leader in the response to a forwarded operation. If the leader is lost,
// that response ends normally but without a result, whereas the loss of the standby breaks it.
const forwardedToHeader = "Zeoraid-Forwarded-To"

// Timeouts of forwarding. The response to an operation starts at once, but may then take long.
const (
	forwardDialTimeout     = 2 * time.Second
	peerDialTimeout        = 4 * time.Second // the leader may first call this host back
	forwardResponseTimeout = 5 * time.Second // shorter than the timeout of the commands
)

// route sends a request to the term's server on the leader, and forwards it on a standby.
// Monitoring requests are never forwarded.
func (s *Server) route(own http.Handler) http.Handler {
	if s.cfg.Cluster == nil {
		return own
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if isMonitoring(r) {
			w.Header().Set(clusterHostHeader, s.cfg.Host)
		}
		term := s.termServer.Load()
		switch {
		case r.URL.Path == forceLeadPath, term != nil && r.URL.Path == leadPath: // a leadership transfer shuts the term's server down
			own.ServeHTTP(w, r)
		case term != nil:
			term.mux.ServeHTTP(w, r)
		case isMonitoring(r), s.forgetsWithoutLeader(r):
			own.ServeHTTP(w, r)
		default:
			s.forward(w, r, own)
		}
	})
}

// forward sends a request to the leader. If that fails, it rejects a POST, and lets own respond to
// other requests with this host's view.
func (s *Server) forward(w http.ResponseWriter, r *http.Request, own http.Handler) {
	st := s.cfg.Cluster.Status()
	var why Failure
	switch sender := r.Header.Get(forwardedByHeader); {
	case sender != "":
		why = Failure{
			Kind: KindUnavailable,
			Text: fmt.Sprintf("host %s is not the leader, but host %s forwarded the request to it", s.cfg.Host, sender),
			Hint: "retry in a moment",
		}
	case st.Role == cluster.Leads: // the term's server is already gone
		why = Failure{
			Kind: KindUnavailable,
			Text: "host " + s.cfg.Host + " is stepping down as leader",
			Hint: "retry when zeoraid status shows a new leader",
		}
	case st.Role != cluster.StandsBy:
		if s.relayDuringOutage(w, r, st) {
			return
		}
		why = Failure{Kind: KindUnavailable, Text: s.notReadyReason(), Hint: "retry when zeoraid status shows a leader"}
	case st.Leader.Name == s.cfg.Host: // the leader lock names this host until the lease expires
		why = Failure{
			Kind: KindUnavailable,
			Text: "this host's term has ended, and no other host has taken over yet",
			Hint: "retry when zeoraid status shows a leader",
		}
	default:
		switch failed := s.proxyTo(w, r, st.Leader); {
		case failed == nil:
			return
		case errors.Is(failed, errors.ErrUnsupported):
			why = Failure{
				Kind: KindUnavailable,
				Text: "host " + oneLine(st.Leader.Name) + " leads, but its admin API is not reachable from other hosts",
				Hint: "run the command on the leader, or configure <admin> with a token-file and an address that other hosts can reach",
			}
			if s.canRelay(r) {
				err := s.relayStatus(w, r, st.Leader.Name)
				if err == nil {
					return
				}
				why.Text += "; fetch its status through the cluster port: " + oneLine(err.Error())
			}
		default:
			why = Failure{
				Kind: KindUnavailable,
				Text: "host " + oneLine(st.Leader.Name) + " leads, but its admin API is not responding: " + oneLine(failed.Error()),
				Hint: "run the command on the leader, or retry in a moment",
			}
		}
	}
	if r.Method == http.MethodPost {
		reject(w, http.StatusServiceUnavailable, *why.completed(s.hintTarget(r, "")))
		return
	}
	own.ServeHTTP(w, r.WithContext(context.WithValue(r.Context(), notForwardedKey{}, why.Text)))
}

// notForwardedKey is the context key for the reason why a request was not forwarded.
type notForwardedKey struct{}

// proxyTo forwards a request to leader. If it returns an error, nothing has been written to w. The error is
// [errors.ErrUnsupported] if the leader takes no requests from this host.
func (s *Server) proxyTo(w http.ResponseWriter, r *http.Request, leader cluster.Leader) (failed error) {
	conn, binding, err := s.dialLeader(r, leader)
	if err != nil {
		return fmt.Errorf("forward through its cluster port: %w", err)
	}
	defer conn.Close()
	if r.Method == http.MethodPost { // the body is buffered, and the response may take long
		// The leader's log may be lost with its machine.
		auditOf(w).forwarded = true
		audit(auditOf(w).logger(), slog.LevelInfo, "forwarded", "leader", leader.Name)
		http.NewResponseController(w).SetReadDeadline(time.Time{}) // test recorders have no deadlines
	} else {
		r = r.WithContext(r.Context())
		r.Body, r.ContentLength, r.TransferEncoding = http.NoBody, 0, nil // a body is meaningless here, and may never arrive
	}
	transport := transportOn(conn)
	transport.ResponseHeaderTimeout = forwardResponseTimeout
	defer transport.CloseIdleConnections()
	proxy := httputil.ReverseProxy{
		Transport:     transport,
		FlushInterval: -1, // stream the progress
		ErrorLog:      slog.NewLogLogger(s.cfg.Logger.Handler(), slog.LevelDebug),
		Rewrite: func(p *httputil.ProxyRequest) {
			p.SetURL(&url.URL{Scheme: "http", Host: "localhost"})
			s.vouch(r, p.Out.Header, binding)
			p.Out.Header.Set(forwardedByHeader, s.cfg.Host)
			// This host has already checked the origin, which the leader would see as foreign.
			for _, h := range []string{"Origin", "Referer", "Sec-Fetch-Site", "Sec-Fetch-Mode", "Sec-Fetch-Dest"} {
				p.Out.Header.Del(h)
			}
		},
		ModifyResponse: func(a *http.Response) error {
			for h := range w.Header() {
				a.Header.Del(h) // avoid duplicate headers
			}
			if a.Header.Get("Content-Type") == "application/x-ndjson" && a.ContentLength < 0 {
				a.Header.Set(forwardedToHeader, leader.Name)
				a.Body = &completeLines{Closer: a.Body, from: bufio.NewReaderSize(a.Body, maxLine)}
			}
			return nil
		},
		ErrorHandler: func(_ http.ResponseWriter, _ *http.Request, err error) { failed = err },
	}
	proxy.ServeHTTP(&deadlineWriter{ResponseWriter: w, s: s}, r)
	return failed
}

// completeLines reads a response up to its last complete line, and turns any error into io.EOF.
type completeLines struct {
	io.Closer
	from *bufio.Reader
	line []byte // not yet returned
}

// Read implements io.Reader.
func (l *completeLines) Read(b []byte) (int, error) {
	if len(l.line) == 0 {
		line, err := l.from.ReadSlice('\n')
		if err != nil && !errors.Is(err, bufio.ErrBufferFull) {
			return 0, io.EOF
		}
		l.line = line
	}
	n := copy(b, l.line)
	l.line = l.line[n:]
	return n, nil
}

// dialHost connects to another host, with the dialer of the cluster member if it has one.
func (s *Server) dialHost(ctx context.Context, network, address string) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, forwardDialTimeout)
	defer cancel()
	if host, ok := s.cfg.Cluster.(interface {
		Dial(context.Context, string, string) (net.Conn, error)
	}); ok {
		return host.Dial(ctx, network, address)
	}
	return new(net.Dialer).DialContext(ctx, network, address)
}

// deadlineWriter renews the write deadline for each write, as request.send does.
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
