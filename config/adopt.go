package config

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/plaintext"
)

// How a server that was alone becomes a host of a cluster. Its record of who is in sync, and the marks of the
// ids that it gave, are in its state directory, and go to etcd. They are renamed there, so that no start
// takes them for the latest again: neither of this host, nor of a server that is alone.

// adoptedSuffix is what the names of the files end with that were moved to etcd.
const adoptedSuffix = ".adopted"

// RecordHereError reports that a state directory contains the membership record of a standalone server. A
// cluster that ignored the record could treat a stale backend as in sync.
type RecordHereError struct{ Mirror, Dir string }

func (e *RecordHereError) Error() string {
	return fmt.Sprintf("mirror %s: %s contains the membership record of a standalone server; to import it into the cluster, run once: zeoraid serve -adopt, with the same -config",
		e.Mirror, plaintext.Line(e.Dir))
}

// Alone returns the mirrors for which this machine has the membership record of a standalone server.
func (c *Config) Alone() (all []Storage) {
	for _, v := range c.Storages {
		if m, ok := v.Kind.(*Mirror); ok && hasRecord(m.StateDir) {
			all = append(all, v)
		}
	}
	return all
}

// WasAdopted returns nil if this machine is already a host of the cluster, which explains why there is no
// membership record to adopt. Otherwise it returns an error: adoption was requested, but the configured
// state directories are not those of the standalone server.
func (c *Config) WasAdopted() error {
	var dirs []string
	for _, v := range c.Storages {
		m, ok := v.Kind.(*Mirror)
		if ok && m.wasHost() {
			return nil
		}
		if ok {
			dirs = append(dirs, plaintext.Line(absolute(m.StateDir)))
		}
	}
	return &raidstorage.InvalidError{Op: "adopt", Reason: fmt.Sprintf("no membership record of a standalone server in %s; set state-dir in <raidstorage> to the directory that server used, or omit -adopt on a new host", strings.Join(dirs, ", "))}
}

// wasHost tells whether the state directory is of a host of a cluster.
func (m *Mirror) wasHost() bool {
	return pathExists(filepath.Join(m.StateDir, "seen.json")) || pathExists(filepath.Join(m.StateDir, "membership.json"+adoptedSuffix))
}

// Adopt moves a mirror's membership record from its state directory to the cluster's membership store,
// which must not hold the record of a different mirror. If the record has already been moved, Adopt only
// renames the local files. It moves nothing if the cluster could not start from the record.
func (c *Config) Adopt(ctx context.Context, mirror string, to raidstorage.Register, logger *slog.Logger) (err error) {
	i := indexOf(c.Storages, mirror)
	if i < 0 {
		return &raidstorage.InvalidError{Op: "adopt", Reason: "there is no mirror " + mirror}
	}
	m, ok := c.Storages[i].Kind.(*Mirror)
	if !ok {
		return &raidstorage.InvalidError{Op: "adopt", Reason: mirror + " is not a mirror"}
	}
	standalone := m.standalone(c.Cluster.Self)
	if err := standalone.recordNewBlobDirs(ctx, logger); err != nil {
		return err
	}
	from, err := raidstorage.OpenFileRegister(m.StateDir)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, from.Close()) }()
	record, err := from.Load(ctx)
	if err != nil {
		return err
	}
	there, err := to.Load(ctx)
	if err != nil {
		return err
	}
	switch {
	case there.Epoch > 0 && there.Mirror != record.Mirror:
		return &raidstorage.InvalidError{Op: "adopt", Reason: fmt.Sprintf("the cluster already has a different mirror named %s; if the membership record in %s is obsolete, move that directory away; if the cluster's record is obsolete, rename the cluster, as in <cluster new>, and move the state directories of its other hosts away", mirror, plaintext.Line(m.StateDir))}
	case there.Epoch == 0 || strings.HasPrefix(there.Reason, movedReason):
		// Who leads changes the record first. So nobody has led by one that was moved, and this server may
		// have gone on alone since then.
		if err := standalone.moveRecord(ctx, record, there.Epoch+1, from, to, c.Cluster.Self); err != nil {
			return err
		}
	}
	return m.retireRecord()
}

// standalone is the mirror with the members that a server alone on this host can have had.
func (m *Mirror) standalone(host string) *Mirror {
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

// movedReason begins the reason of a record that was moved.
const movedReason = "moved to the cluster"

// moveRecord gives the record of m, which is alone, to a register of the cluster as that of an epoch.
func (m *Mirror) moveRecord(ctx context.Context, record raidstorage.Membership, epoch uint64, from *raidstorage.FileRegister, to raidstorage.Register, host string) error {
	// What was noted counts for its epoch only, and epochs begin again.
	if note, err := from.Noted(ctx); err != nil {
		return err
	} else if note.Epoch == record.Epoch && note.Last.TID > 0 {
		record.Last = &note.Last
	}
	if err := m.translateIdentities(&record, host); err != nil {
		return err
	}
	marks, err := from.Reserve(ctx, raidstorage.Marks{}, raidstorage.Marks{})
	if err != nil {
		return err
	}
	if _, err := to.Reserve(ctx, marks, raidstorage.Marks{}); err != nil { // first: a record needs its marks
		return err
	}
	record.Reason = fmt.Sprintf("%s, at epoch %d", movedReason, record.Epoch)
	record.Epoch, record.Time = epoch, time.Now().UTC()
	return to.CompareAndSet(ctx, record)
}

// translateIdentities has record call the members of m what the cluster calls them. At least one that is whole must be
// where it was: else no host could lead, as all would have other storages than the record knows.
func (m *Mirror) translateIdentities(record *raidstorage.Membership, host string) error {
	record.Identities = maps.Clone(record.Identities)
	found := len(record.InSync) == 0
	var others []string
	for _, v := range m.Members {
		was, now := record.Identities[v.Name], identity(v, m.StateDir)
		inSync := slices.Contains(record.InSync, v.Name)
		if was != "" && was != now {
			if inSync {
				others = append(others, fmt.Sprintf("%s was %s, and is %s now", v.Name, plaintext.Line(was), plaintext.Line(now)))
			}
			continue
		}
		found = found || inSync
		if was != "" {
			v.Host = host
			record.Identities[v.Name] = identity(v, "")
		}
	}
	if found {
		return nil
	}
	if len(others) == 0 {
		others = []string{"the in-sync backends were " + strings.Join(record.InSync, ", ")}
	}
	return &raidstorage.InvalidError{Op: "adopt", Reason: fmt.Sprintf("no backend of this host is in sync according to the membership record in %s: %s; configure one of them with its previous name and paths",
		plaintext.Line(m.StateDir), strings.Join(others, "; "))}
}

// retireRecord renames the files of a record that the cluster has. The record goes last: by it a start knows that
// this is not done.
func (m *Mirror) retireRecord() error {
	for _, name := range []string{"marks.json", "acknowledged.json", "membership.json"} {
		path := filepath.Join(m.StateDir, name)
		if err := os.Rename(path, path+adoptedSuffix); err != nil && !errors.Is(err, os.ErrNotExist) {
			return err
		}
	}
	dir, err := os.Open(m.StateDir)
	if err != nil {
		return err
	}
	return errors.Join(dir.Sync(), dir.Close())
}

// checkStandalone refuses to serve a mirror alone that a cluster serves, as this machine was a host of it: an old
// configuration file, or unit, would have both take commits.
func (m *Mirror) checkStandalone() error {
	if !m.wasHost() || hasRecord(m.StateDir) {
		return nil
	}
	dir := plaintext.Line(absolute(m.StateDir))
	return &raidstorage.InvalidError{Op: "start standalone server", Reason: fmt.Sprintf("%[1]s belongs to a host of a cluster that may be serving this mirror; use the configuration file with the <cluster> section, or, to leave the cluster permanently, stop all its hosts and run here: mv %[1]s %[1]s.cluster", dir)}
}
