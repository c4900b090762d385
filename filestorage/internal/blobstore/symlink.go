package blobstore

import (
	"context"
	"crypto/rand"
	"errors"
	"os"
	"path/filepath"

	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/storage"
)

// A blob file may be a symbolic link, left by an operator who moved large blobs to another disk or
// by a tool that removes duplicates. Reads follow the link, and a dangling link is a missing blob.
// Removals and repairs affect only the link, because other files may share its target.

// maxLinkHops is the longest chain of symbolic links that Linux follows.
const maxLinkHops = 40

// detachLinks durably replaces with regular files the symbolic links in d that depend on one of the
// named blobs in from, which are about to be removed.
func (d *directory) detachLinks(ctx context.Context, from *directory, names []Name) error {
	if len(names) == 0 {
		return nil
	}
	links, err := (&directory{path: d.path, layout: d.layout, linksOnly: true}).list(ctx, nil)
	if err != nil || len(links) == 0 {
		return err
	}
	doomed := make(map[string]bool, len(names))
	for _, name := range names {
		doomed[resolveParent(from.file(name.OID, name.TID))] = true
	}
	for _, link := range links {
		storage.StillOpening(ctx)
		if err := ctx.Err(); err != nil {
			return err
		}
		if path := d.file(link.OID, link.TID); leadsThrough(path, doomed) {
			if err := ignoreMissing(d.detach(path)); err != nil { // it may be dangling already
				return err
			}
		}
	}
	return nil
}

// resolveParent returns the absolute name of path without symbolic links among its directories.
func resolveParent(path string) string {
	dir, name := filepath.Split(path) // unlike Dir, it leaves ".." after a link to be resolved
	if real, err := filepath.EvalSymlinks(dir); err == nil {
		dir = real
	}
	if wd, err := os.Getwd(); err == nil && !filepath.IsAbs(dir) {
		wd, _ = filepath.EvalSymlinks(wd) // if this fails, so does the relative path
		dir = filepath.Join(wd, dir)
	}
	return filepath.Join(dir, name)
}

// leadsThrough reports whether the chain of symbolic links from path includes one of files, which
// are results of resolveParent.
func leadsThrough(path string, files map[string]bool) bool {
	for range maxLinkHops {
		target, err := os.Readlink(path)
		if err != nil {
			return false
		}
		if !filepath.IsAbs(target) {
			target = filepath.Dir(path) + string(filepath.Separator) + target
		}
		if path = resolveParent(target); files[path] {
			return true
		}
	}
	return false
}

// detach atomically replaces the symbolic link at path with a hard link to its target, or a copy.
func (d *directory) detach(path string) error {
	if _, err := os.Stat(path); err != nil {
		return err
	}
	temp := filepath.Join(filepath.Dir(path), d.tempPrefix()+rand.Text()+blobTempSuffix)
	if err := d.link(osfile.RealPath(path), temp); err != nil {
		return err
	}
	if err := os.Rename(temp, path); err != nil {
		return errors.Join(err, os.Remove(temp))
	}
	return d.syncDir(filepath.Dir(path))
}
