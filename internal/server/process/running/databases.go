package running

// A reload adds mirrors in two steps. They open apart from the served ones, which can take long, and then join them.
// In a cluster they are closed instead, and the next term opens all.

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"maps"
	"slices"

	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/internal/replica/openargs"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/hosts/remote"
)

// OpenApart opens the mirrors of c that o lacks, and does not change o. The result has only Storages. They have no
// backups or scheduled packs, and an interrupted pack waits. The caller must close the result, or pass it to Join.
// exporters is as for [OpenTerm], or nil on a standalone server.
func (o *Opened) OpenApart(
	ctx context.Context, c *config.Config, exporters map[string]*remote.Exporter, logger *slog.Logger, start opening.Start,
) (*Opened, error) {
	if err := errors.Join(c.CheckSites(), c.CheckBackupLinks()); err != nil {
		return nil, err
	}
	apart, added := newOpened(o.term, exporters), o.lacking(c)
	apart.siblings, apart.idleTurns = o.siblings, o.idleTurns
	for _, v := range added {
		apart.spools[v.Name] = new(spool)
	}
	ctx = openargs.With(ctx, func(a *openargs.Args) { a.Disks = cmp.Or(a.Disks, &o.disks) })
	if err := apart.openStorages(ctx, c, added, logger, start); err != nil {
		return nil, errors.Join(err, apart.Close())
	}
	return apart, nil
}

func (o *Opened) lacking(c *config.Config) []config.Storage {
	served := o.current().storages
	return slices.DeleteFunc(slices.Clone(c.Storages), func(v config.Storage) bool { return served[v.Name] != nil })
}

// Join moves the result of OpenApart into o, which is standalone, and starts the jobs of those mirrors. It has the
// precondition of [Opened.CloseMirrors]. After an error, the caller must close them in o, and call Forget.
func (o *Opened) Join(ctx context.Context, apart *Opened, c *config.Config, logger *slog.Logger) error {
	added := o.lacking(c)
	o.storages = append(o.storages, apart.storages...)
	o.locks = append(o.locks, apart.locks...)
	ends, err := apart.endsOf(ctx, added)
	if err == nil && o.tracker == nil {
		err = o.trackOnlyMirror(ctx)
	}
	if err != nil {
		return err
	}
	o.cloneMaps()
	maps.Copy(o.Storages, apart.Storages)
	maps.Copy(o.backups, apart.backups)
	maps.Copy(o.spools, apart.spools)
	o.siblings.Reopening()
	o.siblings.Declare(c.SiteMap()) // first, or the mirrors would join the undeclared ones, which would lose their points
	o.tracker.Add(ends)
	o.attachTracker(ends)
	o.siblings.Opened(o.Storages)
	return o.startAllJobs(c, added, logger)
}

// Forget drops closed mirrors from o, and gives it the sites of c, which lacks them. It has the precondition of
// [Opened.CloseMirrors].
func (o *Opened) Forget(c *config.Config, names []string) {
	o.cloneMaps()
	for _, name := range names {
		delete(o.Storages, name)
		delete(o.backups, name)
		delete(o.spools, name)
	}
	if o.tracker != nil {
		o.tracker.Remove(names...) // before they are undeclared; see Join
	}
	o.siblings.Reopening()
	o.siblings.Declare(c.SiteMap())
	o.siblings.Opened(o.Storages)
	o.publish()
}
