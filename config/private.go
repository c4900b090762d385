package config

import (
	"context"
	"errors"
	"log/slog"
	"slices"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/internal/multidb/siblings"
	"github.com/zeoraid/raidstorage/storage"
)

// privateAPI is the result of opening.Private[*Opened].
type privateAPI struct{}

type privateLink = opening.Link[privateAPI]

// Open is [Config.Open] with the server's arguments.
func (privateAPI) Open(ctx context.Context, c *Config, logger *slog.Logger, start opening.Start) (*Opened, error) {
	return c.open(ctx, logger, start)
}

// Storages returns o.Storages, and may be called while mirrors are reopened.
func (privateAPI) Storages(o *Opened) map[string]storage.Storage { return o.current().storages }

// HasRenamed reports whether a state directory of c was last used by a mirror with the given name.
func (privateAPI) HasRenamed(c *Config, mirror string) bool {
	return slices.ContainsFunc(c.stateDirs(), func(dir string) bool { return c.readNote(dir).Mirror == mirror })
}

func startMirror(ctx context.Context, cfg raidstorage.Config, start opening.Start) (*raidstorage.Mirror, error) {
	m, err := opening.Private[*raidstorage.Mirror]().Open(ctx, cfg, start)
	if err != nil {
		return nil, err
	}
	if err := siblings.AddRestored(ctx, cfg.Name, m, start.Origins[cfg.Name].Siblings); err != nil {
		return nil, errors.Join(err, m.Close())
	}
	return m, nil
}
