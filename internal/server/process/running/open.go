package running

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/internal/call/limits"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/disk/rescue"
	"github.com/zeoraid/raidstorage/internal/disk/savedlog"
	"github.com/zeoraid/raidstorage/internal/disk/tempdir"
	"github.com/zeoraid/raidstorage/internal/disk/turns"
	"github.com/zeoraid/raidstorage/internal/inspect/points"
	"github.com/zeoraid/raidstorage/internal/inspect/siblings"
	"github.com/zeoraid/raidstorage/internal/replica/openargs"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/hosts/remote"
	"github.com/zeoraid/raidstorage/internal/server/process/autopack"
	"github.com/zeoraid/raidstorage/internal/services/backups"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/monitor"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/zeoclient"
)

// Opened holds the storages opened by [Open] or [OpenTerm].
type Opened struct {
	// Storages holds the storages to serve, including mirrors, by name.
	Storages map[string]storage.Storage
	// Mirrors holds the mirrors among Storages, by name.
	Mirrors map[string]*raidstorage.Mirror
	// Monitors holds the monitor of each mirror, by name.
	Monitors map[string]*monitor.Monitor
	// Schedulers holds the pack scheduler of each mirror, for admin.Config.Schedulers.
	Schedulers map[string]*autopack.Scheduler

	openMu  sync.Mutex     // guards files and locks while storages open
	files   []*rescue.File // of storages outside mirrors, which have no other replica
	rescues rescue.Group
	// These are closed in this order. stores are the membership stores of a term, and locks protect temporary files.
	closers, storages, stores, locks []resource

	backups   map[string]*backups.Set // by mirror name
	spools    map[string]*spool       // by storage name
	published atomic.Pointer[published]
	siblings  *siblings.Set
	disks     turns.Disks     // of all storages
	idleTurns func() int      // counts the server's storages, also in the result of OpenApart
	tracker   *points.Tracker // nil unless there are several mirrors
	// These fields are set only by OpenTerm.
	backends termBackends
	term     Term
}

// newOpened returns an Opened without storages. Both arguments are nil on a standalone server.
func newOpened(term Term, exporters map[string]*remote.Exporter) *Opened {
	o := &Opened{
		Storages:   make(map[string]storage.Storage),
		Mirrors:    make(map[string]*raidstorage.Mirror),
		Monitors:   make(map[string]*monitor.Monitor),
		Schedulers: make(map[string]*autopack.Scheduler),
		backups:    make(map[string]*backups.Set),
		spools:     make(map[string]*spool),
		backends:   termBackends{open: make(map[string]storage.Storage), unreachable: make(map[string]net.Addr), exporters: exporters},
		term:       term,
	}
	o.idleTurns = func() int { return limits.IdleTurns(len(o.current().storages)) }
	return o
}

// Open opens all storages concurrently. On error, none is left open. ctx limits only the opening. logger receives state
// changes and may be nil.
//
// Open returns the errors of the storages, or a [*storage.InvalidError] for a Config that [config.Load] would
// not produce or that has a [config.Cluster].
func Open(ctx context.Context, c *config.Config, logger *slog.Logger) (*Opened, error) {
	return OpenWithStart(ctx, c, logger, opening.Start{})
}

// OpenWithStart is [Open] with the arguments of a restore.
func OpenWithStart(ctx context.Context, c *config.Config, logger *slog.Logger, start opening.Start) (*Opened, error) {
	logger = cmp.Or(logger, slog.New(slog.DiscardHandler))
	if c.Cluster != nil {
		return nil, &storage.InvalidError{Op: "configuration", Reason: "only the leader can open the mirrors of a cluster"}
	}
	if err := c.CheckBackupLinks(); err != nil {
		return nil, err
	}
	for name, m := range config.Mirrors(c.Storages) { // only one has the files of a host, and no other may open before it
		if err := config.CheckStandalone(m); err != nil {
			return nil, fmt.Errorf("storage %s: %w", name, err)
		}
	}
	return newOpened(nil, nil).openAll(ctx, c, logger, start)
}

// measureAfterTakeover is how long a new leader leaves its processors and disks to the clients that have waited for
// it. With many databases, the first measurements of their disks would prolong that wait.
const measureAfterTakeover = 500 * time.Millisecond

// startJobs starts the monitor, the backups and the pack scheduler of an open mirror.
func (o *Opened) startJobs(name string, k *config.Mirror, host string, logger *slog.Logger) error {
	mirror := o.Storages[name].(*raidstorage.Mirror)
	var delay time.Duration
	if o.term != nil {
		delay = measureAfterTakeover
	}
	m, err := monitor.New(monitor.Config{
		Mirror:    mirror,
		Name:      name,
		LeastFree: k.LeastFree,
		Delay:     delay,
		Program:   k.OnEvent,
		Logger:    logger.With("storage", name),
	})
	if err != nil {
		return err
	}
	n := config.CountFull(k.Members)
	if k.WriteQuorum == 1 && limits.DefaultWriteQuorum(n) > 1 && len(mirror.Status().Membership.InSync) >= n {
		logger.Warn("write-quorum 1 is below the default, although all backends are in sync", "storage", name, "hint", limits.LowQuorumHint)
	}
	o.Mirrors[name], o.Monitors[name] = mirror, m
	o.closers = append(o.closers, resource{m, name})
	if o.term == nil { // a cluster's membership store is etcd
		copier := config.Migrating(k, name).StartCopier(mirror, logger.With("storage", name))
		watch := watchStateDir(mirror, k.StateDir, o.idleTurns, limits.DiskTimeout, copier.Offer)
		o.closers = append(o.closers, resource{watch, name}, resource{copier, name})
	}
	o.startBackups(name, host)
	return o.startScheduler(name, k, logger)
}

// Close closes the pack schedulers, then the monitors and backups, and then the storages. It returns their errors, joined.
func (o *Opened) Close() error {
	for _, file := range o.files {
		file.SaveOnClose()
	}
	var errs []error
	for _, s := range o.Schedulers { // first, because a pack would wait for a closed backup
		errs = append(errs, s.Close())
	}
	for _, stage := range [][]resource{o.closers, o.storages, o.stores, o.locks} {
		errs = append(errs, closeConcurrently(stage)...)
	}
	return errors.Join(append(errs, o.rescues.Wait())...)
}

// closeConcurrently keeps the waits for hung disks, archives and alert programs from adding up while a
// successor is waiting.
func closeConcurrently(all []resource) []error {
	errs := make([]error, len(all))
	var group sync.WaitGroup
	for i, c := range all {
		group.Go(func() { errs[i] = c.Close() })
	}
	group.Wait()
	return errs
}

// opener returns a function that opens or reopens a storage. in is the mirror of which it is a
// backend, or nil. temp lists directories for spooling blobs.
func opener(v config.Storage, in *config.Mirror, logger *slog.Logger, temp []string) (openFunc, error) {
	switch k := v.Kind.(type) {
	case *config.FileStorage:
		return func(ctx context.Context) (storage.Storage, error) {
			if in != nil {
				ctx = openargs.With(ctx, func(a *openargs.Args) { a.Spare = savedlog.Spare(osfile.Absolute(in.StateDir), v.Name) })
			}
			s, err := openFile(ctx, k, logger)
			if err == nil && in == nil && !k.ReadOnly {
				skipPrefetchedOIDs(ctx, s)
			}
			return s, err
		}, nil
	case *config.MemStorage:
		base := memstorage.New(v.Name) // the data outlives each handle
		return func(context.Context) (storage.Storage, error) { return base.Another(v.Name), nil }, nil
	case *config.TemporaryStorage:
		return func(context.Context) (storage.Storage, error) { return openTemporary(v.Name, logger), nil }, nil
	case *config.ZEOClient:
		disks := new(tempdir.Disks)
		return func(ctx context.Context) (storage.Storage, error) {
			as := opening.Client{Python: opening.PreferPython3, Replica: v.Role == raidstorage.RoleAsync}
			return openClient(ctx, k, clientOptions(in, firstResponsive(disks, temp), logger), as)
		}, nil
	case *config.Mirror:
		cfg, err := MirrorConfig(k, v.Name, logger)
		return standaloneOpener(k, v.Name, cfg, opening.Start{}), err
	}
	return nil, &storage.InvalidError{Op: "configuration", Reason: fmt.Sprintf("storage %s has no kind", v.Name)}
}

// standaloneOpener returns a function that opens the mirror with the membership record in its state directory.
func standaloneOpener(m *config.Mirror, name string, cfg raidstorage.Config, start opening.Start) openFunc {
	return func(ctx context.Context) (storage.Storage, error) {
		if err := makeStateDir(m); err != nil {
			return nil, fmt.Errorf("state-dir: %w", err)
		}
		if err := config.CheckStandalone(m); err != nil {
			return nil, err
		}
		if err := recordNewBlobDirs(ctx, m, cfg.Logger); err != nil {
			return nil, config.ExplainCorruptRecord(m, err)
		}
		first, err := config.Migrating(m, name).InheritStandalone(ctx, cfg.Logger)
		if err != nil {
			return nil, config.ExplainCorruptRecord(m, err)
		}
		cfg.TempDir = firstResponsive(new(tempdir.Disks), ownTempDirs(m))
		opened, err := startStandalone(ctx, m, cfg, start, first.MirroredFile())
		if err != nil {
			return nil, config.ExplainCorruptRecord(m, err) // avoid a typed nil
		}
		first.Finish(cfg.Logger)
		return opened, nil
	}
}

// skipPrefetchedOIDs does for a file outside a mirror what a mirror does at its start: see
// [limits.OIDGap]. Errors are left for the first client that needs an oid.
func skipPrefetchedOIDs(ctx context.Context, s storage.Storage) {
	if last, err := s.LastTID(ctx); err == nil && last != 0 {
		_, _ = s.NewOIDs(ctx, limits.OIDGap)
	}
}

func openFile(ctx context.Context, f *config.FileStorage, logger *slog.Logger) (storage.Storage, error) {
	if f.MakeDirs && !storage.MustExist(ctx) {
		if err := makeDir(filepath.Dir(f.Path), 0o700); err != nil {
			return nil, err
		}
		if f.BlobDir != "" {
			if err := makeDir(filepath.Dir(f.BlobDir), 0o700); err != nil {
				return nil, err
			}
		}
	}
	if dir := filepath.Dir(f.Path); !osfile.MayExist(dir) { // filestorage would report a missing lock file instead
		return nil, fmt.Errorf("directory %s does not exist; mount its disk or, if the disk is new, run: %s", dir, InstallCommand(dir))
	}
	s, err := filestorage.Backend("", f.Path, filestorage.Options{
		ReadOnly: f.ReadOnly, BlobDir: f.BlobDir, PackDropOld: !f.PackKeepOld, UseUmask: f.UseUmask, Logger: logger,
	}).Open(ctx)
	if _, locked := errors.AsType[*filestorage.LockedError](err); locked {
		return nil, fmt.Errorf("%w; %s", err, describeLockHolder(f.Path))
	}
	if err != nil {
		return nil, config.ExplainPermission(f, err)
	}
	if !f.PackGC {
		return noGCStorage{s.(*filestorage.Storage)}, nil
	}
	return s, nil
}

// describeLockHolder names the process that has locked the storage at path. Both ZODB and
// filestorage write their pid to the lock file.
func describeLockHolder(path string) string {
	text, err := os.ReadFile(path + ".lock")
	if pid, convErr := strconv.Atoi(strings.TrimSpace(string(text))); err == nil && convErr == nil {
		return fmt.Sprintf("process %d holds the lock: stop that server, or configure a different file; to identify it, run: ps -fp %[1]d", pid)
	}
	return "stop the other server, or configure a different file"
}

// noGCStorage is a file storage with pack-gc off. No pack removes unreachable objects, because
// databases elsewhere may refer to them.
type noGCStorage struct{ *filestorage.Storage }

var _ storage.StagedPacker = noGCStorage{}

// Pack implements storage.Packer.
func (k noGCStorage) Pack(ctx context.Context, opts storage.PackOptions) error {
	if err := k.rejectGarbage(opts); err != nil {
		return err
	}
	opts.GC = false
	return k.Storage.Pack(ctx, opts)
}

// StagePack implements storage.StagedPacker.
func (k noGCStorage) StagePack(ctx context.Context, opts storage.PackOptions) (storage.StagedPack, error) {
	if err := k.rejectGarbage(opts); err != nil {
		return nil, err
	}
	opts.GC = false
	return k.Storage.StagePack(ctx, opts)
}

// EstimatePack implements storage.PackEstimator.
func (k noGCStorage) EstimatePack(ctx context.Context, opts storage.PackOptions) (storage.PackEstimate, error) {
	if err := k.rejectGarbage(opts); err != nil {
		return storage.PackEstimate{}, err
	}
	opts.GC = false
	return k.Storage.EstimatePack(ctx, opts)
}

func (k noGCStorage) rejectGarbage(opts storage.PackOptions) error {
	if opts.Decided && len(opts.Garbage) > 0 {
		return &storage.InvalidError{Op: "pack", Reason: "pack-gc is off for " + k.Name()}
	}
	return nil
}

// Reserve implements storage.Reserver.
func (k noGCStorage) Reserve(ctx context.Context, voter storage.Storage, plans []storage.Plan, size int64) (storage.Reservation, error) {
	if voter == storage.Storage(k) {
		voter = k.Storage
	}
	return k.Storage.Reserve(ctx, voter, plans, size)
}

// FindGarbage implements storage.GarbageFinder. It finds none, so that a mirror of such
// storages removes none.
func (k noGCStorage) FindGarbage(ctx context.Context, _ storage.TID, decide func(context.Context) error) ([]storage.OID, error) {
	return nil, decide(ctx)
}

// FindKept implements storage.KeptFinder. Without garbage collection, both results are empty.
func (k noGCStorage) FindKept(ctx context.Context, _ storage.TID, decide func(context.Context) error) (garbage, kept []storage.OID, err error) {
	return nil, nil, decide(ctx)
}

// clientOptions returns the options for ZEO clients that are backends of m.
func clientOptions(m *config.Mirror, temp string, logger *slog.Logger) zeoclient.Options {
	return zeoclient.Options{TempDir: temp, Logger: logger, CallTimeout: config.CallTimeout(m)}
}

// openClient connects to the server. It adds the settings of the section to opts.
func openClient(ctx context.Context, z *config.ZEOClient, opts zeoclient.Options, as opening.Client) (storage.Storage, error) {
	opts.Storage, opts.ReadOnly, opts.ReadOnlyFallback = z.Storage, z.ReadOnly, z.ReadOnlyFallback
	opts.CacheBytes, opts.Label, opts.SharedBlobDir = z.CacheBytes, z.Label, z.SharedBlobDir
	opts.Addresses = config.ServerAddresses(z)
	opts.NoPackGC = z.NoPackGC
	if z.TLS != nil {
		var err error
		if opts.TLS, err = config.ZEOClientTLS(z); err != nil {
			return nil, fmt.Errorf("ssl: %w", err)
		}
	}
	*opening.Args(&opts) = as
	s, err := zeoclient.Open(ctx, opts)
	if _, refused := errors.AsType[*storage.InvalidError](err); refused {
		return nil, fmt.Errorf("%w; the key storage is %q, but must name a storage section on that server", err, z.Storage)
	}
	if err != nil {
		return nil, err
	}
	return s, nil
}

// redialInterval is the pause between the connection attempts of openWaiting.
const redialInterval = 500 * time.Millisecond

// openWaiting opens a client that is served directly, and waits for its server as configured.
// Backends do not wait, because a mirror can start without them.
func openWaiting(ctx context.Context, z *config.ZEOClient, logger *slog.Logger) (storage.Storage, error) {
	if !z.Wait {
		return openClient(ctx, z, zeoclient.Options{Logger: logger}, opening.Client{})
	}
	wait := time.NewTimer(z.WaitTimeout)
	defer wait.Stop()
	for {
		s, err := openClient(ctx, z, zeoclient.Options{Logger: logger}, opening.Client{})
		if err == nil || isPermanent(err) {
			return s, err
		}
		logger.Warn("waiting for the server", "err", err)
		select {
		case <-time.After(redialInterval):
		case <-wait.C:
			return nil, err
		case <-ctx.Done():
			return nil, errors.Join(ctx.Err(), err)
		}
	}
}

// isPermanent reports whether retrying cannot fix a connection error.
func isPermanent(err error) bool {
	return errtype.Is[*storage.InvalidError](err) || errtype.Is[*storage.ReadOnlyError](err)
}

// MirrorConfig returns the configuration of the mirror m, with backends that this process opens itself.
func MirrorConfig(m *config.Mirror, name string, logger *slog.Logger) (raidstorage.Config, error) {
	cfg := config.MirrorSettings(m)
	cfg.Name, cfg.Logger, cfg.TempDirs = name, logger, tempDirs(config.Storage{Kind: m})
	if err := config.CheckBlobSettings(m); err != nil {
		return cfg, err
	}
	for _, v := range m.Members {
		open, err := opener(v, m, backendLogger(logger, v), ownTempDirs(m))
		if err != nil {
			return cfg, err
		}
		f, isFile := v.Kind.(*config.FileStorage)
		if isFile && !f.ReadOnly {
			open = marking(m, open, f.Path, backendLogger(logger, v))
		}
		cfg.Backends = append(cfg.Backends, storage.Backend{Name: v.Name, Open: open, Identity: config.BackendIdentity(v, m.StateDir),
			Place: config.Location(v), Role: v.Role, Bandwidth: v.Bandwidth, Local: isFile})
	}
	return cfg, nil
}
