package main

// This file creates the directories, the key and the archive of "zeoraid add". Each step accepts what a killed
// command has left of it.

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"syscall"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/disk/portablefs"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/process/daemon"
	"github.com/zeoraid/raidstorage/internal/server/setup/archiveurl"
	"github.com/zeoraid/raidstorage/internal/text/cmdline"
)

func (c *addCommand) prepare(ctx context.Context) error {
	o, err := daemon.OwnerOf(c.cfg)
	if err != nil {
		return err
	}
	if euid := os.Geteuid(); euid != 0 && o.UID != 0 && euid != o.UID {
		return fmt.Errorf("the server's files belong to user %d; run this command as that user, or as root", o.UID)
	}
	if c.Kind == config.AddBackup {
		return c.prepareArchive(ctx, o)
	}
	dirs := c.Dirs
	if c.Kind == config.AddDatabase { // the server may be unable to write its parent
		dirs = append(slices.Clone(dirs), c.mirror().StateDir)
	}
	for _, dir := range dirs {
		if err := c.prepareDir(dir, o); err != nil {
			return err
		}
		c.warnOfDenial(o.DirDenial(dir))
	}
	return nil
}

// warnOfDenial prints denial, unless that is "". It is no reason to refuse, because a service manager may give the
// server groups or capabilities that its user lacks.
func (c *addCommand) warnOfDenial(denial string) {
	if denial != "" {
		printLine(c.stderr, "warning: %s", denial)
	}
}

// prepareDir creates dir, unless that is "". It also gives the server an empty directory of root, such as a new disk.
func (c *addCommand) prepareDir(dir string, o daemon.Owner) error {
	if dir == "" {
		return nil
	}
	old := len(c.created.Created)
	if err := c.created.mkdir(dir, []string{dir}); err != nil {
		return err
	}
	created := c.created.Created[old:]
	entries, err := os.ReadDir(dir)
	owned := slices.Clone(created)
	if !slices.ContainsFunc(entries, func(e fs.DirEntry) bool { return !portablefs.IsSystemEntry(e.Name()) }) {
		owned = append(owned, dir)
	}
	for _, path := range owned {
		err = errors.Join(err, giveTo(o, path, false))
	}
	for _, path := range created {
		printLine(c.stdout, "created %s", path)
	}
	return err
}

// giveTo gives o a directory if it belongs to root, and with contents also root's files in it.
func giveTo(o daemon.Owner, dir string, contents bool) error {
	if os.Geteuid() != 0 || o.UID == 0 {
		return nil
	}
	root, err := os.OpenRoot(dir) // no link that the server's user may have put there leads out of it
	if err != nil {
		return err
	}
	defer root.Close() // nothing was written through it
	return fs.WalkDir(root.FS(), ".", func(path string, e fs.DirEntry, err error) error {
		if path != "." && (!contents || portablefs.IsSystemEntry(e.Name())) {
			if e.IsDir() {
				return fs.SkipDir
			}
			return nil
		}
		info, statErr := root.Lstat(path)
		if err != nil || statErr != nil || info.Sys().(*syscall.Stat_t).Uid != 0 {
			return errors.Join(err, statErr)
		}
		if err := root.Lchown(path, o.UID, o.GID); !osfile.IsDenied(err) { // a share may fake its owners
			return err
		}
		return nil
	})
}

// prepareArchive creates the archive, or accepts one that no mirror has used or that awaits an adoption.
func (c *addCommand) prepareArchive(ctx context.Context, o daemon.Owner) error {
	backups := c.mirror().Backups
	f := archiveFlags{backup: backups[slices.IndexFunc(backups, func(v config.Backup) bool { return v.Name == c.Name })]}
	dir, _ := archiveurl.Dir(f.backup.URL) // Load has checked it
	store, err := f.backup.Store()
	if err == nil {
		_, err = archive.Open(ctx, store, archive.Options{})
	}
	if errors.Is(err, archive.ErrNotArchive) { // an existing archive gets no new key, which would not open it
		if err := c.createArchive(ctx, &f, dir, o); err != nil {
			return err
		}
	}
	a, err := f.open(ctx, archive.Open)
	if err != nil {
		return fmt.Errorf("%s: %w", f.backup.URL, err)
	}
	switch owner, err := a.Ownership(ctx); {
	case err != nil:
		return err
	case owner.ID != "" && !owner.Adopted:
		adopt := cmdline.Build(append([]string{"backup", "adopt"}, cmdline.ArchiveArgs(f.backup.URL, c.KeyFile)...)...)
		return fmt.Errorf("%s holds the backup of a mirror on host %q; choose an empty place, or, if no server writes there any more, first run: %s",
			a.Name(), owner.Host, adopt)
	case owner.ID == "" && dir != "":
		if err := giveTo(o, dir, true); err != nil {
			return err
		}
	}
	c.warnOfDenial(o.DirDenial(dir))
	c.warnOfDenial(o.FileDenial(c.KeyFile))
	return nil
}

func (c *addCommand) createArchive(ctx context.Context, f *archiveFlags, dir string, o daemon.Owner) error {
	if err := c.prepareDir(dir, o); err != nil {
		return err
	}
	if _, err := os.Lstat(c.KeyFile); c.KeyFile != "" && errors.Is(err, fs.ErrNotExist) {
		if err := c.createKey(o); err != nil {
			return fmt.Errorf("create key file: %w", err)
		}
	}
	a, err := f.open(ctx, archive.Init)
	if err == nil {
		printLine(c.stdout, "created archive %s", a.Name())
	}
	return err
}

// createKey writes a new key, which appears complete and with its owner, and never replaces a file.
func (c *addCommand) createKey(o daemon.Owner) error {
	key, _, err := archive.GenerateKey()
	if err != nil {
		return err
	}
	f, err := os.CreateTemp(filepath.Dir(c.KeyFile), ".new-key-")
	if err != nil {
		return err
	}
	defer os.Remove(f.Name())
	if _, err = f.Write(key); err == nil && os.Geteuid() == 0 {
		err = f.Chown(o.UID, o.GID)
	}
	if err = errors.Join(err, f.Sync(), f.Close()); err != nil {
		return err
	}
	// First, so that no kill leaves a key without this notice.
	printLine(c.stderr, "generated the key %s; keep a copy on another machine, because nothing can be restored without it", c.KeyFile)
	if err := os.Link(f.Name(), c.KeyFile); err != nil {
		return err
	}
	return osfile.SyncParent(c.KeyFile)
}
