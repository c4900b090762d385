package config

import (
	"github.com/zeoraid/raidstorage/internal/state/migrate"
	"github.com/zeoraid/raidstorage/storage"
)

// migrating describes m for package migrate. host is empty on a standalone server.
func (m *Mirror) migrating(name, host string) migrate.Mirror {
	v := migrate.Mirror{Name: name, StateDir: m.StateDir, IsForced: len(m.Force) > 0}
	v.Identities = func() []string { return m.identities("") }
	local := m
	if host != "" {
		local = m.here(host)
	}
	for _, b := range local.Members {
		if f, ok := b.Kind.(*FileStorage); ok && !f.ReadOnly {
			file := migrate.File{Backend: b.Name, Path: f.Path, IsFull: b.Role == storage.RoleFull, Explain: f.explainPermission}
			v.Files = append(v.Files, file)
		}
	}
	return v
}

// Migrating describes the mirrors of a host for package migrate, and names all its storages.
func (privateAPI) Migrating(c *Config) (all []migrate.Mirror, configured []string) {
	for name, m := range mirrors(c.Storages) {
		all = append(all, m.migrating(name, c.Cluster.Self))
	}
	return all, c.storageNames()
}
