package daemon

// The key restore-if-missing (rule B14). Each step can be repeated, so a crash needs no state of its
// own: the file has a temporary name until it is complete and the archive has been adopted. From then
// on the mirror has data, and its first start is an ordinary one.
//
// In a cluster, only the leader compares its mounts with the previous server's. An interrupted restore resumes on the
// same host; if another host completes it, the partial file stays on the first.

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/internal/base/background"
	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/internal/base/progress"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/disk/placement"
	"github.com/zeoraid/raidstorage/internal/replica/openargs"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/process/running"
	"github.com/zeoraid/raidstorage/internal/server/restoring/examine"
	"github.com/zeoraid/raidstorage/internal/server/restoring/location"
	"github.com/zeoraid/raidstorage/internal/server/restoring/transfer"
	"github.com/zeoraid/raidstorage/internal/state/statedir"
	"github.com/zeoraid/raidstorage/storage"
)

const (
	// restoreStall is how long a restore may report no progress before a takeover counts as stalled.
	// It exceeds the timeout of a request to the store.
	restoreStall = 15 * time.Minute
	// withdrawTimeout is short, because a shutdown waits for it.
	withdrawTimeout    = 3 * time.Second
	restoreLogInterval = 30 * time.Second
)

// restorer restores one mirror.
type restorer struct {
	*inventory
	mirrors  []*inventory // all of the server
	backup   config.Backup
	logger   *slog.Logger
	progress atomic.Pointer[time.Time]

	claim   *archive.Claim // nil unless the mirror is to be restored
	target  storage.Backend
	archive *archive.Archive
	end     storage.TID // 0 for the end of the archive
	origin  opening.Origin
}

// restorers returns a restorer for each mirror that has restore-if-missing and no membership record.
func restorers(mirrors []*inventory) (all []*restorer) {
	for _, inv := range mirrors {
		if inv.mayRestore() {
			b := *inv.restoringBackup()
			all = append(all, &restorer{inventory: inv, mirrors: mirrors, backup: b, logger: inv.logger.With("backup", b.Name)})
		}
	}
	return all
}

// configuredRestorers is like restorers, whether or not the mirrors have membership records.
func (d *daemon) configuredRestorers(cfg *config.Config) []*restorer {
	all, _ := d.takeInventory(startEnv{cfg: cfg, record: func(string) (*raidstorage.Membership, error) { return nil, nil }})
	return restorers(all)
}

// restoreMissing restores the mirrors that have lost everything. Each step is complete for all of them
// before the next begins, so that a refusal for one leaves the archives of the others to their owner.
func restoreMissing(ctx context.Context, mirrors []*inventory) error {
	all := restorers(mirrors)
	for _, r := range all {
		defer r.keepAlive(ctx)()
		defer r.withdraw(ctx)
	}
	each := func(step func(*restorer, context.Context) error) error {
		errs := make([]error, len(all))
		var group sync.WaitGroup
		for i, r := range all {
			group.Go(func() { errs[i] = r.explain(step(r, ctx)) })
		}
		group.Wait()
		return cmp.Or(errs...)
	}
	if err := each((*restorer).plan); err != nil {
		return err
	}
	all = slices.DeleteFunc(all, func(r *restorer) bool { return r.claim == nil })
	if err := each((*restorer).ask); err != nil {
		return err
	}
	if err := choosePoints(ctx, mirrors, all); err != nil {
		return err
	}
	err := each((*restorer).restore)
	for _, r := range all {
		r.env.origins[r.name] = r.origin
	}
	return err
}

// explainNoRestore logs why restore-if-missing has not prevented err, if that is a refused start.
func (d *daemon) explainNoRestore(err error) {
	if _, refused := errors.AsType[*raidstorage.StartError](err); refused && d.configuredRestorers(d.applied()) != nil {
		d.logger.Warn("not restoring: a mirror that has a membership record or data is never restored automatically",
			"hint", "mount its disks; only if all are lost for good, move the state directories aside, and with an external etcd also rename the <cluster>")
	}
}

// checkConfiguredMounts keeps a host from offering an unmounted disk to a leader that looks for data.
func (d *daemon) checkConfiguredMounts(cfg *config.Config) error {
	for _, r := range d.configuredRestorers(cfg) {
		if running.WasAdopted(cfg) != nil && running.Alone(cfg) == nil { // it has never been a server
			if err := r.checkMounts(nil); err != nil {
				return r.explain(err)
			}
		}
	}
	return nil
}

func (r *restorer) explain(err error) error {
	if err == nil {
		return nil
	}
	if slices.ContainsFunc([]error{archive.ErrMissingBlob, archive.ErrDamaged, archive.ErrOutOfRange, archive.ErrClones},
		func(kind error) bool { return errors.Is(err, kind) }) {
		err = fmt.Errorf(`%w; to choose what to give up, run "zeoraid restore" by hand`, err)
	} else if hint := location.Hint(err); hint != "" {
		err = fmt.Errorf("%w; %s", err, hint)
	}
	return &running.StorageError{Name: r.name, Err: fmt.Errorf("restore-if-missing: %w", err)}
}

// ask waits for an objection of the archive's owner.
func (r *restorer) ask(ctx context.Context) error {
	r.logger.Warn("all backends are empty; checking that the archive's server no longer runs")
	defer progress.Start(ctx, "checking that the server of backup "+r.backup.Name+" no longer runs").End()
	return r.rememberRefusal(r.claim.Ask(ctx))
}

func (r *restorer) refusedMarker() string { return filepath.Join(r.local.StateDir, "restore-refused") }

// rememberRefusal returns err, and records it if the archive has a running owner. A supervisor restarts
// a refused copy of a server, which would otherwise get the archive at the owner's next outage.
func (r *restorer) rememberRefusal(err error) error {
	if !errors.Is(err, archive.ErrForeign) {
		return err
	}
	mode := fs.FileMode(0o700)
	if r.local.UseUmask {
		mode = 0o777
	}
	marker := r.refusedMarker()
	return errors.Join(err, statedir.MakeDir(r.local.StateDir, mode), os.WriteFile(marker, nil, 0o600), osfile.SyncParent(marker))
}

func (r *restorer) withdraw(ctx context.Context) {
	if r.claim != nil {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), withdrawTimeout)
		defer cancel()
		r.claim.Withdraw(ctx)
	}
}

// restore copies the chosen state into the target, and adopts the archive.
func (r *restorer) restore(ctx context.Context) error {
	file := r.files()[r.target.Name]
	if err := removeEmptyFile(ctx, r.target, file.Path); err != nil {
		return err
	}
	r.logger.Warn("restoring from the backup", "backend", r.target.Name)
	task := progress.Start(ctx, "restoring storage "+r.name+" from backup "+r.backup.Name)
	defer task.End()
	job := r.job(file, task)
	job.BeforePublish = func() error { return r.rememberRefusal(r.claim.Adopt(ctx)) }
	result, err := transfer.Run(ctx, job)
	if err != nil {
		return err
	}
	r.origin = result.Origin
	r.origin.Siblings = examine.Siblings(ctx, r.archive, archive.Target{At: r.end}, job.Warn)
	r.logger.Warn("restored from the backup; later commits of the lost server are gone", "backend", r.target.Name, "tid", result.Last,
		"last_commit", result.Last.Time(), "missing_blobs", result.MissingBlobs)
	return nil
}

// removeEmptyFile removes the file that a failed start or an earlier leader has created. The open
// backend holds its lock, so no other process can be writing to it.
func removeEmptyFile(ctx context.Context, b storage.Backend, path string) error {
	if _, err := os.Lstat(path); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	ctx, cancel := deadline.WithTimeout(ctx, examine.Timeout)
	defer cancel()
	ctx, _ = openargs.WithPlacement(ctx, placement.Request{Override: true}) // the unfinished restore beside it is resumed next
	s, err := b.Open(ctx)
	if err != nil {
		return err
	}
	defer s.Close() // nothing was written
	if last, err := s.LastTID(ctx); last != 0 || err != nil {
		return err // the copy refuses a file that remains
	}
	return os.Remove(path)
}

func (r *restorer) job(file *config.FileStorage, task *progress.Task) transfer.Job {
	logged := time.Now()
	return transfer.Job{
		Source: examine.BackupLocation(r.backup), At: location.Moment{TID: r.end}, NewFile: true, UseUmask: file.UseUmask,
		Dest: location.Location{Kind: location.File, Target: file.Path, Options: location.Options{BlobDir: file.BlobDir}},
		Progress: func(p transfer.Result) {
			task.Report(p.Done)
			now := time.Now()
			r.progress.Store(&now)
			if now.Sub(logged) >= restoreLogInterval {
				logged = now
				r.logger.Info("restore in progress", "percent", int(100*p.Done), "bytes", p.Bytes, "comparing", p.Comparing)
			}
		},
		CaughtUp: func(transfer.Result) {},
		MissingBlob: func(oid storage.OID, tid storage.TID) {
			r.logger.Warn("the backup lacks a blob", "oid", oid, "tid", tid)
		},
		Warn: func(message string) { r.logger.Warn("restore warning", "err", message) },
	}
}

// keepAlive reports progress to a takeover until stop is called, or the restore stalls. Listing an
// archive and waiting for its owner report none.
func (r *restorer) keepAlive(ctx context.Context) (stop func()) {
	r.progress.Store(new(time.Now()))
	return background.Go(ctx, func(ctx context.Context) {
		poll(ctx, time.Second, func() {
			if time.Since(*r.progress.Load()) < restoreStall {
				storage.StillOpening(ctx)
			}
		})
	})
}
