package config

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/user"
	"path/filepath"
	"strconv"

	"github.com/zeoraid/raidstorage/internal/server/restoring/migrate"
	"github.com/zeoraid/raidstorage/internal/text/plaintext"
	"github.com/zeoraid/raidstorage/storage"
)

// Migrating describes m, whose backends are all local, for package migrate.
func Migrating(m *Mirror, name string) migrate.Mirror {
	v := migrate.Mirror{Name: name, StateDir: m.StateDir, IsForced: len(m.Force) > 0}
	for _, b := range m.Members {
		if f, ok := b.Kind.(*FileStorage); ok && !f.ReadOnly {
			explain := func(err error) error { return ExplainPermission(f, err) }
			file := migrate.File{Backend: b.Name, Path: f.Path, IsFull: b.Role == storage.RoleFull, Explain: explain}
			v.Files = append(v.Files, file)
		}
	}
	return v
}

// MigratingOn is [Migrating] for one host of a cluster.
func MigratingOn(m *Mirror, host, name string) migrate.Mirror {
	v := Migrating(OnHost(m, host), name)
	v.Identities = func() []string { return m.identities("") }
	return v
}

// Migrating describes the mirrors of a host for package migrate, and names all its storages.
func (c *Config) Migrating() (all []migrate.Mirror, configured []string) {
	for name, m := range Mirrors(c.Storages) {
		all = append(all, MigratingOn(m, c.Cluster.Self, name))
	}
	return all, c.StorageNames()
}

// ExplainPermission adds a remedy to a permission error. The usual cause is that root has created
// the directory on a new disk, or has restored a backup.
func ExplainPermission(f *FileStorage, err error) error {
	if !errors.Is(err, fs.ErrPermission) {
		return err
	}
	owner := strconv.Itoa(os.Geteuid())
	if u, err := user.LookupId(owner); err == nil {
		owner = plaintext.Typed(u.Username) + ":"
	}
	dir := plaintext.Typed(filepath.Dir(f.Path))
	if !mayExist(f.Path) { // an unmounted mount point must remain root's
		return fmt.Errorf("%w; mount its disk. If the disk is new and already mounted, the directory must belong to the server's user; as root, run: chown %s %s", err, owner, dir)
	}
	files := plaintext.Typed(f.Path) + "*"
	if f.BlobDir != "" {
		files += " " + plaintext.Typed(f.BlobDir)
	}
	return fmt.Errorf("%w; the files must belong to the server's user; as root, run: chown %s %s; chown -R %[2]s %[4]s", err, owner, dir, files)
}
