package config

import (
	"cmp"
	"context"
	"fmt"
	"path/filepath"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage/archive/s3"
	"github.com/zeoraid/raidstorage/internal/disk/diskguard"
	"github.com/zeoraid/raidstorage/internal/disk/mounts"
	"github.com/zeoraid/raidstorage/internal/server/setup/archiveurl"
	"github.com/zeoraid/raidstorage/storage"
)

// Bounds of a backup's settings.
const (
	minBackupInterval = 10 * time.Millisecond
	minRetention      = time.Hour // "30" or "30m" is more likely a mistake for 30 days or months
)

// backups reads the <backup> sections of a mirror.
func (b *builder) backups(mirror *section) (all []Backup) {
	for _, n := range mirror.sections("backup") {
		if b.mirrorDepth > 1 {
			mirror.fault(n.pos, "<backup> belongs in the outermost <raidstorage>")
			continue
		}
		v := b.backup(n)
		if v.RestoreIfMissing && (&Mirror{Backups: all}).restoresIfMissing() {
			mirror.fault(n.pos, "only one <backup> of a mirror can have restore-if-missing")
		}
		all = append(all, v)
	}
	return all
}

func (b *builder) backup(n *node) Backup {
	s := b.section(n)
	defer s.end()
	v := Backup{Name: n.name, Pos: n.pos}
	if v.Name == "" {
		s.fault(n.pos, "a <backup> must have a name, as in <backup offsite>")
	}
	s.require("url")
	urlPos, hasURL := read(s, "url", &v.URL, b.l.parsePlainPath)
	s.duration("interval", &v.Interval, parseInterval, minBackupInterval, maxTimeout)
	s.duration("retention", &v.Retention, ParseRetention, 0, maxDuration)
	backupS3(s, &v)
	expire := true
	s.boolean("expire", &expire)
	v.NoExpire = !expire
	s.boolean("restore-if-missing", &v.RestoreIfMissing)
	read(s, "temp-dir", &v.TempDir, b.l.parsePlainPath)
	if pos, ok := read(s, "key-file", &v.KeyFile, b.l.parsePlainPath); ok && v.KeyFile == "" {
		s.fault(pos, "key-file: the value is empty")
	} else {
		b.checkPrivate(pos, s.title()+": the key file", v.KeyFile)
	}
	if !hasURL {
		return v
	}
	if _, err := v.Store(); err != nil {
		s.fault(urlPos, "url: %v", err)
		v.URL = ""
	} else if archiveurl.Scheme(v.URL) == "" {
		b.requireAbsolute(s, "url")
		b.relative = b.relative || !filepath.IsAbs(v.URL)
	}
	return v
}

// ParseRetention parses a retention period in configuration file syntax, such as 30d. It refuses
// the unit M, which can mean minutes or months.
func ParseRetention(text string) (time.Duration, error) {
	d, err := parsePeriod(text)
	if err == nil && d < minRetention {
		err = fmt.Errorf("%v is too short; use at least 1h, or a value such as 30d", d)
	}
	return d, err
}

// backupS3 reads the keys of an S3 store.
func backupS3(s *section, v *Backup) {
	s.text("endpoint", &v.S3.Endpoint)
	s.text("region", &v.S3.Region)
	s.boolean("virtual-host", &v.S3.VirtualHost)
	s.text("access-key-id", &v.S3.AccessKeyID)
	s.text("secret-access-key", &v.S3.SecretAccessKey)
	read(s, "credentials-file", &v.S3.CredentialsFile, s.l.parsePlainPath)
	s.text("profile", &v.S3.Profile)
	s.boolean("instance-credentials", &v.S3.InstanceCredentials)
	if v.S3 != (s3.Config{}) && v.URL != "" && archiveurl.Scheme(v.URL) != "s3" {
		s.fault(s.pos, "%s has keys for S3, but its url does not start with s3://", s.title())
	}
}

// checkBackups rejects archives that overlap each other or the files of a storage.
func (b *builder) checkBackups() {
	var earlier []Backup
	for _, v := range b.config.Backups() {
		if v.URL == "" { // already reported
			continue
		}
		if problem := v.conflict(earlier, b.config.storagePaths(b.config.Storages, "", absolute), absolute); problem != "" {
			b.l.faults.add(v.Pos, fmt.Sprintf("backup %s: %s", quote(v.Name), problem), "")
		}
		earlier = append(earlier, v)
	}
}

// CheckBackupLinks repeats checkBackups with symbolic links resolved. It is not part of [Load],
// which standbys call repeatedly, because it accesses disks. It is incomplete if one of them hangs.
func (c *Config) CheckBackupLinks() error {
	all := c.Backups()
	if len(all) == 0 {
		return nil
	}
	used, _ := WithDiskTimeout(func() []string { return c.storagePaths(c.Here(), "", mounts.Resolve) })
	archives := diskguard.New("") // one guard, so that the waits do not add up
	resolve := func(path string) string {
		resolved, _ := diskguard.Call(context.Background(), archives, diskguard.OptionalTimeout,
			func() (string, error) { return mounts.Resolve(path), nil }, nil)
		return cmp.Or(resolved, absolute(path))
	}
	for i, v := range all {
		if problem := v.conflict(all[:i], used, resolve); problem != "" {
			return &storage.InvalidError{Op: "backup " + v.Name, Reason: "with symbolic links resolved, " + problem}
		}
	}
	return nil
}

// conflict describes an overlap of the archive with those of others, its key file or one of the
// used paths. It returns "" if there is none. resolve puts a path into the form that used has.
func (v Backup) conflict(others []Backup, used []string, resolve func(string) string) string {
	place := v.place(resolve)
	for _, other := range others {
		if p := other.place(resolve); within(place, p) || within(p, place) {
			return fmt.Sprintf("its url overlaps that of backup %s in line %d; each backup needs an archive of its own",
				quote(other.Name), other.Pos.Line)
		}
	}
	if v.KeyFile != "" && within(resolve(v.KeyFile), place) {
		return "key-file is inside the archive; keep the key elsewhere"
	}
	for _, path := range used {
		if within(place, path) || within(path, place) {
			return fmt.Sprintf("the archive overlaps %s, which belongs to a storage; put the archive on another disk", quote(path))
		}
	}
	return ""
}

// storagePaths returns the files and directories that belong to storages. The directory of a Data.fs
// is among them unless it also holds the configuration file or stateDir, and so is not the backend's own.
func (c *Config) storagePaths(storages []Storage, stateDir string, resolve func(string) string) (all []string) {
	add := func(path string) string {
		if path != "" {
			path = resolve(path)
			all = append(all, path)
		}
		return path
	}
	for _, v := range storages {
		switch k := v.Kind.(type) {
		case *Mirror:
			members := c.storagePaths(k.Members, add(k.StateDir), resolve)
			all = append(all, members...)
		case *FileStorage:
			add(k.Path)
			add(k.BlobDir)
			// Links in the last element are not followed: a linked file says nothing about its directory.
			if dir := resolve(filepath.Dir(k.Path)); k.Path != "" && !within(resolve(filepath.Dir(c.Path)), dir) && !within(stateDir, dir) {
				all = append(all, dir)
			}
		}
	}
	return all
}

// within reports whether path is dir or lies below it.
func within(path, dir string) bool {
	return strings.HasPrefix(path+"/", strings.TrimSuffix(dir, "/")+"/")
}
