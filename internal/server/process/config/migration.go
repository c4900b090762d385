package config

import (
	"github.com/zeoraid/raidstorage/internal/state/migrate"
	"github.com/zeoraid/raidstorage/storage"
)

// migrating describes m, whose backends are all local, for package migrate.
func (m *Mirror) migrating(name string) migrate.Mirror {
	v := migrate.Mirror{Name: name, StateDir: m.StateDir, IsForced: len(m.Force) > 0}
	for _, b := range m.Members {
		if f, ok := b.Kind.(*FileStorage); ok && !f.ReadOnly {
			file := migrate.File{Backend: b.Name, Path: f.Path, IsFull: b.Role == storage.RoleFull, Explain: f.explainPermission}
			v.Files = append(v.Files, file)
		}
	}
	return v
}

// migratingOn is migrating for one host of a cluster.
func (m *Mirror) migratingOn(host, name string) migrate.Mirror {
	v := m.here(host).migrating(name)
	v.Identities = func() []string { return m.identities("") }
	return v
}

// Migrating describes the mirrors of a host for package migrate, and names all its storages.
func (privateAPI) Migrating(c *Config) (all []migrate.Mirror, configured []string) {
	for name, m := range mirrors(c.Storages) {
		all = append(all, m.migratingOn(c.Cluster.Self, name))
	}
	return all, c.storageNames()
}
