package daemon

// The key restore-if-missing (rule B14). Each step can be repeated, so a crash needs no state of its
// own: the file has a temporary name until it is complete and the archive has been adopted. From then
// on the mirror has data, and its first start is an ordinary one.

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

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/cmd/zeoraid/internal/location"
	"github.com/zeoraid/raidstorage/cmd/zeoraid/internal/transfer"
	"github.com/zeoraid/raidstorage/config"
	"github.com/zeoraid/raidstorage/internal/mounts"
	"github.com/zeoraid/raidstorage/internal/opening"
	"github.com/zeoraid/raidstorage/internal/plaintext"
	"github.com/zeoraid/raidstorage/storage"
)

const (
	// restoreStall is how long a restore may report no progress before a takeover counts as stalled.
	// It exceeds the timeout of a request to the store.
	restoreStall = 15 * time.Minute
	// examineTimeout bounds the opening of a backend without progress.
	examineTimeout = 30 * time.Second
	// withdrawTimeout is short, because a shutdown waits for it.
	withdrawTimeout    = 3 * time.Second
	restoreLogInterval = 30 * time.Second
	// emptyFileBytes is the size of a Data.fs without transactions.
	emptyFileBytes = 4
)

// restoreEnv is what a standalone server and a leader do differently for a restore.
type restoreEnv struct {
	cfg       *config.Config
	hasRecord func(mirror string) (bool, error)
	backends  func(mirror string) ([]storage.Backend, error)
}

// restorer restores one mirror.
type restorer struct {
	restoreEnv
	name     string
	local    *config.Mirror // with only the backends of this machine
	backup   config.Backup
	logger   *slog.Logger
	progress atomic.Pointer[time.Time]
}

// restorers returns a restorer for each mirror that has restore-if-missing.
func (d *daemon) restorers(env restoreEnv) (all []*restorer) {
	for _, v := range env.cfg.Here() {
		if m, ok := v.Kind.(*config.Mirror); ok {
			if i := slices.IndexFunc(m.Backups, func(b config.Backup) bool { return b.RestoreIfMissing }); i >= 0 {
				all = append(all, &restorer{restoreEnv: env, name: v.Name, local: m, backup: m.Backups[i],
					logger: d.logger.With("storage", v.Name, "backup", m.Backups[i].Name)})
			}
		}
	}
	return all
}

// restoreMissing restores the mirrors that have lost everything. They run concurrently, because each
// waits for the owner of its archive.
func (d *daemon) restoreMissing(ctx context.Context, env restoreEnv) error {
	all := d.restorers(env)
	errs := make([]error, len(all))
	var group sync.WaitGroup
	for i, r := range all {
		group.Go(func() { errs[i] = r.explain(r.run(ctx)) })
	}
	group.Wait()
	return cmp.Or(errs...)
}

// checkConfiguredMounts keeps a host from offering an unmounted disk to a leader that looks for data.
func (d *daemon) checkConfiguredMounts() error {
	for _, r := range d.restorers(restoreEnv{cfg: d.Config}) {
		if d.Config.WasAdopted() != nil && d.Config.Alone() == nil { // it has never been a server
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
	if hint := location.Hint(err); hint != "" {
		err = fmt.Errorf("%w; %s", err, hint)
	}
	return fmt.Errorf("storage %s: restore-if-missing: %w", r.name, err)
}

func (r *restorer) run(ctx context.Context) error {
	switch recorded, err := r.hasRecord(r.name); {
	case err != nil:
		return err
	case recorded: // the mirror decides whether it can start
		if r.cfg.Cluster == nil && r.filesMissing() {
			dir := plaintext.Typed(mounts.Resolve(r.local.StateDir))
			r.logger.Warn("not restoring: the membership record shows that this machine had the database",
				"hint", fmt.Sprintf("mount its disks; only if all of them are lost for good, run: mv %s %[1]s.lost", dir))
		}
		return nil
	}
	if found, err := r.hasLocalData(); found || err != nil {
		return err
	}
	defer r.keepAlive(ctx)()
	backends, err := r.backends(r.name)
	if err != nil {
		return err
	}
	if found, err := r.hasRemoteData(ctx, backends); found || err != nil {
		return err
	}
	return r.restore(ctx, backends)
}

// files returns the local file backends, by name.
func (r *restorer) files() map[string]*config.FileStorage {
	all := make(map[string]*config.FileStorage)
	for _, v := range r.local.Members {
		if f, ok := v.Kind.(*config.FileStorage); ok {
			all[v.Name] = f
		}
	}
	return all
}

func (r *restorer) filesMissing() bool {
	for _, f := range r.files() {
		if _, err := os.Stat(f.Path); !errors.Is(err, fs.ErrNotExist) {
			return false
		}
	}
	return len(r.files()) > 0
}

// hasLocalData examines the local files without opening them, which would create them.
func (r *restorer) hasLocalData() (found bool, err error) {
	for _, f := range r.files() {
		switch info, statErr := os.Stat(f.Path); {
		case statErr == nil && info.Size() > emptyFileBytes:
			return true, nil
		case statErr != nil && !errors.Is(statErr, fs.ErrNotExist):
			err = statErr
		}
	}
	return false, err
}

// hasRemoteData examines the other backends, of every role. One that does not respond may hold the
// database, so that is an error unless another has data.
func (r *restorer) hasRemoteData(ctx context.Context, backends []storage.Backend) (found bool, err error) {
	for _, b := range backends {
		if r.files()[b.Name] != nil {
			continue
		}
		last, failed := withEmptyBackend(ctx, b, func() error { return nil })
		if last != 0 {
			return true, nil
		}
		if failed != nil {
			err = fmt.Errorf("cannot determine whether backend %s is empty: %w", b.Name, failed)
		}
	}
	return false, err
}

// withEmptyBackend returns the last tid of b. If there is none, it calls do while b is open.
func withEmptyBackend(ctx context.Context, b storage.Backend, do func() error) (storage.TID, error) {
	ctx, cancel := opening.WithIdleTimeout(ctx, examineTimeout)
	defer cancel()
	s, err := b.Open(ctx)
	if err != nil {
		return 0, err
	}
	defer s.Close() // nothing was written
	last, err := s.LastTID(ctx)
	if last == 0 && err == nil {
		err = do()
	}
	return last, err
}

// checkMounts fails if the directories of the mirror may be empty only because a disk is not mounted.
// former lists the mount points of the archive's last owner.
func (r *restorer) checkMounts(former []string) error {
	if point := mounts.Missing(mounts.Configured(), r.local.Dirs()); point != "" {
		return location.Refuse("mount it, or remove it from that file", "nothing is mounted at %s, which /etc/fstab lists", point)
	}
	if point := mounts.Missing(former, r.local.Dirs()); point != "" {
		return location.Refuse(`mount it; if the database is to stay on this file system, run "zeoraid backup adopt" and start again`,
			"nothing is mounted at %q, where the archive's last server had a disk", point)
	}
	return nil
}

// checkDirs fails unless all local backends are ready to be filled, and show no trace of a database.
func (r *restorer) checkDirs() error {
	for name, f := range r.files() {
		dir := filepath.Dir(f.Path)
		if _, err := os.Stat(dir); err != nil {
			return location.Refuse("mount its disk or, if the disk is new, run: mkdir -p "+plaintext.Typed(dir), "backend %s: %v", name, err)
		}
		if err := transfer.CheckUnused(f.Path, f.BlobDir); err != nil {
			return fmt.Errorf("backend %s: %w", name, err)
		}
	}
	return nil
}

// target returns the backend to restore into. The mirror fills the others from it.
func (r *restorer) target(backends []storage.Backend) (storage.Backend, *config.FileStorage, error) {
	for _, b := range backends {
		f := r.files()[b.Name]
		if f != nil && !f.ReadOnly && b.Role == storage.RoleFull && (len(r.local.Force) == 0 || slices.Contains(r.local.Force, b.Name)) {
			return b, f, nil
		}
	}
	return storage.Backend{}, nil, errors.New("this machine has no <filestorage> backend with the role full to restore into")
}

// restore replaces the archive's owner, if it has one. All backends are empty.
func (r *restorer) restore(ctx context.Context, backends []storage.Backend) error {
	source := location.Location{Kind: location.Archive, Target: r.backup.URL, Options: location.Options{KeyFile: r.backup.KeyFile, S3: r.backup.S3}}
	a, err := source.OpenArchive(ctx)
	if err != nil {
		return fmt.Errorf("all backends are empty, and the backup cannot be read: %w", err)
	}
	claim, err := a.NewClaim(ctx)
	if err != nil {
		return err
	}
	if claim == nil {
		r.logger.Info("nothing to restore: the archive is new")
		return r.checkMounts(nil)
	}
	backend, file, err := r.target(backends)
	if err := cmp.Or(err, r.checkMounts(claim.Mounts), r.checkDirs()); err != nil {
		return err
	}
	r.logger.Warn("all backends are empty; checking that the archive's server no longer runs", "archive", a.Name())
	defer func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), withdrawTimeout)
		defer cancel()
		claim.Withdraw(ctx)
	}()
	if err := claim.Ask(ctx); err != nil {
		return err
	}
	if err := removeEmptyFile(ctx, backend, file.Path); err != nil {
		return err
	}
	r.logger.Warn("restoring from the backup", "backend", backend.Name)
	job := r.job(source, file)
	job.BeforePublish = func() error { return claim.Adopt(ctx) }
	result, err := transfer.Run(ctx, job)
	if slices.ContainsFunc([]error{archive.ErrMissingBlob, archive.ErrDamaged, archive.ErrOutOfRange, archive.ErrClones},
		func(kind error) bool { return errors.Is(err, kind) }) {
		return location.Refuse(`to choose what to give up, run "zeoraid restore" by hand`, "%w", err)
	}
	if err != nil {
		return err
	}
	r.logger.Warn("restored from the backup; later commits of the lost server are gone", "backend", backend.Name, "tid", result.Last,
		"time", result.Last.Time(), "transactions", result.Transactions, "blobs", result.Blobs, "missing_blobs", result.MissingBlobs)
	return nil
}

// removeEmptyFile removes the file that a failed start or an earlier leader has created. The open
// backend holds its lock, so no other process can be writing to it.
func removeEmptyFile(ctx context.Context, b storage.Backend, path string) error {
	if _, err := os.Lstat(path); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	_, err := withEmptyBackend(ctx, b, func() error { return os.Remove(path) })
	return err // the copy refuses a file that remains
}

func (r *restorer) job(source location.Location, file *config.FileStorage) transfer.Job {
	logged := time.Now()
	return transfer.Job{
		Source: source, NewFile: true,
		Dest: location.Location{Kind: location.File, Target: file.Path, Options: location.Options{BlobDir: file.BlobDir}},
		Progress: func(p transfer.Result) {
			now := time.Now()
			if r.progress.Store(&now); now.Sub(logged) >= restoreLogInterval {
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
	ctx, cancel := context.WithCancel(ctx)
	var running sync.WaitGroup
	running.Go(func() {
		poll(ctx, time.Second, func() {
			if time.Since(*r.progress.Load()) < restoreStall {
				storage.StillOpening(ctx)
			}
		})
	})
	return func() {
		cancel()
		running.Wait()
	}
}
