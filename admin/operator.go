package admin

// An admin port without a token must not open a server whose ZEO addresses keep some local users out. It then
// serves changes and diagnostics only to operators. Each host checks its own callers before it forwards a request.

import (
	"net"
	"net/http"
	"net/netip"
	"strings"
)

func (s control) RequireOperator(isPrivate func() bool) {
	if s.cfg.Token == "" {
		s.isPrivate = isPrivate
	}
}

// isUnauthorized reports whether s requires an operator, and the caller of r is none.
func (s *Server) isUnauthorized(r *http.Request) bool {
	// isPrivate comes last, because it may wait for the disk that the operator wants to disable.
	return s.isPrivate != nil && !s.isOperator(r) && s.isPrivate()
}

// isOperator reports whether the caller of r has the token, a client certificate or access to the admin socket, or
// is root or the server's user on the host that has received r.
func (s *Server) isOperator(r *http.Request) bool {
	switch {
	case onSocket(r), callerOf(r).Certificate != "":
		return true
	case s.cfg.Token != "":
		return s.authenticated(r)
	case forwardedOn(r) != nil:
		return forwardedCallOf(r).Operator
	}
	local, isTCP := r.Context().Value(http.LocalAddrContextKey).(*net.TCPAddr)
	remote, err := netip.ParseAddrPort(r.RemoteAddr)
	return isTCP && err == nil && isRootOrSelf(local.AddrPort(), remote)
}

// isPublic reports whether r changes nothing, and its response has no personal data.
func isPublic(r *http.Request) bool {
	path := r.URL.Path
	switch {
	case r.Method == http.MethodPost:
		return false
	case path == "/":
		view := r.URL.Query().Get("view")
		return view == "" || view == "overview"
	}
	return isMonitoring(r) || path == "/status" || path == identityPath || strings.HasPrefix(path, "/page/")
}

func unauthorizedFailure() *Failure {
	return &Failure{
		Kind: KindForbidden,
		Text: "the admin API accepts this request only from root and the server's user, because access to the ZEO server is restricted",
		Hint: "run the command as one of them on the server's Linux machine, or in its container; otherwise set token-file in <admin>",
	}
}
