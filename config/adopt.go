package config

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/format/statefile"
	"github.com/zeoraid/raidstorage/internal/mirror/mirrorstate"
	"github.com/zeoraid/raidstorage/internal/text/legacy"
	"github.com/zeoraid/raidstorage/internal/text/plaintext"
	"github.com/zeoraid/raidstorage/storage"
)

// Adoption turns a standalone server into a host of a cluster. The state that package mirrorstate lists moves from the
// state directory to etcd:
//
//  1. Store the marks and the notes, and then the membership record. A leader never finds a record without them.
//  2. Rename the record's file. Until then, the server can continue standalone with all its state, and step 1 is repeated.
//  3. Rename the other files, so that nothing mistakes them for the current state. After a crash, a later term does that.

// adoptedSuffix is appended to the names of the files that were moved to etcd.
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
	for _, m := range mirrors(c.Storages) {
		if m.wasHost() {
			return nil
		}
		dirs = append(dirs, plaintext.Line(absolute(m.StateDir)))
	}
	return &storage.InvalidError{Op: "adopt", Reason: fmt.Sprintf("no membership record of a standalone server in %s; set state-dir in <raidstorage> to the directory that server used, or omit -adopt on a new host that has no data yet", strings.Join(dirs, ", "))}
}

// wasHost reports whether the state directory belongs to a cluster host.
func (m *Mirror) wasHost() bool {
	return pathExists(filepath.Join(m.StateDir, "seen.json")) || pathExists(filepath.Join(m.StateDir, mirrorstate.RecordFile+adoptedSuffix))
}

// Adopt moves a mirror's membership record, marks and notes from its state directory to the cluster's membership store,
// which must not hold the record of a different mirror. If a leader has already used the record, Adopt only
// completes the referrers and renames the local files. It moves nothing if the cluster could not start from the record.
func (c *Config) Adopt(ctx context.Context, mirror string, to raidstorage.Register, logger *slog.Logger) (err error) {
	i := indexOf(c.Storages, mirror)
	if i < 0 {
		return &storage.InvalidError{Op: "adopt", Reason: "there is no mirror " + mirror}
	}
	m, ok := c.Storages[i].Kind.(*Mirror)
	if !ok {
		return &storage.InvalidError{Op: "adopt", Reason: mirror + " is not a mirror"}
	}
	if err := c.checkNoRestore(); err != nil {
		return err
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
	notes, err := m.readNoteFiles(logger)
	if err != nil {
		return err
	}
	stored, err := to.Load(ctx)
	if err != nil {
		return err
	}
	switch {
	case stored.Epoch > 0 && stored.Mirror != record.Mirror:
		return &storage.InvalidError{Op: "adopt", Reason: fmt.Sprintf("the cluster already has a different mirror named %s; if the membership record in %s is obsolete, move that directory away; if the cluster's record is obsolete, rename the cluster, as in <cluster new>, and move the state directories of its other hosts away", mirror, plaintext.Line(m.StateDir))}
	case stored.Epoch == 0 || stored.MovedAt == stored.Epoch || legacy.Moved(stored.Reason):
		// A leader first changes the record. So if the move was its last change, no host has led with
		// it, and this server may have continued standalone since the earlier attempt.
		err = standalone.moveRecord(ctx, record, notes, stored.Epoch+1, from, to, c.Cluster.Self)
	default: // the earlier attempt may have been that of a version which moves no notes
		err = notes.referrers().addTo(ctx, to, nil)
	}
	if err != nil {
		return err
	}
	if err := m.setAside(filepath.Join(m.StateDir, mirrorstate.RecordFile)); err != nil {
		return err
	}
	return m.setAside(m.standaloneFiles()...)
}

// checkNoRestore refuses to adopt backends that may be half restored. The cluster would not find the barrier (rule O3).
func (c *Config) checkNoRestore() error {
	for _, dir := range c.stateDirs() {
		var barrier struct{ ID string }
		text, _ := statefile.ReadFile(filepath.Join(dir, mirrorstate.NoteFile(mirrorstate.Barrier))) // most servers have none
		if json.Unmarshal(text, &barrier) == nil && barrier.ID != "" {
			return &storage.InvalidError{Op: "adopt", Reason: "a restore of the standalone server is unfinished; start it with its previous configuration, and complete the restore first"}
		}
	}
	return nil
}

// standalone returns the mirror with only the backends that a standalone server on host can have
// had.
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

// moveRecord stores the record of the standalone mirror m in the cluster's membership store, with
// the given epoch.
func (m *Mirror) moveRecord(ctx context.Context, record raidstorage.Membership, notes notes, epoch uint64, from *raidstorage.FileRegister, to raidstorage.Register, host string) error {
	// A checkpoint is valid only for its epoch, and epochs restart in the cluster.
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
	if _, err := to.Reserve(ctx, marks, raidstorage.Marks{}); err != nil {
		return err
	}
	if err := notes.replaceIn(ctx, to); err != nil {
		return err
	}
	record.Reason = fmt.Sprintf("moved to the cluster, at epoch %d", record.Epoch)
	record.Interim = true // the backends of the other hosts are empty (rule O11)
	record.Epoch, record.MovedAt, record.Time = epoch, epoch, time.Now().UTC()
	return to.CompareAndSet(ctx, record)
}

// translateIdentities rewrites the identities in record to those that the cluster uses. At least
// one in-sync backend must still have its recorded identity. Otherwise no host could lead, because
// the record would match none of the storages.
func (m *Mirror) translateIdentities(record *raidstorage.Membership, host string) error {
	record.Identities = maps.Clone(record.Identities)
	canLead := len(record.InSync) == 0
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
		canLead = canLead || inSync
		if was != "" {
			v.Host = host
			record.Identities[v.Name] = identity(v, "")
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

// checkStandalone refuses to serve a mirror standalone on a machine that was a cluster host. With
// an outdated configuration file or unit, this server and the cluster would both accept commits.
func (m *Mirror) checkStandalone() error {
	if !m.wasHost() || hasRecord(m.StateDir) {
		return nil
	}
	dir := plaintext.Line(absolute(m.StateDir))
	return &storage.InvalidError{Op: "start standalone server", Reason: fmt.Sprintf("%[1]s belongs to a host of a cluster that may be serving this mirror; use the configuration file with the <cluster> section, or, to leave the cluster permanently, stop all its hosts and run here: mv %[1]s %[1]s.cluster", dir)}
}
