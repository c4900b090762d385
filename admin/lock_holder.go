package admin

import "net/http"

// hideLockHolders removes the addresses and labels of clients from a status, unless the caller of r may list the clients.
func (s *Server) hideLockHolders(r *http.Request, all []Served) {
	for i := range all {
		if all[i].LockHolder != "" && !s.maySeeClients(r) {
			all[i].LockHolder = ""
		}
	}
}

func (s *Server) maySeeClients(r *http.Request) bool {
	if s.cfg.Token != "" {
		return s.authenticated(r)
	}
	isOpen := !s.requiresCertificate() && s.isPrivate == nil // a call of isPrivate may wait for a disk, and the status must not
	return isOpen || s.isOperator(r)
}
