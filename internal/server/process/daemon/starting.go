package daemon

import (
	"context"
	"time"

	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/internal/base/background"
	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/process/adminctl"
)

// longStart is the time after which a standalone server reports its start on the admin address. After a
// shorter start, an open port still means that the server is ready.
const longStart = 2 * time.Second

// serveStartup answers liveness probes and shows the progress of a long start, until stop is called. stop may be
// called repeatedly. It returns the listener, or nil after a short start. That is still open, because a script that has
// found the port open must not be refused afterwards.
func (d *daemon) serveStartup(ctx context.Context) (stop func() *sharedListener) {
	var shared *sharedListener
	stopServing := background.Go(context.WithoutCancel(ctx), func(ctx context.Context) {
		if d.Started.Admin.Address == nil || backoff.Sleep(ctx, longStart) != nil {
			return
		}
		// Failures are left to the permanent admin API, which meets and reports the same ones.
		token, secure, err := d.adminCredentials()
		if err != nil {
			return
		}
		cfg := admin.Config{Token: token, TLS: secure, Logger: d.logger}
		*opening.Args(&cfg) = adminctl.Process{Identity: identityOf(func() *config.Config { return d.Started }), Startup: &d.startup}
		api, err := admin.New(cfg)
		if err != nil {
			return
		}
		l, err := d.Started.Admin.Listen(ctx)
		if err == nil {
			shared = shareListener(l)
			defer background.Go(ctx, func(context.Context) { _ = api.Serve(shared.borrow()) })()
			<-ctx.Done()
		}
		_ = api.Shutdown(ctx) // it closes the connections at once
	})
	return func() *sharedListener {
		stopServing()
		return shared
	}
}
