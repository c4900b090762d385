package transfer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/format/pickleref"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/replica/logcopy"
	"github.com/zeoraid/raidstorage/internal/server/restoring/location"
	"github.com/zeoraid/raidstorage/internal/text/plaintext"
	"github.com/zeoraid/raidstorage/internal/text/pointintime"
	"github.com/zeoraid/raidstorage/storage"
)

const (
	newDestHint = "copy to a new file or an empty storage instead"
	restartHint = "it is left from an interrupted copy: remove it and its blobs to start again"
)

// resumeError is a refusal that removing the partial file would overcome.
type resumeError struct{ error }

func (e resumeError) Unwrap() error { return e.error }

// refuseResume is like [location.Refuse], for a partial file that cannot be continued.
func refuseResume(hint, format string, args ...any) error {
	return resumeError{location.Refuse(hint, format, args...)}
}

// refuseDest refuses to continue the destination, which may be a partial file.
func (c *copier) refuseDest(format string, args ...any) error {
	if c.unfinished != nil {
		return refuseResume(restartHint, format, args...)
	}
	return location.Refuse(newDestHint, format, args...)
}

// MustRestart reports whether job has failed with err because its partial file cannot be continued.
func MustRestart(job Job, err error) bool {
	if damage, ok := errors.AsType[*storage.CorruptError](err); ok {
		return damage.Storage == newFile{path: job.Dest.Target}.partial()
	}
	return errors.Is(err, ErrDiffers) || errtype.Is[resumeError](err)
}

func describe(tid storage.TID) string { return pointintime.Describe(tid, time.Local) }

// checkDistinct refuses a job whose sides overlap, or whose new file exists.
func checkDistinct(job Job) error {
	source, dest := job.Source, job.Dest
	switch {
	case job.NewFile && osfile.Exists(dest.Target):
		return errExists(dest.Target)
	case source.Kind != dest.Kind:
	case source == dest || source.Kind != location.Server && sameFile(source.Target, dest.Target):
		return location.Refuse("", "the source and the destination are the same: %v", source)
	case source.Kind == location.File && sameFile(source.BlobDir, dest.BlobDir):
		return location.Refuse("two databases cannot share one", "the blob directories of both sides are the same: %s", source.BlobDir)
	}
	return nil
}

// end returns the tid through which to copy. It refuses a time whose state the source lacks.
func (c *copier) end(ctx context.Context) (storage.TID, error) {
	last, err := c.source.LastTID(ctx)
	if err != nil || c.at == 0 {
		c.warnOnce(location.UnreadTail(c.source))
		return last, err
	}
	if c.Source.Kind != location.Archive { // an archive was opened at that time
		if err := c.checkState(ctx); err != nil {
			return 0, err
		}
	}
	warning, err := c.Source.CheckReach(ctx, c.source, c.At)
	if err == nil && c.At.Named && !c.At.Before {
		// The transaction may be on another timeline, or may have been lost in a failover.
		found := last
		if c.Source.Kind != location.Archive {
			found, _, err = compare.FirstFrom(ctx, c.source, c.at, c.at)
		}
		if err == nil && found != c.at {
			warning = fmt.Sprintf("%v has no transaction %s; the copy ends with the last one before it", c.Source, describe(c.at))
		}
	}
	c.warnOnce(warning)
	return min(c.at, last), err
}

// checkState refuses a file or server whose history starts after At, or was packed beyond it.
func (c *copier) checkState(ctx context.Context) error {
	packed, err := logcopy.PackedAfter(ctx, c.source, c.at)
	if err != nil {
		return err
	}
	if packed {
		horizon, err := compare.PackHorizon(ctx, c.source)
		return cmp.Or(err, location.Refuse("restore an earlier state from an archive",
			"%v does not have the state at %s: it was packed to %s", c.Source, describe(c.at), describe(horizon)))
	}
	first, _, err := compare.FirstFrom(ctx, c.source, 1, c.at)
	if err == nil && first == 0 {
		err = location.Refuse(`"zeoraid log" lists the transactions`, "%v has no transaction at or before %s", c.Source, describe(c.at))
	}
	return err
}

// openDest opens the destination for writing, after every check that needs no write access.
func (c *copier) openDest(ctx context.Context, through storage.TID) (err error) {
	if c.Dest.Kind == location.File && !osfile.Exists(c.Dest.Target) && !c.related {
		return c.createFile(ctx, through)
	}
	if c.NewFile {
		return errExists(c.Dest.Target)
	}
	if !c.related || c.Dest.Kind == location.Server && c.result.Last == 0 { // see matchDest
		if err := c.checkExisting(ctx, through); err != nil {
			return err
		}
	}
	c.dest, err = c.Dest.Open(ctx, true)
	return err
}

func errExists(path string) error {
	return location.Refuse("existing files are never overwritten: specify a new path, or move the file away", "%s already exists", path)
}

func (c *copier) createFile(ctx context.Context, through storage.TID) (err error) {
	f := &newFile{path: c.Dest.Target, useUmask: c.UseUmask, earlier: c.at != 0, byServer: c.BeforePublish != nil}
	if c.Dest.BlobDir != "" {
		if f.blobDir, err = filepath.Abs(c.Dest.BlobDir); err != nil {
			return err
		}
	}
	if err := f.check(); err != nil {
		return err
	}
	// Checking an archive again would open the segments that the partial file already holds.
	if c.Source.Kind != location.Archive || !osfile.Exists(f.partial()) {
		if err := c.checkBlobs(ctx, 0, through, f.blobDir != ""); err != nil {
			return err
		}
	}
	s, err := f.open(ctx)
	if err == nil {
		c.dest, c.unfinished = s, f
	}
	return err
}

// checkExisting checks an existing destination through a read-only handle, because opening a file
// for writing can already change it.
func (c *copier) checkExisting(ctx context.Context, through storage.TID) error {
	if err := checkHasBlobs(c.Dest, "it cannot be continued: copy to a new file"); err != nil {
		return err
	}
	probe := c.Dest
	probe.BlobDir = "" // it need not exist yet
	dest, err := probe.Open(ctx, false)
	if err != nil {
		return err
	}
	defer dest.Close()
	after, err := c.checkPrefix(ctx, dest, through)
	if err == nil {
		err = c.matchDest(ctx, dest, after, through)
	}
	if err != nil {
		return err
	}
	if c.Dest.Kind != location.File || c.Dest.BlobDir == "" {
		return c.checkBlobs(ctx, after, through, hasBlobs(dest))
	}
	const hint = "specify the blob directory that belongs to the destination"
	switch used, err := holdsBlobs(c.Dest.BlobDir); {
	case err != nil:
		return err
	case used && after == 0:
		return location.Refuse(hint, "%v is empty, but blob directory %s is not", c.Dest, c.Dest.BlobDir)
	case !used && !c.AllowMissingBlobs:
		if _, found, err := firstBlobRecord(ctx, dest, 0, after); found || err != nil {
			return cmp.Or(err, location.Refuse(hint, "%v has blobs, but blob directory %s is empty", c.Dest, c.Dest.BlobDir))
		}
	}
	return c.checkBlobs(ctx, after, through, true)
}

// checkPrefix returns the last transaction of dest, provided that dest is a prefix of the source's
// log up to through. As in a resync, logs that share a transaction count as equal before it.
func (c *copier) checkPrefix(ctx context.Context, dest storage.Storage, through storage.TID) (storage.TID, error) {
	last, err := dest.LastTID(ctx)
	if err != nil || last == 0 {
		c.related = c.related || err == nil
		return 0, err
	}
	if a, ok := c.source.(*location.Archived); ok && c.unfinished == nil {
		if err := c.chooseBase(ctx, a, dest, last); err != nil {
			return 0, err
		}
	}
	own, _, err := compare.DigestAt(ctx, dest, last)
	if err != nil {
		return 0, err
	}
	other, shared, err := compare.DigestAt(ctx, c.source, last)
	if err != nil {
		return 0, err
	}
	name := dest.Name()
	if !shared || own != other { // a pack may explain that
		fork, err := compare.LastCommon(ctx, dest, lenient{c.source}, storage.MaxTID, false)
		switch {
		case err != nil:
			return 0, err
		case fork.Shared == 0 && (fork.Extra > 0 || !c.related):
			return 0, c.refuseDest("%s is not a copy of %v: they have no transaction in common", name, c.Source)
		case fork.Extra > 0:
			return 0, c.refuseDest("%s has diverged from %v, or is ahead of it: its transactions after %s are not in the source",
				name, c.Source, describe(fork.Last))
		}
	}
	if last > through && c.at != 0 {
		return 0, c.refuseDest("%s already ends at %s, after the requested time", name, describe(last))
	}
	c.related = true
	return last, nil
}

// checkHorizon refuses to continue a partial file, which ends at last, from a source that was packed
// less than its first one. Up to that source's horizon, the file lacks the revisions that only later
// transactions replace. In an archive, a later horizon can also be that of another timeline.
func (c *copier) checkHorizon(ctx context.Context, last storage.TID) (err error) {
	var horizon, noted storage.TID
	archived, isArchive := c.source.(*location.Archived)
	if isArchive {
		horizon = archived.Point.Horizon
	} else if horizon, err = compare.PackHorizon(ctx, c.source); err != nil {
		return err
	}
	f := c.unfinished
	text, err := os.ReadFile(f.horizonNote())
	if err == nil {
		noted, err = storage.ParseTID(string(text))
	} else if !errors.Is(err, fs.ErrNotExist) && last != 0 {
		return err // no reason to discard the partial file
	}
	c.repacked = c.repacked || (last != 0 && horizon != noted)
	switch {
	case err != nil && !errors.Is(err, fs.ErrNotExist) && last != 0:
		return refuseResume(restartHint, "read %s: %w", f.horizonNote(), err)
	case horizon == noted:
		return nil
	case last != 0 && last < noted && (horizon < noted || isArchive):
		return refuseResume(restartHint, "%s was started from a state that was packed to %s, and cannot be continued from another one",
			f.partial(), describe(noted))
	}
	return writeDurably(f.horizonNote(), horizon.String())
}

// lenient lets a comparison assume that a pack removed whatever an archive's packed transactions
// lack. An archive cannot load revisions to confirm that.
type lenient struct{ storage.Storage }

func (s lenient) LoadBefore(ctx context.Context, oid storage.OID, before storage.TID) (storage.Revision, error) {
	rev, err := s.Storage.LoadBefore(heal.ForCopy(ctx), oid, before)
	if errors.Is(err, errors.ErrUnsupported) {
		err = &storage.NotFoundError{OID: oid}
	}
	return rev, err
}

func hasBlobs(s storage.Storage) bool {
	_, err := storage.Can[storage.BlobLoader](s)
	return err == nil
}

// checkBlobs refuses to copy a range with blobs that cannot be read or stored. A server's log is too
// expensive to read twice, so its blobs are checked only during the copy.
func (c *copier) checkBlobs(ctx context.Context, after, through storage.TID, destHasBlobs bool) error {
	if archived, ok := c.source.(*location.Archived); ok {
		return c.checkArchive(ctx, archived, destHasBlobs)
	}
	if c.NoBlobs || c.Source.Kind != location.File || hasBlobs(c.source) && destHasBlobs {
		return nil
	}
	rec, found, err := firstBlobRecord(ctx, c.source, after, through)
	switch {
	case !found:
		return err
	case rec.OpenBlob == nil:
		return c.errSourceWithoutBlobs(rec)
	}
	return c.errDestWithoutBlobs()
}

// checkArchive verifies that the archive has every segment and blob that the copy needs.
func (c *copier) checkArchive(ctx context.Context, source *location.Archived, destHasBlobs bool) (err error) {
	var sum archive.Summary
	if c.NoBlobs {
		sum, err = checkSegments(ctx, source)
	} else {
		sum, err = source.Point.Check(ctx)
		if errors.Is(err, archive.ErrMissingBlob) && len(c.SpareBlobs) > 0 {
			err = nil // the copy finds out whether they have those
		}
	}
	if err != nil {
		return err
	}
	if sum.Blobs > 0 && !destHasBlobs {
		return c.errDestWithoutBlobs()
	}
	c.size = sum.Bytes
	if c.Dest.Kind == location.File && !osfile.Exists(c.Dest.Target) {
		// Only a warning, because a file system may compress.
		if free, total, err := osfile.DiskSpace(filepath.Dir(c.Dest.Target)); err == nil && total > 0 && free < sum.Bytes {
			c.Warn(fmt.Sprintf("%v needs about %s, but only %s are free", c.Dest, plaintext.Size(sum.Bytes), plaintext.Size(free)))
		}
	}
	return nil
}

// firstBlobRecord returns the first record in a range of the log that has or needs a blob.
func firstBlobRecord(ctx context.Context, s storage.Storage, after, through storage.TID) (_ storage.Record, found bool, _ error) {
	for txn, err := range s.Iterate(ctx, after+1, through) {
		if err != nil {
			return storage.Record{}, false, err
		}
		for rec, err := range txn.Records {
			if err != nil || rec.OpenBlob != nil || pickleref.IsBlob(rec.Data) {
				return rec, err == nil, err
			}
		}
	}
	return storage.Record{}, false, nil
}

func (c *copier) errSourceWithoutBlobs(rec storage.Record) error {
	return location.Refuse(c.sourceBlobDirHint(), "%v has blobs, such as object %v, but no blob directory", c.Source, rec.OID)
}

func (c *copier) sourceBlobDirHint() string {
	if c.Source.Kind == location.Server {
		return "set blob-dir in the server's configuration"
	}
	return "specify it with -blob-dir"
}

func (c *copier) errDestWithoutBlobs() error {
	return location.Refuse(destBlobDirHint(c.Job), "%v has blobs, but %v has no blob directory", c.Source, c.Dest)
}

func destBlobDirHint(job Job) string {
	switch {
	case job.Dest.Kind == location.Server:
		return "set blob-dir in the server's configuration"
	case job.Source.Kind == location.File:
		return "specify one with -dest-blob-dir"
	}
	return "specify one with -blob-dir"
}
