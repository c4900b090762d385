package running

// A standalone start, a takeover, a reload and the end of a restore all open their storages with openStorages.

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"maps"
	"sync"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/internal/inspect/siblings"
	"github.com/zeoraid/raidstorage/internal/replica/openargs"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/restoring/migrate"
	"github.com/zeoraid/raidstorage/internal/services/backups"
	"github.com/zeoraid/raidstorage/storage"
)

// openFunc opens a storage.
type openFunc = func(context.Context) (storage.Storage, error)

// published holds the maps of an [Opened] for the goroutines that run while mirrors are opened or closed. It is immutable.
type published struct {
	storages map[string]storage.Storage
	backups  map[string]*backups.Set
	spools   map[string]*spool
}

func (o *Opened) publish() {
	for _, set := range o.backups {
		set.Related.Store(len(o.backups) > 1)
	}
	o.published.Store(&published{maps.Clone(o.Storages), maps.Clone(o.backups), maps.Clone(o.spools)})
}

func (o *Opened) current() *published { return cmp.Or(o.published.Load(), &published{}) }

// openAll opens all storages of c in a new Opened, and returns it. On error, none is left open.
func (o *Opened) openAll(ctx context.Context, c *config.Config, logger *slog.Logger, start opening.Start) (*Opened, error) {
	if err := c.CheckSites(); err != nil {
		return nil, err
	}
	for _, v := range c.Storages {
		if o.spools[v.Name] != nil {
			return nil, &StorageError{Name: v.Name, Err: &storage.InvalidError{Op: "configuration", Reason: "two storages have this name"}}
		}
		o.spools[v.Name] = new(spool)
	}
	o.siblings = newSiblings(c, logger)
	err := o.openStorages(ctx, c, c.Storages, logger, start)
	if err == nil {
		o.trackPoints(ctx, c.Storages)
		o.joinSiblings(c, logger)
		err = o.startAllJobs(c, c.Storages, logger)
	}
	if err != nil {
		return nil, errors.Join(err, o.Close())
	}
	return o, nil
}

// openStorages opens some storages of c. It does so concurrently, because after the loss of a machine each mirror
// waits for its backend there. It returns a [*FailedError] with the error of each storage that has
// one. The caller must then close the others.
func (o *Opened) openStorages(
	ctx context.Context, c *config.Config, some []config.Storage, logger *slog.Logger, start opening.Start,
) error {
	attempts := make([]struct {
		open    openFunc
		storage storage.Storage
		err     error
	}, len(some))
	for i, v := range some { // a fault of the configuration opens nothing
		open, err := o.opener(c, v, logger.With("storage", v.Name), start)
		if err != nil {
			return &FailedError{Storages: []*StorageError{{Name: v.Name, Err: err}}}
		}
		attempts[i].open = open
	}
	ctx = openargs.With(ctx, func(a *openargs.Args) { a.Disks = cmp.Or(a.Disks, &o.disks) })
	var group sync.WaitGroup
	for i := range attempts {
		a := &attempts[i]
		group.Go(func() { a.storage, a.err = a.open(ctx) })
	}
	group.Wait()
	var failed []*StorageError
	for i, a := range attempts {
		name := some[i].Name
		if a.err != nil {
			failed = append(failed, &StorageError{Name: name, Err: a.err})
			continue
		}
		o.Storages[name], o.storages = a.storage, append(o.storages, resource{a.storage, name})
		if m, ok := a.storage.(*raidstorage.Mirror); ok {
			o.spools[name].mirror.Store(m)
		}
	}
	if failed != nil {
		return &FailedError{Storages: failed}
	}
	return nil
}

// opener returns a function that opens a served storage. Such functions may run concurrently.
func (o *Opened) opener(c *config.Config, v config.Storage, logger *slog.Logger, start opening.Start) (open openFunc, err error) {
	o.spools[v.Name].configure(c, v.Name)
	if _, isMirror := v.Kind.(*config.Mirror); !isMirror && o.term != nil {
		return nil, &storage.InvalidError{Op: "configuration", Reason: "storage " + v.Name + " is not a mirror"}
	}
	switch k := v.Kind.(type) {
	case *config.ZEOClient:
		return func(ctx context.Context) (storage.Storage, error) { return openWaiting(ctx, k, logger) }, nil
	case *config.Mirror:
		open, err = o.mirrorOpener(c, v, k, logger, start)
	default:
		open, err = opener(v, nil, logger, tempDirs(v))
	}
	if err != nil || o.term != nil { // a host owns its files for longer than a term; see Export
		return open, err
	}
	return o.owningFiles(open, v, logger), nil
}

func (o *Opened) mirrorOpener(
	c *config.Config, v config.Storage, k *config.Mirror, logger *slog.Logger, start opening.Start,
) (openFunc, error) {
	backupSet, err := o.prepareBackups(v.Name, k, logger)
	if err != nil {
		return nil, err
	}
	var cfg raidstorage.Config
	if o.term != nil {
		cfg, err = termConfig(c, o, k, v.Name, o.term, logger)
	} else {
		cfg, err = MirrorConfig(k, v.Name, logger)
	}
	if err != nil {
		return nil, err
	}
	backupSet.Attach(&cfg)
	siblings.Configure(&cfg, o.siblingsOf(v))
	start.TempDirs, start.IdleTurns = o.spools[v.Name].dirs, o.idleTurns
	if o.term == nil {
		return standaloneOpener(k, v.Name, cfg, start), nil
	}
	here := config.MigratingOn(k, c.Cluster.Self, v.Name)
	if store, ok := cfg.Membership.(migrate.TermStore); ok && len(here.Files) > 0 {
		copying := migrate.NewCopyingStore(store, here, logger)
		cfg.Membership, o.stores = copying, append(o.stores, resource{copying, v.Name})
	}
	return func(ctx context.Context) (storage.Storage, error) {
		bounded, cancel := context.WithTimeout(ctx, config.DefaultCallTimeout)
		defer cancel()
		if err := here.InheritInTerm(bounded, o.term, c.StorageNames(), logger); err != nil {
			return nil, err
		}
		return startMirror(ctx, cfg, start)
	}, nil
}

// owningFiles wraps open with the care that a standalone server takes of the files of v: it locks the temp-dir,
// removes leftovers, and rescues a deleted data file.
func (o *Opened) owningFiles(open openFunc, v config.Storage, logger *slog.Logger) openFunc {
	return func(ctx context.Context) (storage.Storage, error) {
		left := findLeftovers(v, tempDirs(v))
		file := o.rescues.NewFile()
		ctx = openargs.With(ctx, func(a *openargs.Args) { a.File = file })
		s, err := open(ctx)
		if err != nil {
			return nil, errors.Join(err, left.Close())
		}
		o.openMu.Lock()
		o.locks, o.files = append(o.locks, resource{left, v.Name}), append(o.files, file)
		o.openMu.Unlock()
		left.remove(logger)
		if f, ok := v.Kind.(*config.FileStorage); ok {
			if blobs, err := storage.Can[storage.BlobsBeside](s); err == nil && blobs.BlobPlace().Missed {
				logger.Warn("blob directory was missing or empty; initialized a new one", "path", f.BlobDir,
					"hint", "if this database has blobs, stop the server immediately and mount the disk that holds them")
			}
		}
		return s, nil
	}
}

// startAllJobs starts the jobs of the mirrors that have just been opened. No archive changes until all of them
// have started, so an interrupted restore finds the same point again.
func (o *Opened) startAllJobs(c *config.Config, opened []config.Storage, logger *slog.Logger) error {
	var host string
	if o.term != nil {
		host = c.Cluster.Self
	} else {
		c.NoteServerDir(logger)
	}
	for name, k := range config.Mirrors(opened) {
		if err := o.startJobs(name, k, host, logger); err != nil {
			return err
		}
	}
	o.publish()
	return nil
}

// CurrentStorages returns o.Storages, and may be called while mirrors are reopened.
func (o *Opened) CurrentStorages() map[string]storage.Storage { return o.current().storages }

func startMirror(ctx context.Context, cfg raidstorage.Config, start opening.Start) (*raidstorage.Mirror, error) {
	*opening.Args(&cfg) = start
	encoded := openargs.With(ctx, func(a *openargs.Args) { a.BelowCodec = true }) // the server has no codec, but its clients may
	m, err := raidstorage.Open(encoded, cfg)
	if err != nil {
		return nil, err
	}
	if err := siblings.AddRestored(ctx, cfg.Name, m, start.Origins[cfg.Name].Siblings); err != nil {
		return nil, errors.Join(err, m.Close())
	}
	return m, nil
}
