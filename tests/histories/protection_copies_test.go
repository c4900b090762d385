package histories_test

// This file has the steps in which an operator handles the files, and changes no data.

import (
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing/synctest"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
)

func (r *protRun) moveFiles() {
	r.stopOrKill()
	released := r.oneIn(4) // its table is hidden, and is left behind
	dirs := protPick(r, []string{"blobs"}, []string{"."}, []string{"blobs", "."})
	for _, name := range r.oneOrAll() {
		if released {
			r.asReleased(name)
		}
		for _, dir := range dirs {
			r.note("move %s/%s/*", name, dir)
			r.moveVisible(filepath.Join(r.home(name), dir))
		}
	}
	if r.start(); !released {
		r.wantSumsKept()
	}
}

// stage packs a copy of a backend that consists of hard links.
func (r *protRun) stage() {
	r.commitBlobs() // the pack removes the earlier revisions
	name, staging := protPick(r, r.full()...), r.tempName("staging")
	if synctest.Wait(); r.oneIn(2) {
		r.stop()
	}
	ownLog := r.m != nil || r.oneIn(2) // a running server locks the log
	r.note("link %s; the log is copied: %v", name, ownLog)
	r.copyTree(r.home(name), r.home(staging), func(path string) bool {
		return !ownLog || path != r.file(name) && path != r.file(name)+".lock"
	})
	s := r.openAlone(staging, filestorage.Sync)
	defer s.Close()
	r.must("pack the staging site", s.Pack(r.ctx, raidstorage.PackOptions{Through: raidstorage.MaxTID, GC: true}))
	r.must("close the staging site", s.Close())
	if r.m != nil {
		r.stop() // the start counts the blobs
	}
	r.start()
	r.wantSumsKept()
}

// rsyncBlobs copies an earlier state of the blob directories over the present one. That can bring back the
// table of 0.7.0, and blobs that a pack has removed.
func (r *protRun) rsyncBlobs() {
	names, night := r.oneOrAll(), r.tempName("night")
	if r.oneIn(2) {
		r.stop()
		r.asReleased(r.names...)
	}
	for _, name := range names {
		r.copyTree(r.blobDir(name), r.home(night+name), nil)
	}
	if r.m == nil {
		r.start()
	}
	protPick(r, r.commitBlobs, r.pack)()
	r.perhapsStopped(func() {
		r.note("rsync to %v", names)
		for _, name := range names {
			r.copyTree(r.home(night+name), r.blobDir(name), nil)
		}
	})
}

// chmod makes all files read-only that a server need not write, and sometimes the table.
func (r *protRun) chmod() {
	r.perhapsStopped(func() {
		for _, name := range r.oneOrAll() {
			if r.m == nil && r.oneIn(3) {
				r.asReleased(name)
			}
			table := r.oneIn(2)
			r.note("chmod %s; its table too: %v", name, table)
			r.walk(r.home(name), func(path string, info fs.FileInfo) {
				mode := fs.FileMode(0o640)
				if info.IsDir() {
					mode = 0o750
				} else if strings.HasPrefix(path, r.blobDir(name)) || table && path == r.table(name) {
					mode = 0o440
				}
				r.must("chmod", os.Chmod(path, mode))
			})
		}
	})
	r.commitBlobs()
}

func (r *protRun) deleteTables() {
	names := slices.Concat(r.oneOrAll(), r.full()[:1])
	r.perhapsStopped(func() {
		r.note("delete the tables of %v", names)
		for _, name := range names {
			r.remove(r.table(name))
		}
	})
	if r.commitBlobs(); r.oneIn(2) {
		r.stopOrKill()
		r.start()
	}
}

func (r *protRun) damageSums() {
	r.stopOrKill()
	for _, name := range r.oneOrAll() {
		for _, path := range r.glob(protPick(r, r.table(name), r.table(name), r.logSums(name), r.file(name)+".*sums")) {
			if r.oneIn(4) {
				r.note("delete %s", r.short(path))
				r.remove(path)
			} else {
				r.spoil(path, protPick(r, "flip", "zero", "misplace", "cut"))
			}
		}
	}
	r.start()
}
