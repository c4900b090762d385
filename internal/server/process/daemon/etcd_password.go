package daemon

import (
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/hosts/etcd"
)

// etcdPassword returns the password with which this host logs in to etcd, or "" if it needs none.
func (h *host) etcdPassword() string {
	if election, ok := h.election.(*etcd.Election); ok {
		return election.Password()
	}
	return ""
}

// passwordChange returns the line of a reload for a password that is in the file but not yet in use, if any.
func (h *host) passwordChange() []string {
	inUse := h.etcdPassword()
	if inUse == "" {
		return nil
	}
	// The checks report a file that cannot be read.
	if password, err := config.ReadPassword(h.Started.Cluster.Etcd.PasswordFile); err != nil || password == inUse {
		return nil
	}
	return []string{"etcd-password-file: the new password is used as soon as etcd accepts it"}
}
