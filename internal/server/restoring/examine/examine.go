// Package examine finds out what a backend or an archive holds, and changes neither. The preview of a restore
// and the server that checks it both use it, so they judge a source alike. Every call has a timeout.
//
// It is tested through the restores in the tests of cmd/zeoraid.
package examine

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"time"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/call/limits"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/restoring/location"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
)

const (
	// Timeout bounds the time without progress in the opening of a log, and in each question to it.
	Timeout = 30 * time.Second
	// ArchiveTimeout bounds a call that lists an archive.
	ArchiveTimeout = time.Minute
)

// Log is an open log. The caller must close it.
type Log struct {
	storage.Storage
	Last  storage.TID
	Blank bool // see [compare.Blank]
	// Missing means that the file does not exist, or lacks even its header. The log is then empty.
	Missing bool
}

// Open calls open, and finds the end of the log. It abandons a disk that hangs.
func Open(ctx context.Context, open func(context.Context) (storage.Storage, error)) (l Log, err error) {
	policy := deadline.Abandoning(Timeout)
	policy.Late = func(opened any) { _ = opened.(storage.Storage).Close() } // nothing was written
	if l.Storage, err = deadline.Call(ctx, policy, open); err != nil {
		return Log{}, err
	}
	_, l.Missing = l.Storage.(missingFile)
	ctx, cancel := deadline.WithTimeout(ctx, Timeout)
	defer cancel()
	if l.Last, err = l.LastTID(ctx); err == nil {
		l.Blank, err = compare.Blank(ctx, l.Storage)
	}
	if err != nil {
		return Log{}, errors.Join(err, l.Close())
	}
	return l, nil
}

type missingFile struct{ storage.Storage }

// BackendFile opens the file of a backend, for [Open]. One that is missing or empty gives an empty log, and is
// not created, so a refused start leaves nothing behind that would obstruct a restore.
func BackendFile(ctx context.Context, file location.Location) (storage.Storage, error) {
	switch info, err := os.Stat(file.Target); {
	case errors.Is(err, fs.ErrNotExist), err == nil && info.Size() < limits.EmptyFileBytes:
		return missingFile{memstorage.New(file.Target)}, nil
	case err == nil && info.Size() == limits.EmptyFileBytes:
		return memstorage.New(file.Target), nil
	}
	return file.Open(ctx, false)
}

// FirstFrom is [compare.FirstFrom] with a timeout. A nil log is empty.
func FirstFrom(ctx context.Context, log storage.Storage, from, through storage.TID) (tid storage.TID, packed bool, _ error) {
	if log == nil || from > through {
		return 0, false, nil
	}
	ctx, cancel := deadline.WithTimeout(ctx, Timeout)
	defer cancel()
	defer storage.StillOpening(ctx)
	return compare.FirstFrom(ctx, log, from, through)
}

// Has reports whether log is shown to have the transaction tid.
func Has(ctx context.Context, log storage.Storage, tid storage.TID) bool {
	found, _, _ := FirstFrom(ctx, log, tid, tid)
	return tid != 0 && found == tid
}

// MayHaveHad reports whether log, up to through, has the transaction tid, or a pack may have removed it.
func MayHaveHad(ctx context.Context, log storage.Storage, tid, through storage.TID) bool {
	found, packed, _ := FirstFrom(ctx, log, tid, through)
	return found == tid || packed
}

// Archive is a readable archive.
type Archive struct {
	*archive.Archive
	Timelines []archive.Timeline // the current one first
	Last      storage.TID        // the end of the current one, or 0
}

// BackupLocation returns the archive of a <backup> section.
func BackupLocation(b config.Backup) location.Location {
	return location.Location{
		Kind:    location.Archive,
		Target:  b.URL,
		Options: location.Options{KeyFile: b.KeyFile, S3: b.S3},
		Files:   config.FileProcess(b),
	}
}

// OpenArchive opens an archive, and finds its end. contact bounds the wait for its first answer.
func OpenArchive(ctx context.Context, place location.Location, contact time.Duration) (a Archive, err error) {
	if a.Archive, err = deadline.Call(ctx, deadline.Abandoning(contact), place.OpenArchive); err != nil {
		return Archive{}, err
	}
	if a.Timelines, err = Ask(ctx, a.Archive.Timelines); err != nil {
		return Archive{}, err
	}
	if len(a.Timelines) > 0 {
		a.Last = a.Timelines[0].Last
	}
	return a, nil
}

// Relate compares log with an archive. The result is [archive.Undecided] if that fails.
func Relate(ctx context.Context, a *archive.Archive, log storage.Storage) archive.Relation {
	relation, err := Ask(ctx, func(ctx context.Context) (archive.Relation, error) { return a.Relate(ctx, log) })
	if err != nil {
		return archive.Undecided
	}
	return relation
}

// Ask bounds a call to an archive, whose disk may hang. Its end counts as progress of a takeover.
func Ask[T any](ctx context.Context, call func(context.Context) (T, error)) (T, error) {
	defer storage.StillOpening(ctx)
	return deadline.Call(ctx, deadline.Abandoning(ArchiveTimeout), call)
}
