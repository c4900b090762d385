// Package backup opens a mirror with continuous backups, which protect it as a <backup> section protects a mirror
// of the zeoraid server.
//
// Create each archive once, with [archive.Init]. Do not create it at every start: if its disk is not mounted,
// that would begin an empty archive on the wrong disk. Package archive also restores and verifies archives.
//
// # Restore
//
//  1. Open a new file with filestorage.Open, with the path and the BlobDir of one backend. Fill it with
//     [archive.Archive.Restore], and close it.
//  2. Open the mirror with [raidstorage.Open], a new state directory and [raidstorage.Config.Restored]. It fills its
//     other backends. A rehearsal or a copy ends here.
//  3. To replace the old mirror, call [archive.Archive.AskOwner], which waits up to 30 seconds, and fails if that
//     mirror still runs. Then call [archive.Archive.Adopt] with the new mirror's Status().Membership.Mirror.
//  4. Close the mirror, and use [Open] from now on. The old mirror then refuses commits.
package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"slices"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/internal/replica/health"
	"github.com/zeoraid/raidstorage/internal/services/backups"
)

// Open is like [raidstorage.Open], and also runs the archivers until the mirror is closed. The keys of archivers name
// the backups in warnings and reports. NewCollector in package metrics takes the same map.
//
//   - A pack keeps the history that an archive still lacks.
//   - Reads, verifications and resyncs take from the archives what no backend has intact.
//   - Each [archive.Alert] is a warning of the kind "backup-KIND" in [raidstorage.Mirror.Status].
//   - Commits fail with a [*raidstorage.UnavailableError] while an archive shows that the mirror is outdated: it lacks
//     archived commits, or another mirror has replaced it. Restore it, or accept its state with [archive.Archive.Adopt].
//   - [raidstorage.Mirror.Close] first uploads the remaining transactions, within [archive.Config.FlushTimeout]. If
//     that fails, it still closes the mirror, and returns the error.
//
// Open waits for the archives only if the mirror is empty. It returns [archive.ErrForeign] if one of them holds the
// database of another mirror, as after the loss of all files and the state directory. In its first 3 seconds, the
// mirror delays commits until all archives have answered. An unreachable archive causes only a warning, and holds
// back packs.
//
// Do not call Run or Sync of the archivers, and do not give them to another mirror until this one is closed. Each one
// verifies its archive by restoring it to [archive.Options.TempDir], which therefore needs space for the database.
// Open sets cfg.PackLimit and cfg.Archives, and returns a [*raidstorage.InvalidError] if they are set already.
func Open(ctx context.Context, cfg raidstorage.Config, archivers map[string]*archive.Archiver) (*raidstorage.Mirror, error) {
	const op = "open mirror with backups"
	if cfg.PackLimit != nil || cfg.Archives != nil {
		return nil, &raidstorage.InvalidError{Op: op, Reason: "Config.PackLimit or Config.Archives is set"}
	}
	var all []backups.Backup
	for _, name := range slices.Sorted(maps.Keys(archivers)) {
		if archivers[name] == nil {
			return nil, &raidstorage.InvalidError{Op: op, Reason: fmt.Sprintf("archiver %q is nil", name)}
		}
		all = append(all, backups.Backup{Name: name, Archiver: archivers[name]})
	}
	set := backups.NewSet(all, cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler)))
	set.Attach(&cfg)
	mirror, err := raidstorage.Open(ctx, cfg)
	if err != nil {
		return nil, err
	}
	if err := checkLoss(ctx, mirror, all); err != nil {
		return nil, errors.Join(err, mirror.Close())
	}
	host, _ := os.Hostname() // only for display
	set.Start(mirror, host, 0)
	health.LocalOf(mirror).CloseFirst(set.Close)
	return mirror, nil
}

// checkLoss keeps an empty mirror from being served in place of an archived database (rule O5).
func checkLoss(ctx context.Context, mirror *raidstorage.Mirror, all []backups.Backup) error {
	if last, err := mirror.LastTID(ctx); err != nil || last != 0 {
		return err
	}
	id := mirror.Status().Membership.Mirror
	for _, b := range all {
		err := opening.Private[*archive.Archiver]().CheckEmpty(ctx, b.Archiver, id)
		if errors.Is(err, archive.ErrForeign) { // the archiver reports an archive that cannot be read
			return fmt.Errorf("backup %s: %w; mount any missing disk; %s", b.Name, err, archive.Hint(err))
		}
	}
	return ctx.Err()
}
