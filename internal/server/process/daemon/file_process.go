package daemon

import (
	"path/filepath"
	"slices"

	"github.com/zeoraid/raidstorage/internal/disk/fileproc"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/setup/archiveurl"
)

// useFileProcess returns the server's file process, and attaches it to the backups of the
// configuration, and of each one that is loaded later. It returns nil if the server needs none.
func (o *Options) useFileProcess() *fileproc.Process {
	if !o.OwnsProcess {
		return nil
	}
	files := fileproc.New(func(err error) {
		o.printError(err.Error() + "; a backup or log file on a disk that hangs can block alerts and restarts")
	})
	attachBackups(files, o.Started)
	load := o.Load
	o.Load = func() (*config.Config, error) {
		cfg, err := load()
		if err == nil {
			attachBackups(files, cfg)
		}
		return cfg, err
	}
	files.Start() // later, the open files of a backend that hangs could block that
	return files
}

func attachBackups(files *fileproc.Process, cfg *config.Config) {
	for _, b := range backupSections(cfg) {
		config.UseFileProcess(b, files)
	}
}

func backupSections(cfg *config.Config) (all []*config.Backup) {
	for _, s := range cfg.Storages {
		if m, ok := s.Kind.(*config.Mirror); ok {
			for i := range m.Backups {
				all = append(all, &m.Backups[i])
			}
		}
	}
	return all
}

// IsolateHungBackups makes a command use a file process for the backup directories that do not respond, so
// that it can still change its user and exit. The others stay direct, which is faster.
func IsolateHungBackups(cfg *config.Config, report func(dir string)) (end func()) {
	files := NewProber()
	for _, b := range backupSections(cfg) {
		if dir, _ := archiveurl.Dir(b.URL); dir != "" && files.Probe(filepath.Join(dir, "archive.json")) != nil {
			config.UseFileProcess(b, files)
			report(dir)
		}
	}
	return files.Close
}

// NewProber returns a file process for [fileproc.Process.Probe]. It keeps its user when this process
// changes to another one.
func NewProber() *fileproc.Process {
	return fileproc.New(func(error) {}) // the server's own file process reports the same failure
}

// withoutHungFiles returns a copy of cfg without the log files and the pid file whose disks hang.
// A start or stop waits up to 2 s for such a pid file, as it does for a backup's key and the on-event program.
func withoutHungFiles(cfg *config.Config) *config.Config {
	prober, rest := NewProber(), *cfg
	defer prober.Close()
	rest.Log.Files = slices.DeleteFunc(slices.Clone(cfg.Log.Files), func(f config.LogFile) bool {
		return !f.Standard() && prober.Probe(f.Path) != nil
	})
	if path := cfg.Server.PIDFile; path != "" && prober.Probe(path) != nil {
		rest.Server.PIDFile = ""
	}
	return &rest
}
