package filestorage

// An orphan is a blob file without a record. Restoring an older Data.fs leaves orphans, and so does a crash during a
// commit. The blobs of another database in the same directory look the same, so a pack only counts them (rule K10).

import (
	"fmt"
	"log/slog"

	"github.com/zeoraid/raidstorage/filestorage/internal/blobstore"
	"github.com/zeoraid/raidstorage/filestorage/internal/logfile"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/disk/presence"
	"github.com/zeoraid/raidstorage/internal/text/cmdline"
)

// orphanReport is the result of a count that has found orphans.
type orphanReport struct {
	text           string
	hasOtherWriter bool // they may be its blobs
}

// reportOrphans logs the orphans among live.names, and keeps the report for [Storage.Room] until the next count has ended.
func (s *Storage) reportOrphans(live *liveBlobs) error {
	if osfile.Exists(s.path+unsweptSuffix) || osfile.Exists(s.path+copyingSuffix) { // the log may be about to get their records
		return nil
	}
	end := blobstore.LiveEnd{Last: live.last, Opened: logfile.LockedSince(s.path)}
	count := 0
	for i, name := range live.names {
		if !live.marks[i] && s.blobs.IsOrphan(name, end) {
			count++
		}
		if err := live.r.ctx.Err(); err != nil {
			return err
		}
	}
	if count == 0 {
		s.packs.orphans.Store(nil)
		return nil
	}
	dir := cmdline.Path(s.blobs.Dir())
	hint := "to list them, run: " + cmdline.Build("fs", "check", "-live", "-blob-dir", dir, cmdline.Path(s.path))
	level, hasOtherWriter := slog.LevelInfo, s.blobs.HasOtherWriter()
	if hasOtherWriter {
		level = slog.LevelWarn
		hint = "another storage has that directory open, so " + presence.Hint(s.blobs.Dir()) + "; " + hint
	}
	s.log.Log(live.r.ctx, level, "pack keeps orphaned blobs", "backend", s.path, "directory", dir, "blobs", count, "hint", hint)
	s.packs.orphans.Store(&orphanReport{fmt.Sprintf("orphaned blobs kept in %s: %d; %s", dir, count, hint), hasOtherWriter})
	return nil
}

// countOrphans ends a pack that has left the file unchanged. That has succeeded even if the blobs cannot be listed.
func (r *packReader) countOrphans(copied *copiedBlobs) error {
	live, err := r.findLiveBlobs(copied)
	if err == nil {
		defer live.r.close()
		err = r.s.reportOrphans(live)
	}
	if err != nil && r.interrupted() == nil {
		r.s.log.Warn("pack cannot look for orphaned blobs", "backend", r.s.path, "err", err)
		return nil
	}
	return err
}
