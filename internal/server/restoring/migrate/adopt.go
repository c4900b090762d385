package migrate

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/disk/portablefs"
	"github.com/zeoraid/raidstorage/internal/format/statefile"
	"github.com/zeoraid/raidstorage/internal/state/statekinds"
	"github.com/zeoraid/raidstorage/internal/text/legacy"
	"github.com/zeoraid/raidstorage/internal/text/plaintext"
	"github.com/zeoraid/raidstorage/storage"
)

// Adoption turns a standalone server into a host of a cluster. The state that package statekinds lists moves from the
// state directory to etcd:
//
//  1. Store the marks and the notes, and then the membership record. A leader never finds a record without them.
//  2. Rename the record's file. Until then, the server can continue standalone with all its state, and step 1 is repeated.
//  3. Rename the other files, so that nothing mistakes them for the current state. After a crash, a later term does that.

// adoptedSuffix is appended to the names of the files that were moved to etcd.
const adoptedSuffix = ".adopted"

// WasHost reports whether a state directory belongs to a cluster host.
func WasHost(stateDir string) bool {
	mayExist := func(name string) bool { return osfile.MayExist(filepath.Join(stateDir, name)) }
	return mayExist("seen.json") || mayExist(statekinds.RecordFile+adoptedSuffix)
}

// Translator rewrites the identities in the record of a standalone server to those that the cluster uses. It fails if the
// cluster could not start from the record.
type Translator func(*raidstorage.Membership) error

// Adopt moves the state of m from its state directory to its store in the cluster.
func (m Mirror) Adopt(ctx context.Context, to raidstorage.Register, translate Translator, logger *slog.Logger) (err error) {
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
		return &storage.InvalidError{Op: "adopt", Reason: fmt.Sprintf("the cluster already has a different mirror named %s; "+
			"if the membership record in %s is obsolete, move that directory away; "+
			"if the cluster's record is obsolete, rename the cluster, as in <cluster new>, "+
			"and move the state directories of its other hosts away", m.Name, plaintext.Line(m.StateDir))}
	case stored.Epoch == 0 || stored.MovedAt == stored.Epoch || legacy.Moved(stored.Reason):
		// A leader first changes the record. So if the move was its last change, no host has led with
		// it, and this server may have continued standalone since the earlier attempt.
		err = moveRecord(ctx, record, notes, stored.Epoch+1, from, to, translate)
	default: // the earlier attempt may have been that of a version which moves no notes
		err = notes.referrers().addTo(ctx, to, nil)
	}
	if err != nil {
		return err
	}
	if err := m.setAside(filepath.Join(m.StateDir, statekinds.RecordFile)); err != nil {
		return err
	}
	return m.setAside(m.standaloneFiles()...)
}

// CheckNoRestore refuses to adopt backends that may be half restored. The cluster would not find the barrier (rule O3).
func CheckNoRestore(stateDirs []string) error {
	for _, dir := range stateDirs {
		var barrier struct{ ID string }
		text, _ := statefile.ReadFile(filepath.Join(dir, statekinds.NoteFile(statekinds.Barrier))) // most servers have none
		if json.Unmarshal(text, &barrier) == nil && barrier.ID != "" {
			return &storage.InvalidError{Op: "adopt", Reason: "a restore of the standalone server is unfinished; start it with its previous configuration, and complete the restore first"}
		}
	}
	return nil
}

// moveRecord stores the record of a standalone server in the cluster's membership store, with
// the given epoch.
func moveRecord(
	ctx context.Context, record raidstorage.Membership, notes notes, epoch uint64,
	from *raidstorage.FileRegister, to raidstorage.Register, translate Translator,
) error {
	// A checkpoint is valid only for its epoch, and epochs restart in the cluster.
	if note, err := from.Noted(ctx); err != nil {
		return err
	} else if note.Epoch == record.Epoch && note.Last.TID > 0 {
		record.Last = &note.Last
	}
	if err := translate(&record); err != nil {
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

// readNoteFiles returns the notes that a standalone server has left in the state directory. It leaves out those that
// are unreadable, as that server would, and returns an error if the referrers are among them.
func (m Mirror) readNoteFiles(logger *slog.Logger) (notes, error) {
	all := make(notes)
	for _, name := range statekinds.Notes(statekinds.OfRecord, statekinds.OfData, statekinds.OfFiles) {
		var text json.RawMessage
		path := filepath.Join(m.StateDir, statekinds.NoteFile(name))
		switch err := statefile.Read(path, &text); {
		case err != nil && name == statekinds.Referrers:
			return nil, fmt.Errorf("%w; it lists the databases that refer to this one; if all of them are configured, delete %s",
				err, osfile.Absolute(path))
		case err != nil:
			logger.Warn("cannot read a note of the standalone server", "path", path, "err", err)
		case text != nil:
			all[name] = text
		}
	}
	return all, nil
}

// standaloneFiles returns the files of a standalone server that a host must not keep under their names.
func (m Mirror) standaloneFiles() []string {
	var names []string
	for _, k := range statekinds.Of(statekinds.OfRecord, statekinds.OfData, statekinds.OfFiles, statekinds.OfStandalone) {
		names = append(names, k.File)
	}
	return osfile.Existing(m.StateDir, names...)
}

// setAside durably renames files of the state directory whose contents the cluster now holds.
func (m Mirror) setAside(paths ...string) error {
	for _, path := range paths {
		if err := os.Rename(path, path+adoptedSuffix); err != nil && !errors.Is(err, os.ErrNotExist) {
			return err
		}
	}
	return portablefs.SyncDir(m.StateDir)
}
