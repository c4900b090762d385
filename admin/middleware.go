package admin

import (
	"bytes"
	"crypto/sha256"
	"crypto/subtle"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"strings"
)

// contentSecurityPolicy lets the page load its own files from here, and ask here, and nothing else. No page
// of another site may have it in a frame, where its buttons could be made to look like
// something else.
const contentSecurityPolicy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; " +
	"base-uri 'none'; form-action 'none'; frame-ancestors 'none'"

// guard lets those requests through that may come, have come whole, and find a free
// slot.
func (s *Server) guard(mux http.Handler) http.Handler {
	crossOrigin := http.NewCrossOriginProtection()
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		rc := http.NewResponseController(w)
		rc.SetWriteDeadline(s.writeDeadline()) // recorders of tests have none
		h := w.Header()
		h.Set("X-Content-Type-Options", "nosniff")
		h.Set("Cache-Control", "no-store")
		h.Set("Cross-Origin-Resource-Policy", "same-origin")
		h.Set("Referrer-Policy", "same-origin")
		h.Set("Content-Security-Policy", contentSecurityPolicy)
		authenticated := s.authenticated(r)
		if r.Method == http.MethodPost && s.cfg.Token != "" && !authenticated {
			reject(w, http.StatusUnauthorized, tokenFailure(r)) // the page asks for it then, also behind a proxy
			return
		}
		if f := checkOrigin(r, crossOrigin, authenticated); f != nil {
			reject(w, http.StatusForbidden, *f)
			return
		}
		slots := s.readSlots
		if r.Method == http.MethodPost {
			if !s.bufferBody(w, r) {
				return
			}
			slots = s.postSlots
		}
		defer s.conns.markActive(r.Context())()
		select {
		case slots <- struct{}{}:
			defer func() { <-slots }()
		default:
			reject(w, http.StatusServiceUnavailable, Failure{Kind: KindBusy, Text: "too many concurrent requests", Hint: "retry in a moment"})
			return
		}
		// A client that does not read must not keep its slot.
		rc.SetWriteDeadline(s.writeDeadline())
		mux.ServeHTTP(w, r)
	})
}

// checkOrigin says why a request comes from a page of another site, nil if it does not.
// http.CrossOriginProtection cannot tell whether a name was pointed here by somebody
// else (DNS rebinding); what has no such name is sure. So is who brings the token: a page of
// another site has none, and a browser would not let it send one before the control had agreed,
// which it never does. Browsers get to a Unix socket through an SSH tunnel. A single word, such as
// the machine's own name, is nobody's to point elsewhere.
func checkOrigin(r *http.Request, crossOrigin *http.CrossOriginProtection, authenticated bool) *Failure {
	if !isIPOrLocalhost(r.Host) && strings.Contains(r.Host, ".") && (onLoopback(r) || onSocket(r)) && !isMonitoring(r) {
		return &Failure{Kind: KindForbidden, Text: fmt.Sprintf("the admin API does not accept the host name %q", r.Host),
			Hint: "use http://localhost or http://127.0.0.1 with the admin port; a reverse proxy must send one of these names in the Host header"}
	}
	if authenticated {
		return nil
	}
	const hint = "to use the status page behind a reverse proxy, set token-file in <admin>"
	if origin := r.Header.Get("Origin"); origin != "" && r.Method == http.MethodPost {
		if u, err := url.Parse(origin); err != nil || !isIPOrLocalhost(u.Host) || u.Host == "" {
			return &Failure{Kind: KindForbidden, Text: fmt.Sprintf("requests from origin %q are not allowed", origin), Hint: hint}
		}
	}
	if err := crossOrigin.Check(r); err != nil {
		return &Failure{Kind: KindForbidden, Text: "cross-site requests are not allowed: " + err.Error(), Hint: hint}
	}
	return nil
}

// isMonitoring tells whether a request is one of those that released monitoring sends by any name. Their
// answers hold numbers and names of backends, and change nothing.
func isMonitoring(r *http.Request) bool {
	return r.Method != http.MethodPost && (r.URL.Path == "/healthz" || r.URL.Path == "/readyz" || r.URL.Path == "/metrics")
}

// authenticated tells whether a request brings the token. It takes the same time for each wrong one.
func (s *Server) authenticated(r *http.Request) bool {
	token, bearer := strings.CutPrefix(r.Header.Get("Authorization"), "Bearer ")
	got, want := sha256.Sum256([]byte(token)), sha256.Sum256([]byte(s.cfg.Token))
	return subtle.ConstantTimeCompare(got[:], want[:]) == 1 && bearer && s.cfg.Token != ""
}

func tokenFailure(r *http.Request) Failure {
	f := Failure{Kind: KindForbidden, Text: "the admin API requires a token", Hint: "pass the file named by token-file in <admin>: zeoraid COMMAND -token-file FILE"}
	if r.Header.Get("Authorization") != "" {
		f.Text = "invalid admin token"
	}
	return f
}

// onLoopback tells whether a request came to an address that only this machine has. What has no
// address is no connection.
func onLoopback(r *http.Request) bool {
	switch at := r.Context().Value(http.LocalAddrContextKey).(type) {
	case *net.TCPAddr:
		return at.IP.IsLoopback()
	case nil, *net.UnixAddr:
		return false
	}
	return true // such as a pipe
}

// isIPOrLocalhost tells whether host, with a port or without, is an IP address or localhost. Old
// clients that are no browsers send none.
func isIPOrLocalhost(host string) bool {
	u, err := url.Parse("http://" + host)
	if err != nil {
		return false
	}
	name := u.Hostname()
	_, err = netip.ParseAddr(name)
	return err == nil || name == "localhost" || host == ""
}

// bufferBody reads the body, so that half a request takes nobody's slot. If it returns false
// the request is answered, or its client has gone.
func (s *Server) bufferBody(w http.ResponseWriter, r *http.Request) bool {
	body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, maxBody))
	http.NewResponseController(w).SetWriteDeadline(s.writeDeadline()) // reading may have taken longer
	switch {
	case isA[*http.MaxBytesError](err):
		reject(w, http.StatusRequestEntityTooLarge, Failure{Kind: KindInvalid, Text: err.Error()})
	case err != nil:
		reject(w, http.StatusBadRequest, Failure{Kind: KindInvalid, Text: "incomplete request body: " + oneLine(err.Error())})
	}
	r.Body = io.NopCloser(bytes.NewReader(body))
	return err == nil
}

func onSocket(r *http.Request) bool {
	_, ok := r.Context().Value(http.LocalAddrContextKey).(*net.UnixAddr)
	return ok
}
