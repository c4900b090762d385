package config

import (
	"log/slog"
	"os"
	"slices"
	"strings"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/internal/disk/mounts"
	"github.com/zeoraid/raidstorage/internal/disk/tempdir"
	"github.com/zeoraid/raidstorage/internal/mirror/backups"
	"github.com/zeoraid/raidstorage/internal/setup/archiveurl"
	"github.com/zeoraid/raidstorage/internal/text/cmdline"
	"github.com/zeoraid/raidstorage/storage"
)

// BackupStatus is the state of a running [Backup]. The mirror has a warning "backup-KIND" for each
// kind of alert.
type BackupStatus struct {
	Name string
	URL  string // without parameters
	archive.Status
}

// Backups returns the status of the backups of the named mirror.
func (o *Opened) Backups(mirror string) (all []BackupStatus) {
	if s := o.current().backups[mirror]; s != nil {
		for _, st := range s.Refresh() {
			all = append(all, BackupStatus(st))
		}
	}
	return all
}

// backupJobs validates the backups, and starts nothing.
func (m *Mirror) backupJobs() (all []backups.Backup, err error) {
	tempDir := func(disks *tempdir.Disks) string { return firstResponsive(disks, m.ownTempDirs()) }
	for _, v := range m.Backups {
		store, err := v.Store()
		if err != nil {
			return nil, &storage.InvalidError{Op: "backup " + v.Name, Reason: err.Error()}
		}
		v.Pos = Pos{} // a section that has only moved is unchanged
		section := struct {
			Backup
			dirs string
		}{Backup: v}
		if v.RestoreIfMissing { // only a new run records the mount points
			section.dirs = strings.Join(slices.Sorted(slices.Values(m.Dirs())), "\n")
		}
		var args []string
		if archiveurl.Scheme(v.URL) != "s3" { // only the section has all the settings of a bucket
			args = cmdline.ArchiveArgs(v.URL, v.KeyFile)
		}
		all = append(all, backups.Backup{
			Name:             v.Name,
			URL:              v.URL,
			Args:             args,
			Interval:         v.Interval,
			Retention:        v.Retention,
			NoExpire:         v.NoExpire,
			RestoreIfMissing: v.RestoreIfMissing,
			Store:            store,
			Section:          section,
			Options:          v.Options,
			TempDir:          tempDir,
			Mounts:           m.mountPoints,
		})
	}
	return all, nil
}

// mountPoints returns the mount points of the mirror's directories on a host, except of disks that hang.
func (m *Mirror) mountPoints(host string) (points []string) {
	for _, dir := range m.here(host).Dirs() {
		if point, _ := withDiskTimeout(func() string { return mounts.Of(dir) }); point != "" && !slices.Contains(points, point) {
			points = append(points, point)
		}
	}
	return points
}

// prepareBackups returns the backups of a mirror that is about to be opened.
func (o *Opened) prepareBackups(name string, k *Mirror, logger *slog.Logger) (*backups.Set, error) {
	all, err := k.backupJobs()
	o.backups[name] = backups.NewSet(all, logger)
	return o.backups[name], err
}

// startBackups starts the archivers of an open mirror. It does not wait for any archive.
func (o *Opened) startBackups(name, host string) {
	if host == "" {
		host, _ = os.Hostname() // only for display
	}
	var term uint64
	if o.term != nil {
		term = o.term.Number()
	}
	o.backups[name].Related.Store(len(o.backups) > 1)
	o.backups[name].Start(o.Mirrors[name], host, term)
	o.closers = append(o.closers, resource{o.backups[name], name})
}
