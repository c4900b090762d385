package running

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/restoring/migrate"
	"github.com/zeoraid/raidstorage/internal/state/statedir"
	"github.com/zeoraid/raidstorage/internal/text/plaintext"
	"github.com/zeoraid/raidstorage/storage"
)

// RecordHereError reports that a state directory contains the membership record of a standalone server. A
// cluster that ignored the record could treat a stale backend as in sync.
type RecordHereError struct{ Mirror, Dir string }

func (e *RecordHereError) Error() string {
	return fmt.Sprintf("mirror %s: %s contains the membership record of a standalone server; to import it into the cluster, run once: zeoraid serve -adopt, with the same -config",
		e.Mirror, plaintext.Line(e.Dir))
}

// Alone returns the mirrors for which this machine has the membership record of a standalone server.
func Alone(c *config.Config) (all []config.Storage) {
	for _, v := range c.Storages {
		if m, ok := v.Kind.(*config.Mirror); ok && statedir.HasRecord(m.StateDir) {
			all = append(all, v)
		}
	}
	return all
}

// WasAdopted returns nil if this machine is already a host of the cluster, which explains why there is no
// membership record to adopt. Otherwise it returns an error: adoption was requested, but the configured
// state directories are not those of the standalone server.
func WasAdopted(c *config.Config) error {
	var dirs []string
	for _, m := range config.Mirrors(c.Storages) {
		if migrate.WasHost(m.StateDir) {
			return nil
		}
		dirs = append(dirs, plaintext.Line(osfile.Absolute(m.StateDir)))
	}
	return &storage.InvalidError{Op: "adopt", Reason: fmt.Sprintf("no membership record of a standalone server in %s; set state-dir in <raidstorage> to the directory that server used, or omit -adopt on a new host that has no data yet", strings.Join(dirs, ", "))}
}

// Adopt moves a mirror's membership record, marks and notes from its state directory to the cluster's membership store,
// which must not hold the record of a different mirror. If a leader has already used the record, Adopt only
// completes the referrers and renames the local files. It moves nothing if the cluster could not start from the record.
func Adopt(ctx context.Context, c *config.Config, mirror string, to raidstorage.Register, logger *slog.Logger) error {
	i := config.IndexOf(c.Storages, mirror)
	if i < 0 {
		return &storage.InvalidError{Op: "adopt", Reason: "there is no mirror " + mirror}
	}
	m, ok := c.Storages[i].Kind.(*config.Mirror)
	if !ok {
		return &storage.InvalidError{Op: "adopt", Reason: mirror + " is not a mirror"}
	}
	if err := migrate.CheckNoRestore(c.StateDirs()); err != nil {
		return err
	}
	standalone := asStandalone(m, c.Cluster.Self)
	if err := recordNewBlobDirs(ctx, standalone, logger); err != nil {
		return err
	}
	translate := func(record *raidstorage.Membership) error {
		return translateIdentities(standalone, record, c.Cluster.Self)
	}
	return config.MigratingOn(m, c.Cluster.Self, mirror).Adopt(ctx, to, translate, logger)
}

// asStandalone returns the mirror with only the backends that a standalone server on host can have
// had.
func asStandalone(m *config.Mirror, host string) *config.Mirror {
	v := *m
	v.Members = nil
	for _, backend := range m.Members {
		if backend.Host == host {
			backend.Host = ""
			v.Members = append(v.Members, backend)
		}
	}
	return &v
}

// translateIdentities rewrites the identities in record to those that the cluster uses. At least
// one in-sync backend must still have its recorded identity. Otherwise no host could lead, because
// the record would match none of the storages.
func translateIdentities(m *config.Mirror, record *raidstorage.Membership, host string) error {
	record.Identities = maps.Clone(record.Identities)
	canLead := len(record.InSync) == 0
	var others []string
	for _, v := range m.Members {
		was, now := record.Identities[v.Name], config.BackendIdentity(v, m.StateDir)
		inSync := slices.Contains(record.InSync, v.Name)
		if was != "" && was != now {
			if inSync {
				others = append(others, fmt.Sprintf("%s was %s, and is %s now", v.Name, plaintext.Line(was), plaintext.Line(now)))
			}
			continue
		}
		canLead = canLead || inSync
		if was != "" {
			v.Host = host
			record.Identities[v.Name] = config.BackendIdentity(v, "")
		}
	}
	if canLead {
		return nil
	}
	if len(others) == 0 {
		others = []string{"the in-sync backends were " + strings.Join(record.InSync, ", ")}
	}
	return &storage.InvalidError{Op: "adopt", Reason: fmt.Sprintf("no backend of this host is in sync according to the membership record in %s: %s; configure one of them with its previous name and paths",
		plaintext.Line(m.StateDir), strings.Join(others, "; "))}
}
