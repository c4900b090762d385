package daemon

// An inventory shows where the data of a mirror is before the mirror is opened: in which backends, and
// in which archives. The loss check, restore-if-missing and forced takeovers decide from it.

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/internal/mirror/roster"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/restoring/decision"
	"github.com/zeoraid/raidstorage/internal/server/restoring/examine"
	"github.com/zeoraid/raidstorage/internal/server/restoring/location"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
)

const (
	// An archive that does not respond blocks no start, so its first answer is awaited only briefly.
	archiveContactTimeout, forcedArchiveContactTimeout = 3 * time.Second, 10 * time.Second
)

// startEnv is what a standalone server and a leader do differently before they open the mirrors.
type startEnv struct {
	cfg *config.Config
	// record returns the membership record of a mirror, or nil if it has none.
	record   func(mirror string) (*raidstorage.Membership, error)
	backends func(mirror string) ([]storage.Backend, error)
	// forcedTakeover means that an operator has asked this host to lead with its own data.
	forcedTakeover bool
	// forceAgain is [raidstorage.Config.ForceAgain].
	forceAgain bool
	// refounded means that the cluster has had a database, and has lost its membership records.
	refounded bool
	// decision is being applied, unless it is nil.
	decision *decision.Decision
	// origins receives the origin of each mirror that is restored for this start.
	origins map[string]opening.Origin
	// served lists the mirrors that are open, and take no part in this start.
	served []string
}

// inventory describes one mirror.
type inventory struct {
	env    *startEnv
	name   string
	local  *config.Mirror // with only the backends of this machine
	logger *slog.Logger
	record *raidstorage.Membership // nil before the first start
	force  []string                // the backends that this start would force

	replicas []*replica // set by examineBackends
	archives []*backup  // the readable ones; set by openArchives
}

// replica describes one backend.
type replica struct {
	storage.Backend
	local bool
	log   storage.Storage // nil if err is set, or after inventory.close
	last  storage.TID
	blank bool // it is empty, or has only ZODB's first transaction
	err   error
}

func (r *replica) hasData() bool { return r.err == nil && !r.blank }

// backup is a readable archive.
type backup struct {
	*archive.Archive
	section   string      // the name of its <backup>
	last      storage.TID // the end of its latest timeline
	owner     string      // the id of its mirror
	adopted   bool        // it waits for a new owner
	undecided bool        // see [archive.Timeline.Undecided]
}

// takeInventory reads the membership records of all mirrors. Backends and archives are examined later,
// because an ordinary start needs neither.
func (d *daemon) takeInventory(env startEnv) ([]*inventory, error) {
	var all []*inventory
	var group errgroup.Group // each record may cost a round trip to a distant etcd
	for _, v := range env.cfg.Here() {
		m, ok := v.Kind.(*config.Mirror)
		isDecided := env.decision.Choice(v.Name) != nil // the operator has seen its inventory
		if !ok || isDecided || slices.Contains(env.served, v.Name) {
			continue
		}
		inv := &inventory{env: &env, name: v.Name, local: m, logger: d.logger.With("storage", v.Name)}
		all = append(all, inv)
		group.Go(func() (err error) {
			if inv.record, err = env.record(v.Name); err != nil {
				return fmt.Errorf("storage %s: membership record: %w", v.Name, err)
			}
			if env.forceAgain || inv.record == nil || !roster.WasForced(m.Force, inv.record.Forced, inv.record.Obeyed) {
				inv.force = m.Force
			} else if len(m.Force) > 0 {
				d.leftoverFlag.Store("-force")
			}
			return nil
		})
	}
	return all, group.Wait()
}

// loadRecord returns the membership record in store, with the last transaction of its checkpoint.
func loadRecord(ctx context.Context, store raidstorage.Register) (raidstorage.Membership, error) {
	record, err := store.Load(ctx)
	if noter, ok := store.(raidstorage.Noter); ok && err == nil {
		if n, err := noter.Noted(ctx); err == nil && n.Epoch == record.Epoch && n.Last.TID > 0 {
			record.Last = &n.Last
		}
	}
	return record, err
}

// choosesLog reports whether the start is a first or a forced one, in which no record protects the data.
func (inv *inventory) choosesLog() bool { return inv.record == nil || len(inv.force) > 0 }

// mayRestore reports whether restore-if-missing decides about the start.
func (inv *inventory) mayRestore() bool { return inv.record == nil && inv.restoringBackup() != nil }

// restoringBackup returns the section that has restore-if-missing, or nil.
func (inv *inventory) restoringBackup() *config.Backup {
	if i := slices.IndexFunc(inv.local.Backups, func(b config.Backup) bool { return b.RestoreIfMissing }); i >= 0 {
		return &inv.local.Backups[i]
	}
	return nil
}

// examineBackends opens the backends of every role, unless it has done so. Call close afterwards.
func (inv *inventory) examineBackends(ctx context.Context) error {
	if inv.replicas != nil {
		return nil
	}
	backends, err := inv.env.backends(inv.name)
	if err != nil {
		return fmt.Errorf("storage %s: %w", inv.name, err)
	}
	var group sync.WaitGroup
	for _, b := range backends {
		r := &replica{Backend: b, local: slices.ContainsFunc(inv.local.Members, func(v config.Storage) bool { return v.Name == b.Name })}
		inv.replicas = append(inv.replicas, r)
		group.Go(func() {
			found, err := examine.Open(ctx, func(ctx context.Context) (storage.Storage, error) { return inv.open(ctx, b) })
			r.log = found.Storage
			r.last = found.Last
			r.blank = found.Blank
			r.err = err
		})
	}
	group.Wait()
	return ctx.Err()
}

func (inv *inventory) open(ctx context.Context, b storage.Backend) (storage.Storage, error) {
	if f := inv.files()[b.Name]; f != nil {
		return examine.BackendFile(ctx, location.Location{Kind: location.File, Target: f.Path})
	}
	return b.Open(opening.WithMustExist(ctx, inv.record != nil))
}

// close closes the backends. What was found in them stays available.
func (inv *inventory) close() {
	for _, r := range inv.replicas {
		if r.log != nil {
			_ = r.log.Close() // nothing was written
			r.log = nil
		}
	}
}

// files returns the local file backends, by name.
func (inv *inventory) files() map[string]*config.FileStorage {
	all := make(map[string]*config.FileStorage)
	for _, v := range inv.local.Members {
		if f, ok := v.Kind.(*config.FileStorage); ok {
			all[v.Name] = f
		}
	}
	return all
}

// newest returns the readable backend with the latest transaction among those that match, or nil.
func (inv *inventory) newest(match func(*replica) bool) (best *replica) {
	for _, r := range inv.replicas {
		if r.err == nil && match(r) && (best == nil || r.last > best.last) {
			best = r
		}
	}
	return best
}

// chosen returns the backend whose log a first or forced start would serve, or nil if none is readable.
func (inv *inventory) chosen() *replica {
	return inv.newest(func(r *replica) bool {
		return slices.Contains(inv.force, r.Name) || len(inv.force) == 0 && r.Role == storage.RoleFull
	})
}

// isCurrent reports whether r is recorded as in sync, and reaches the last recorded transaction.
func (inv *inventory) isCurrent(r *replica) bool {
	return inv.record != nil && slices.Contains(inv.record.InSync, r.Name) && (inv.record.Last == nil || r.last >= inv.record.Last.TID)
}

// openArchives finds the archives that hold data. One that cannot be read is left out, with a warning.
func (inv *inventory) openArchives(ctx context.Context, contact time.Duration) {
	inv.archives = nil
	for _, section := range inv.local.Backups {
		a, err := examine.OpenArchive(ctx, examine.BackupLocation(section), contact)
		var b *backup
		if err == nil && a.Last != 0 {
			b, err = examine.Ask(ctx, func(ctx context.Context) (*backup, error) { return describeArchive(ctx, a, section.Name) })
		}
		if err != nil {
			inv.logger.Warn("cannot compare the backends with the backup", "backup", section.Name, "err", err)
		} else if b != nil {
			inv.archives = append(inv.archives, b)
		}
	}
}

// describeArchive returns nil if a holds no data.
func describeArchive(ctx context.Context, a examine.Archive, section string) (*backup, error) {
	if relation, err := a.Relate(ctx, memstorage.New("")); err != nil || relation == archive.NoData {
		return nil, err
	}
	owner, err := a.Ownership(ctx)
	undecided := slices.ContainsFunc(a.Timelines, func(t archive.Timeline) bool { return t.Undecided })
	return &backup{Archive: a.Archive, section: section, last: a.Last, owner: owner.ID, adopted: owner.Adopted, undecided: undecided}, err
}
