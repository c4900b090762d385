// Package adminctl declares what the server process may change in an admin.Server, and other programs may not.
package adminctl

import (
	"context"
	"net"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/base/progress"
	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
	"github.com/zeoraid/raidstorage/internal/server/process/autopack"
	"github.com/zeoraid/raidstorage/internal/server/setup/serverid"
	"github.com/zeoraid/raidstorage/monitor"
)

// Control changes one admin.Server.
type Control interface {
	// RequireOperator admits only operators while isPrivate returns true, unless the server has a token. It must
	// precede the server's Serve and Lead.
	RequireOperator(isPrivate func() bool)
	// SetOpen adds a mirror, or replaces a closed one. What the server has learned about its data no longer holds.
	SetOpen(name string, m *raidstorage.Mirror, disks *monitor.Monitor, scheduler *autopack.Scheduler)
	// SetClosed reports a mirror as failed, with the current result of why. It cancels the mirror's operations,
	// and waits for them until ctx is done.
	SetClosed(ctx context.Context, name string, why func() string) error
	// Remove forgets a mirror. It cancels the mirror's operations, and waits for them until ctx is done.
	Remove(ctx context.Context, name string) error
	// SetStateDirs replaces admin.Config.StateDirs.
	SetStateDirs(dirs map[string]string)
}

// Process is the hidden part of an admin.Config, which only the server process sets. Each field is optional.
type Process struct {
	// DialLeader returns an authenticated connection to admin.Server.ServeForwarded on leader, for a standby's
	// requests. If it is nil or returns [errors.ErrUnsupported], they are not forwarded.
	DialLeader func(ctx context.Context, leader cluster.Leader) (net.Conn, error)
	// Startup lists the long tasks of a start. A cluster's host shows them while it takes over.
	// Without a cluster, the admin server reports that the process is starting.
	Startup *progress.Board
	// Identity answers GET /identity.
	Identity func() serverid.Identity
}
