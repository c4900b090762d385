package running

import (
	"log/slog"
	"os"
	"slices"
	"strings"

	"github.com/zeoraid/raidstorage/internal/disk/mounts"
	"github.com/zeoraid/raidstorage/internal/disk/tempdir"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/setup/archiveurl"
	"github.com/zeoraid/raidstorage/internal/services/backups"
	"github.com/zeoraid/raidstorage/internal/text/cmdline"
	"github.com/zeoraid/raidstorage/storage"
)

// Backups returns the status of the backups of the named mirror.
func (o *Opened) Backups(mirror string) []backups.Status {
	if s := o.current().backups[mirror]; s != nil {
		return s.Refresh()
	}
	return nil
}

// backupJobs validates the backups, and starts nothing.
func backupJobs(m *config.Mirror) (all []backups.Backup, err error) {
	tempDir := func(disks *tempdir.Disks) string { return firstResponsive(disks, ownTempDirs(m)) }
	for _, v := range m.Backups {
		store, err := v.Store()
		if err != nil {
			return nil, &storage.InvalidError{Op: "backup " + v.Name, Reason: err.Error()}
		}
		v.Pos = config.Pos{} // a section that has only moved is unchanged
		section := struct {
			config.Backup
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
			Mounts:           func(host string) []string { return mountPoints(m, host) },
		})
	}
	return all, nil
}

// mountPoints returns the mount points of the mirror's directories on a host, except of disks that hang.
func mountPoints(m *config.Mirror, host string) (points []string) {
	for _, dir := range config.OnHost(m, host).Dirs() {
		if point, _ := config.WithDiskTimeout(func() string { return mounts.Of(dir) }); point != "" && !slices.Contains(points, point) {
			points = append(points, point)
		}
	}
	return points
}

// prepareBackups returns the backups of a mirror that is about to be opened.
func (o *Opened) prepareBackups(name string, k *config.Mirror, logger *slog.Logger) (*backups.Set, error) {
	all, err := backupJobs(k)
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
