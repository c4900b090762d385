package config

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/archive/s3"
	"github.com/zeoraid/raidstorage/internal/disk/fileproc"
	"github.com/zeoraid/raidstorage/internal/server/setup/archiveurl"
)

// Backup is a <backup> section: a continuous backup of a mirror. Zero durations select the defaults
// of [archive.Config].
type Backup struct {
	Name      string
	Pos       Pos    // position of its section
	URL       string // a directory, file:///PATH or s3://BUCKET/PREFIX
	Interval  time.Duration
	Retention time.Duration
	NoExpire  bool   // the server deletes nothing from the archive
	KeyFile   string // empty means no encryption
	// TempDir holds the files that verification restores. The default is the mirror's temporary
	// directory.
	TempDir string
	S3      s3.Config // URL supplies Bucket and Prefix
	// RestoreIfMissing makes "zeoraid serve" restore the mirror from this backup if it has lost everything.
	// running.Open restores nothing, but lets such a server replace this one: see [archive.Config.Replaceable].
	RestoreIfMissing bool

	files *fileproc.Process // see UseFileProcess
}

// UseFileProcess makes the backup access a directory archive, the key and the credentials through a child process.
func UseFileProcess(v *Backup, files *fileproc.Process) { v.files = files }

// FileProcess returns the argument of [UseFileProcess], or nil.
func FileProcess(v Backup) *fileproc.Process { return v.files }

// Backups returns the backups of all mirrors.
func (c *Config) Backups() (all []Backup) {
	for _, m := range Mirrors(c.Storages) {
		all = append(all, m.Backups...)
	}
	return all
}

func (m *Mirror) restoresIfMissing() bool {
	return slices.ContainsFunc(m.Backups, func(v Backup) bool { return v.RestoreIfMissing })
}

// Dirs returns the state directory and the directories of the file backends, as configured.
func (m *Mirror) Dirs() []string {
	dirs := []string{m.StateDir}
	for _, v := range m.Members {
		if f, ok := v.Kind.(*FileStorage); ok {
			dirs = append(dirs, filepath.Dir(f.Path))
			if f.BlobDir != "" {
				dirs = append(dirs, f.BlobDir)
			}
		}
	}
	return dirs
}

// Store returns the store of the archive, without accessing it.
func (v Backup) Store() (archive.Store, error) {
	return archiveurl.Open(v.URL, archiveurl.Options{S3: v.S3, Files: v.files})
}

// Options returns the options for opening the archive. It reads the key file.
func (v Backup) Options() (archive.Options, error) {
	opts := archive.Options{TempDir: v.TempDir}
	if v.KeyFile == "" {
		return opts, nil
	}
	const maxKey = 1 << 16
	var err error
	opts.Key, err = v.files.ReadFile(v.KeyFile, maxKey)
	switch {
	case err != nil:
		return opts, fmt.Errorf("read key file: %w", err)
	case len(opts.Key) == 0: // it must not be taken for "no encryption"
		return opts, fmt.Errorf("key file %s is empty", v.KeyFile)
	}
	return opts, nil
}

// place returns a path that identifies the archive, for finding overlaps. The URL must be valid.
func (v Backup) place(resolve func(string) string) string {
	if dir, _ := archiveurl.Dir(v.URL); dir != "" {
		return resolve(dir)
	}
	path, query, _ := strings.Cut(v.URL, "?")
	return "endpoint " + v.S3.Endpoint + query + " " + strings.TrimRight(path, "/")
}

func (v Backup) equal(other Backup) bool {
	v.Pos = other.Pos
	return v == other
}

// backupChanges describes the differences by name only, because settings may be secret.
func backupChanges(from, to []Backup) (all []string) {
	has := func(backups []Backup, name string) bool {
		return slices.ContainsFunc(backups, func(v Backup) bool { return v.Name == name })
	}
	for _, v := range to {
		if !has(from, v.Name) {
			all = append(all, "add backup "+v.Name)
		} else if !slices.ContainsFunc(from, v.equal) {
			all = append(all, "change backup "+v.Name)
		}
	}
	for _, v := range from {
		if !has(to, v.Name) {
			all = append(all, "remove backup "+v.Name+"; its archive is kept")
		}
	}
	return all
}
