package running

import (
	"cmp"
	"context"
	"errors"
	"io"
	"log/slog"
	"maps"
	"slices"

	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/internal/inspect/points"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/storage"
)

// resource is something that is closed together with a storage.
type resource struct {
	io.Closer
	storage string
}

// CloseMirrors closes the named mirrors of a standalone server and their jobs, as [Opened.Close] does, and leaves
// the other storages open. The closed mirrors remain only in Storages. No other goroutine may use o meanwhile,
// except for [Opened.Backups]; the maps that it had before are not modified.
func (o *Opened) CloseMirrors(names ...string) error {
	closing := newOpened(nil, nil)
	o.cloneMaps()
	for _, name := range names {
		if s := o.Schedulers[name]; s != nil {
			closing.Schedulers[name] = s
		}
		delete(o.Mirrors, name)
		delete(o.Monitors, name)
		delete(o.Schedulers, name)
	}
	closing.closers, o.closers = partition(o.closers, names)
	closing.storages, o.storages = partition(o.storages, names)
	closing.locks, o.locks = partition(o.locks, names)
	return closing.Close()
}

func (o *Opened) cloneMaps() {
	o.Storages, o.Mirrors, o.backups = maps.Clone(o.Storages), maps.Clone(o.Mirrors), maps.Clone(o.backups)
	o.Monitors, o.Schedulers = maps.Clone(o.Monitors), maps.Clone(o.Schedulers)
}

func partition(all []resource, names []string) (named, others []resource) {
	for _, r := range all {
		if slices.Contains(names, r.storage) {
			named = append(named, r)
		} else {
			others = append(others, r)
		}
	}
	return named, others
}

// ReopenMirrors opens the mirrors that [Opened.CloseMirrors] has closed, as c describes them. It has the same
// precondition, and the errors of [Open]. On error, they all stay closed.
func (o *Opened) ReopenMirrors(ctx context.Context, c *config.Config, logger *slog.Logger, start opening.Start) (err error) {
	logger = cmp.Or(logger, slog.New(slog.DiscardHandler))
	if o.term != nil {
		return &storage.InvalidError{Op: "reopen", Reason: "the mirrors of a cluster open only with a new term"}
	}
	if err := c.CheckBackupLinks(); err != nil {
		return err
	}
	var closed []config.Storage
	var names []string
	for _, v := range c.Storages {
		if _, isMirror := v.Kind.(*config.Mirror); isMirror && o.Storages[v.Name] != nil && o.Mirrors[v.Name] == nil {
			closed, names = append(closed, v), append(names, v.Name)
		}
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, o.CloseMirrors(names...))
		}
	}()
	o.cloneMaps()
	if err := o.reopen(ctx, c, closed, logger, start); err != nil {
		return err
	}
	return o.startAllJobs(c, closed, logger)
}

// reopen replaces closed mirrors in Storages, among the siblings and for the consistent points.
func (o *Opened) reopen(ctx context.Context, c *config.Config, closed []config.Storage, logger *slog.Logger, start opening.Start) error {
	o.siblings.Reopening()
	defer o.siblings.Opened(o.Storages)
	err := o.openStorages(ctx, c, closed, logger, start)
	if err != nil {
		return err
	}
	ends, err := o.endsOf(ctx, closed)
	if err != nil {
		return err
	}
	if o.tracker != nil {
		o.tracker.Restart(ends)
		o.attachTracker(ends)
	}
	return nil
}

// endsOf returns the last transactions of some open storages.
func (o *Opened) endsOf(ctx context.Context, some []config.Storage) (_ points.Point, err error) {
	ends := make(points.Point)
	for _, v := range some {
		if ends[v.Name], err = o.Storages[v.Name].LastTID(ctx); err != nil {
			return nil, &StorageError{Name: v.Name, Err: err}
		}
	}
	return ends, nil
}
