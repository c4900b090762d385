package daemon

import (
	"slices"

	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/internal/access/localuser"
	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/process/adminctl"
)

// IsPrivate reports whether no ZEO address admits every local user. The result can change with the permissions of a socket.
func IsPrivate(zeo config.Server) bool {
	isOpen := func(a config.Address) bool { return a.Path == "" || localuser.CanAllConnect(a.Path) }
	return zeo.TLS != nil || zeo.ClientCertificates || !slices.ContainsFunc(zeo.Addresses, isOpen)
}

// newAdminServer returns an admin server that does not admit the users whom the ZEO addresses keep out.
func (d *daemon) newAdminServer(c admin.Config) (*admin.Server, error) {
	api, err := admin.New(c)
	if err != nil {
		return nil, err
	}
	zeo := d.Started.Server
	hasSocket := slices.ContainsFunc(zeo.Addresses, func(a config.Address) bool { return a.Path != "" })
	if hasSocket || IsPrivate(zeo) { // other servers need not look their callers up
		controlOf(api).RequireOperator(func() bool { return IsPrivate(zeo) })
	}
	return api, nil
}

func controlOf(api *admin.Server) adminctl.Control {
	return opening.Private[*admin.Server]().Control(api)
}
