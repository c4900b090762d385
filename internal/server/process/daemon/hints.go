package daemon

import (
	"context"
	"log/slog"
	"net"

	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/text/cmdline"
)

// noAdmin is the -admin of hints if the server has no admin API. A command refuses it, whereas without
// the flag it would call whichever server has the default address.
const noAdmin = "none"

// withHints returns a logger that directs the commands in hints to this server.
func withHints(ctx context.Context, logger *slog.Logger, cfg *config.Config) *slog.Logger {
	t := cmdline.Target{Admin: noAdmin, TokenFile: cmdline.Path(cfg.Admin.TokenFile), Config: cmdline.Path(cfg.Path)}
	if cfg.Admin.TLS != nil { // commands need the file to verify the server
		t.AdminConfig, t.TokenFile = t.Config, ""
	}
	switch {
	case cfg.Admin.Address == nil:
	case cfg.Admin.Optional: // another server may have it, and the startup logs hints before it listens
		if l, err := cfg.Admin.Listen(ctx); err == nil {
			t.Admin = hintAddress(*cfg.Admin.Address, l)
			l.Close()
		}
	default:
		t.Admin = hintAddress(*cfg.Admin.Address, nil)
	}
	return cmdline.WithServer(logger, t, len(cfg.Storages) > 1)
}

// AdminAddress returns the address at which a command on this machine reaches a server that listens on a.
func AdminAddress(a config.Address) string { return hintAddress(a, nil) }

// hintAddress returns the -admin with which a command on this machine reaches a. l is its listener, or nil.
func hintAddress(a config.Address, l net.Listener) string {
	if a.Path != "" {
		return cmdline.Path(a.Path)
	}
	if l != nil {
		if bound, ok := l.Addr().(*net.TCPAddr); ok {
			a.Port = bound.Port
		}
	}
	switch a.Host {
	case "", "0.0.0.0", "::": // the last includes IPv4, and works on a machine without ::1
		a.Host = "127.0.0.1"
	}
	return a.String()
}
