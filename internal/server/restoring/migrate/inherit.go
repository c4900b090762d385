package migrate

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/disk/diskguard"
	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
	"github.com/zeoraid/raidstorage/internal/state/statedir"
	"github.com/zeoraid/raidstorage/internal/state/statekinds"
)

// Term is the leadership term in which a cluster opens its mirrors.
type Term interface {
	Register(mirror string) raidstorage.Register
}

// InheritInTerm completes the state of a mirror that the leader is about to open. configured names the storages of the server.
func (m Mirror) InheritInTerm(ctx context.Context, term Term, configured []string, logger *slog.Logger) error {
	store, removed := term.Register(m.Name), RemovedMirrors(term, configured)
	err := m.finishAdoption(ctx, logger, func(referrers json.RawMessage) error {
		return notes{statekinds.Referrers: referrers}.addTo(ctx, store, removed)
	})
	if err != nil {
		return err
	}
	if record, err := store.Load(ctx); err != nil {
		return fmt.Errorf("membership record: %w", err)
	} else if record.Epoch > 0 {
		return nil
	}
	beside := m.readBesideData()
	if beside.isNew() {
		return nil
	}
	var state dataState
	former, err := m.formerStore(ctx, term, removed)
	if former != nil {
		state, err = loadDataState(ctx, former)
	} else if err == nil {
		state, err = beside.state(m.IsForced, logger)
	}
	if err != nil {
		return err
	}
	return state.addTo(ctx, store)
}

// RemovedMirrors returns the mirrors that the cluster is known to have had, and that are not among the configured storages.
func RemovedMirrors(term Term, configured []string) []string {
	t, ok := term.(*cluster.Tenure)
	if !ok {
		return nil
	}
	seen := t.SeenMirrors()
	return slices.DeleteFunc(seen, func(name string) bool { return slices.Contains(configured, name) })
}

// formerStore returns the store of the name that m had before it was renamed, or nil. That is the removed mirror
// which has last used one of its backends.
func (m Mirror) formerStore(ctx context.Context, term Term, removed []string) (former raidstorage.Register, _ error) {
	var latest time.Time
	isOwn := func(id string) bool { return slices.Contains(m.Identities(), id) }
	for _, name := range removed {
		store := term.Register(name)
		record, err := store.Load(ctx)
		if _, lost := errors.AsType[*cluster.OlderError](err); lost {
			continue
		} else if err != nil {
			return nil, err
		}
		shares := slices.ContainsFunc(slices.Collect(maps.Values(record.Identities)), isOwn)
		if shares && record.Time.After(latest) {
			former, latest = store, record.Time
		}
	}
	return former, nil
}

// FirstStart is what a standalone server without a membership record has found beside its data files. The zero value
// describes any later start.
type FirstStart struct{ beside besideData }

// InheritStandalone prepares the start of a standalone server, if that is its first.
func (m Mirror) InheritStandalone(ctx context.Context, logger *slog.Logger) (first FirstStart, _ error) {
	if statedir.HasRecord(m.StateDir) {
		return first, nil
	}
	first.beside = m.readBesideData()
	state, err := first.beside.state(m.IsForced, logger)
	if err != nil || state.Notes == nil && state.Marks == (raidstorage.Marks{}) {
		return first, err
	}
	store, err := raidstorage.OpenFileRegister(m.StateDir)
	if err != nil {
		return first, err
	}
	return first, errors.Join(state.addTo(ctx, store), store.Close())
}

// MirroredFile returns the path of a data file that holds data and has belonged to a mirror, or "".
func (f FirstStart) MirroredFile() string {
	for _, b := range f.beside {
		if b.hasNotes && !b.isEmpty {
			return b.path
		}
	}
	return ""
}

// MirroredFile returns what [FirstStart.MirroredFile] would. It changes nothing.
func (m Mirror) MirroredFile() string { return FirstStart{m.readBesideData()}.MirroredFile() }

// Finish completes the start, once the mirror is open.
func (f FirstStart) Finish(logger *slog.Logger) {
	f.beside.removeCopies()
	for _, b := range f.beside {
		_ = diskguard.New(b.path).Release(func() error { // it fails only for a slow disk, on which the write continues
			MarkMirrored(b.path, logger)
			return nil
		})
	}
}
