package running

import (
	"cmp"
	"context"
	"log/slog"
	"slices"
	"strings"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/storage"
)

// Reload applies the configuration new to the mirrors of o. old is the configuration that they currently
// use. Either all changes are applied or none is. If dryRun is set, Reload only checks them. It always
// returns the difference.
//
// Reload returns a [*storage.InvalidError] that lists the changes that cannot be applied to a running
// server. Other errors come from [raidstorage.Mirror.Change], which does not wait for a running pack,
// resync or verification.
func (o *Opened) Reload(ctx context.Context, old, new *config.Config, logger *slog.Logger, dryRun bool) (config.Difference, error) {
	logger = cmp.Or(logger, slog.New(slog.DiscardHandler))
	d := config.Diff(old, new)
	if len(d.Fixed) > 0 {
		return d, &storage.InvalidError{Op: "reload", Reason: strings.Join(d.Fixed, "; ")}
	}
	err := new.CheckSites()
	if err == nil && d.Mirror != "" {
		err = o.reloadMirror(ctx, d.Mirror, old, new, logger.With("storage", d.Mirror), dryRun)
	}
	if err == nil && !dryRun && o.siblings != nil {
		o.siblings.Declare(new.SiteMap())
	}
	if err == nil && !dryRun && o.term != nil {
		o.backends.setHosts(new.Cluster.Hosts)
	}
	return d, err
}

func (o *Opened) reloadMirror(ctx context.Context, name string, old, new *config.Config, logger *slog.Logger, dryRun bool) error {
	m := o.Mirrors[name]
	from, isMirror := old.Storages[config.IndexOf(old.Storages, name)].Kind.(*config.Mirror)
	to, both := new.Storages[config.IndexOf(new.Storages, name)].Kind.(*config.Mirror)
	if m == nil || !isMirror || !both {
		return &storage.InvalidError{Op: "reload", Reason: "mirror " + name + " was not opened"}
	}
	var cfg raidstorage.Config
	var err error
	if o.term != nil {
		cfg, err = configWithHosts(new, o, to, name, logger)
	} else {
		cfg, err = MirrorConfig(to, name, logger)
	}
	if err != nil {
		return err
	}
	c := changeOf(to, from, cfg)
	if err := new.CheckBackupLinks(); err != nil {
		return err
	}
	if err := to.PackSchedule.Validate(); err != nil {
		return err
	}
	backups, err := backupJobs(to)
	if err != nil {
		return err
	}
	if _, err := m.Plan(c); err != nil || dryRun {
		return explainRefusal(to, err, name, m, from, c)
	}
	if err := m.Change(ctx, c); err != nil {
		return err
	}
	if o.term == nil { // a host notes the backends that it exports, which change only by a restart
		new.NoteServerDir(logger)
	}
	o.spools[name].configure(new, name)
	o.Monitors[name].SetLeastFree(to.LeastFree)
	o.Monitors[name].SetProgram(to.OnEvent)
	o.backups[name].Replace(backups)
	o.siblingsOf(new.Storages[config.IndexOf(new.Storages, name)])
	return o.Schedulers[name].Set(to.PackSchedule)
}

// changeOf returns the change that turns the mirror from into m, whose configuration is cfg.
func changeOf(m *config.Mirror, from *config.Mirror, cfg raidstorage.Config) raidstorage.Change {
	c := raidstorage.Change{Backends: cfg.Backends, WriteQuorum: cfg.WriteQuorum, StartQuorum: cfg.StartQuorum,
		CountStale: countsStale(m), ReadPolicy: cfg.ReadPolicy, Timeouts: cfg.Timeouts, NoWait: true}
	// These resources stay in use until the backends of both configurations have been replaced.
	var used []string
	for _, v := range from.Members {
		if config.IndexOf(m.Members, v.Name) >= 0 {
			used = append(used, config.ExclusiveResources(v)...)
		}
	}
	for i, v := range m.Members {
		k := config.IndexOf(from.Members, v.Name)
		switch {
		case k < 0:
		case config.SameStorage(from.Members[k], v):
			c.Backends[i].Open = nil // keep the open storage
		case v.Host != "", // a host exports one storage under each name
			slices.ContainsFunc(config.ExclusiveResources(v), func(place string) bool { return slices.Contains(used, place) }):
			c.InPlace = append(c.InPlace, v.Name)
		}
	}
	return c
}
