package daemon

// The decision whether a mirror with restore-if-missing has lost everything (rule B14).

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/internal/disk/mounts"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/process/running"
	"github.com/zeoraid/raidstorage/internal/server/restoring/examine"
	"github.com/zeoraid/raidstorage/internal/server/restoring/location"
	"github.com/zeoraid/raidstorage/internal/server/restoring/transfer"
	"github.com/zeoraid/raidstorage/internal/text/cmdline"
	"github.com/zeoraid/raidstorage/internal/text/plaintext"
	"github.com/zeoraid/raidstorage/storage"
)

// plan sets r.claim if the mirror is to be restored, and fails if it may neither be restored nor start.
// It leaves the archive unchanged.
func (r *restorer) plan(ctx context.Context) error {
	err := r.examineBackends(ctx)
	r.close()
	if err != nil {
		return err
	}
	found, err := r.findData()
	switch {
	case found.forced:
		return nil
	case err != nil:
		return err
	case found.last == 0 && found.unused != "":
		return location.Refuse("to serve its data, start with -force "+config.MemberName(r.name, found.unused)+"; to restore the backup, move its files aside",
			"only backend %s has data, but its role or -force excludes it", found.unused)
	}
	const unreadable = "there is no membership record, and the backup cannot be read: %w"
	a, err := examine.BackupLocation(r.backup).OpenArchive(ctx)
	var timelines []archive.Timeline
	if err == nil {
		timelines, err = a.Timelines(ctx)
	}
	switch {
	case err != nil && found.takeover:
		return nil // the operator's request must not depend on the archive
	case errors.Is(err, archive.ErrNotArchive): // its own hint suggests a new archive, with which the server would start empty
		return location.Refuse("check its location, and that its disk is mounted; create a new archive only for a new database", unreadable, err)
	case err != nil:
		return fmt.Errorf(unreadable, err)
	case len(timelines) == 0:
		return r.checkMounts(nil)
	case found.last == 0:
		return r.prepare(ctx, a)
	case found.last < timelines[0].Last && !r.restoredToPoint(ctx, r.mirrors, found.last):
		// Starting would let clients back in, onto a stale replica.
		return location.Refuse("mount any missing disk; if none has more, move its files aside to restore the backup, or start with -force "+
			config.MemberName(r.name, found.name)+" to give up the rest",
			"backend %s ends at %v, but the backup reaches %v", found.name, found.last, timelines[0].Last)
	}
	return r.checkMounts(nil)
}

// survivors describes the backends that have data.
type survivors struct {
	name   string      // the one from which the mirror would start
	last   storage.TID // its last transaction, or 0
	unused string      // one from which it would not start
	forced bool        // -force names one
	// takeover means that name is the backend of a forced takeover, which accepts only the loss of
	// what other hosts hold.
	takeover bool
}

// findData considers the backends of every role. One that does not respond may hold the database, so
// that is an error.
func (r *restorer) findData() (found survivors, err error) {
	for _, b := range r.replicas {
		switch {
		case b.err != nil || b.last == 0:
		case slices.Contains(r.local.Force, b.Name):
			return survivors{forced: true}, nil
		case r.env.forcedTakeover && b.local:
			newest := r.newest((*replica).hasData) // the loss check judges the log that the takeover chooses
			return survivors{name: b.Name, last: max(b.last, cmp.Or(newest, b).last), takeover: true}, nil
		case b.Role != storage.RoleFull || len(r.local.Force) > 0:
			found.unused = b.Name
		case b.last > found.last:
			found.name, found.last = b.Name, b.last
		}
	}
	return found, unreadable(r.inventory)
}

// prepare makes the checks for a restore into empty backends.
func (r *restorer) prepare(ctx context.Context, a *archive.Archive) error {
	if _, err := os.Stat(r.refusedMarker()); !errors.Is(err, fs.ErrNotExist) {
		return location.Refuse("a copy of a server must not have its <backup> section; if this server replaces one that is now lost, run: rm "+
			plaintext.Typed(r.refusedMarker()), "at an earlier start, archive %s belonged to a server that still ran", a.Name())
	}
	claim, err := a.NewClaim(ctx)
	if claim == nil {
		return cmp.Or(err, errors.New("the archive has been emptied meanwhile"))
	}
	i := slices.IndexFunc(r.replicas, func(b *replica) bool {
		f := r.files()[b.Name]
		isWritableFile := f != nil && !f.ReadOnly
		isOverruled := len(r.local.Force) > 0 && !slices.Contains(r.local.Force, b.Name)
		return isWritableFile && b.Role == storage.RoleFull && !isOverruled
	})
	if i < 0 {
		return errors.New("this machine has no <filestorage> backend with the role full to restore into")
	}
	if err := cmp.Or(r.checkMounts(claim.Mounts), r.checkDirs()); err != nil {
		return err
	}
	if _, err := a.Resolve(ctx, archive.Target{}); err != nil {
		return err
	}
	r.archive, r.claim, r.target = a, claim, r.replicas[i].Backend // the mirror fills the others from it
	return nil
}

// checkMounts fails if the directories of the mirror may be empty only because a disk is not mounted.
// former lists the mount points of the archive's last owner.
func (r *restorer) checkMounts(former []string) error {
	if point := mounts.Missing(mounts.Configured(), r.local.Dirs()); point != "" {
		return location.Refuse("mount it, or remove it from that file", "nothing is mounted at %s, which /etc/fstab lists", point)
	}
	if point := mounts.Missing(former, r.local.Dirs()); point != "" {
		return location.Refuse("mount it; if the database is to stay on this file system, start again after: "+
			cmdline.Build("backup", "adopt", "-config", cmdline.Path(r.env.cfg.Path), config.MemberName(r.name, r.backup.Name)),
			"nothing is mounted at %q, where the archive's last server had a disk", point)
	}
	return nil
}

// checkDirs fails unless all local backends are ready to be filled, and show no trace of a database.
func (r *restorer) checkDirs() error {
	for name, f := range r.files() {
		dir := filepath.Dir(f.Path)
		if _, err := os.Stat(dir); err != nil {
			return location.Refuse("mount its disk or, if the disk is new, run: "+running.InstallCommand(dir), "backend %s: %v", name, err)
		}
		if err := transfer.CheckUnused(f.Path, f.BlobDir); err != nil {
			return fmt.Errorf("backend %s: %w", name, err)
		}
	}
	return nil
}
