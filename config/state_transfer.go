package config

// A mirror's state follows its data into another membership store. Package mirrorstate lists the kinds of state, and
// says which of them move. Every step here can be repeated after a crash.

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/cluster"
	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/internal/disk/portablefs"
	"github.com/zeoraid/raidstorage/internal/format/statefile"
	"github.com/zeoraid/raidstorage/internal/mirror/mirrorstate"
)

// dataState is the state of a mirror that does not depend on its membership record. It is stored, so it may only
// gain fields.
type dataState struct {
	Marks raidstorage.Marks `json:"marks"`
	Notes notes             `json:"notes,omitempty"`
	Time  time.Time         `json:"time"` // of a copy
	// Standalone means that a standalone server has written the copy, so no cluster is known to have its referrers.
	Standalone bool `json:"standalone,omitempty"`
}

// notes holds the text of notes, by name.
type notes map[string]json.RawMessage

// referrers returns only that note. Of notes of unknown age, it alone is safe to use: the others could raise a false alarm.
func (n notes) referrers() notes {
	if text := n[mirrorstate.Referrers]; text != nil {
		return notes{mirrorstate.Referrers: text}
	}
	return nil
}

// loadDataState reads the state in a cluster's store.
func loadDataState(ctx context.Context, from raidstorage.Register) (s dataState, err error) {
	if s.Marks, err = from.Reserve(ctx, raidstorage.Marks{}, raidstorage.Marks{}); err != nil {
		return s, err
	}
	s.Notes, err = loadNotes(ctx, from)
	return s, err
}

func loadNotes(ctx context.Context, from raidstorage.Register) (notes, error) {
	all := make(notes)
	book, ok := from.(raidstorage.Notebook)
	if !ok {
		return all, nil
	}
	for _, name := range mirrorstate.Notes(mirrorstate.OfData) {
		if text, err := book.ReadNote(ctx, name); err != nil {
			return nil, err
		} else if text != nil {
			all[name] = text
		}
	}
	return all, nil
}

// addTo completes the state in a store.
func (s dataState) addTo(ctx context.Context, to raidstorage.Register) error {
	if s.Marks != (raidstorage.Marks{}) {
		if _, err := to.Reserve(ctx, s.Marks, raidstorage.Marks{}); err != nil {
			return err
		}
	}
	return s.Notes.addTo(ctx, to, nil)
}

// replaceIn writes the notes to a store whose own are outdated.
func (n notes) replaceIn(ctx context.Context, to raidstorage.Register) error {
	book, ok := to.(raidstorage.Notebook)
	if !ok {
		return nil // the mirror keeps no notes there either
	}
	for name, text := range n {
		if err := book.WriteNote(ctx, name, text); err != nil {
			return fmt.Errorf("write the note %q: %w", name, err)
		}
	}
	return nil
}

// addTo writes the notes that a store lacks. Those that it has are newer, but were made without knowledge of n. So its
// referrers gain those of n, except for the storages in settled.
func (n notes) addTo(ctx context.Context, to raidstorage.Register, settled []string) error {
	book, ok := to.(raidstorage.Notebook)
	if !ok {
		return nil
	}
	missing := make(notes)
	for name, text := range n {
		have, err := book.ReadNote(ctx, name)
		switch {
		case err != nil:
		case have == nil:
			missing[name] = text
		case name == mirrorstate.Referrers:
			missing[name], err = mergeReferrers(have, text, settled)
		}
		if err != nil {
			return fmt.Errorf("read the note %q: %w", name, err)
		}
	}
	return missing.replaceIn(ctx, to)
}

func mergeReferrers(newer, older json.RawMessage, settled []string) (json.RawMessage, error) {
	var known, earlier map[string]json.RawMessage
	if err := errors.Join(json.Unmarshal(newer, &known), json.Unmarshal(older, &earlier)); err != nil {
		return nil, err
	}
	all := make(map[string]json.RawMessage)
	for name, entry := range earlier {
		if !slices.Contains(settled, name) {
			all[name] = entry
		}
	}
	maps.Copy(all, known)
	return json.Marshal(all)
}

// readNoteFiles returns the notes that a standalone server has left in the state directory. It leaves out those that
// are unreadable, as that server would, and returns an error if the referrers are among them.
func (m *Mirror) readNoteFiles(logger *slog.Logger) (notes, error) {
	all := make(notes)
	for _, name := range mirrorstate.Notes(mirrorstate.OfRecord, mirrorstate.OfData, mirrorstate.OfFiles) {
		var text json.RawMessage
		path := filepath.Join(m.StateDir, mirrorstate.NoteFile(name))
		switch err := statefile.Read(path, &text); {
		case err != nil && name == mirrorstate.Referrers:
			return nil, fmt.Errorf("%w; it lists the databases that refer to this one; if all of them are configured, delete %s", err, absolute(path))
		case err != nil:
			logger.Warn("cannot read a note of the standalone server", "path", path, "err", err)
		case text != nil:
			all[name] = text
		}
	}
	return all, nil
}

// standaloneFiles returns the files of a standalone server that a host must not keep under their names.
func (m *Mirror) standaloneFiles() []string {
	var names []string
	for _, k := range mirrorstate.Of(mirrorstate.OfRecord, mirrorstate.OfData, mirrorstate.OfFiles, mirrorstate.OfStandalone) {
		names = append(names, k.File)
	}
	return existingFiles(m.StateDir, names...)
}

// setAside durably renames files of the state directory whose contents the cluster now holds.
func (m *Mirror) setAside(paths ...string) error {
	for _, path := range paths {
		if err := os.Rename(path, path+adoptedSuffix); err != nil && !errors.Is(err, os.ErrNotExist) {
			return err
		}
	}
	return portablefs.SyncDir(m.StateDir)
}

// inheritInTerm completes the state of a mirror that the leader is about to open.
func (c *Config) inheritInTerm(ctx context.Context, term Term, name string, m *Mirror, logger *slog.Logger) error {
	ctx, cancel := context.WithTimeout(ctx, defaultCallTimeout)
	defer cancel()
	store, removed := term.Register(name), c.removedMirrors(term)
	err := m.finishAdoption(ctx, logger, func(referrers json.RawMessage) error {
		return notes{mirrorstate.Referrers: referrers}.addTo(ctx, store, removed)
	})
	if err != nil {
		return err
	}
	if record, err := store.Load(ctx); err != nil {
		return fmt.Errorf("membership record: %w", err)
	} else if record.Epoch > 0 {
		return nil
	}
	beside := m.here(c.Cluster.Self).readBesideData()
	if beside.isNew() {
		return nil
	}
	var state dataState
	former, err := m.formerStore(ctx, term, removed)
	if former != nil {
		state, err = loadDataState(ctx, former)
	} else if err == nil {
		state, err = beside.state(len(m.Force) > 0, logger)
	}
	if err != nil {
		return err
	}
	return state.addTo(ctx, store)
}

// removedMirrors returns the mirrors that the cluster is known to have had, and that c lacks.
func (c *Config) removedMirrors(term Term) []string {
	t, ok := term.(*cluster.Tenure)
	if !ok {
		return nil
	}
	seen := opening.Private[*cluster.Runner]().SeenMirrors(t)
	return slices.DeleteFunc(seen, func(name string) bool { return indexOf(c.Storages, name) >= 0 })
}

// formerStore returns the store of the name that m had before it was renamed, or nil. That is the removed mirror
// which has last used one of its backends.
func (m *Mirror) formerStore(ctx context.Context, term Term, removed []string) (former raidstorage.Register, _ error) {
	var latest time.Time
	own := m.identities("")
	for _, name := range removed {
		store := term.Register(name)
		record, err := store.Load(ctx)
		if _, lost := errors.AsType[*cluster.OlderError](err); lost {
			continue
		} else if err != nil {
			return nil, err
		}
		shares := slices.ContainsFunc(slices.Collect(maps.Values(record.Identities)), func(id string) bool { return slices.Contains(own, id) })
		if shares && record.Time.After(latest) {
			former, latest = store, record.Time
		}
	}
	return former, nil
}

// inheritStandalone prepares a first start of a standalone server.
func (m *Mirror) inheritStandalone(ctx context.Context, beside besideData, logger *slog.Logger) error {
	state, err := beside.state(len(m.Force) > 0, logger)
	if err != nil || state.Notes == nil && state.Marks == (raidstorage.Marks{}) {
		return err
	}
	store, err := raidstorage.OpenFileRegister(m.StateDir)
	if err != nil {
		return err
	}
	return errors.Join(state.addTo(ctx, store), store.Close())
}
