// Package transfer copies a database between files, ZEO servers and archives, with its tids and
// blobs.
//
// A copy proceeds in rounds. Each checks that the destination is a prefix of the source, appends
// what it lacks, makes that durable and reads it back. The destination is therefore a prefix of the
// source at all times, and is the only state that a later copy needs to resume. A [digestFile] saves
// that copy from reading the prefix from the source again.
package transfer

import (
	"cmp"
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"runtime"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/internal/disk/tempdir"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/replica/generations"
	"github.com/zeoraid/raidstorage/internal/replica/logcopy"
	"github.com/zeoraid/raidstorage/internal/server/restoring/location"
	"github.com/zeoraid/raidstorage/storage"
)

// Job describes a copy. Its callbacks must not be nil, and are called one at a time.
type Job struct {
	Source, Dest location.Location
	At           location.Moment // omit later transactions; the zero value means no limit
	Follow       bool            // keep copying new transactions until the context is done
	NewFile      bool            // refuse a destination that exists
	UseUmask     bool            // a new file gets its permissions from the umask
	// AllowMissingBlobs copies a record whose blob is missing without the blob, instead of failing.
	AllowMissingBlobs bool
	// NoBlobs copies only the records. Like ReuseBlobs, it requires a new file with a blob directory,
	// and excludes Follow.
	NoBlobs bool
	// ReuseBlobs is a blob directory whose files are used instead of the source's where they are shown
	// to be the same. It is only read.
	ReuseBlobs string
	// Staging means that the copy will replace the database of ReuseBlobs, and may lie within that directory.
	Staging bool
	// Named qualifies Staging: the operator has chosen the source, so its damaged transactions are copied with a mark.
	Named bool
	// Donors may have what is damaged in the log of a file.
	Donors []location.Donor
	// SpareBlobs are directories that may have the blobs of an archive. Their files are copied if they have the right hash.
	SpareBlobs []string
	// ChooseBlob, which may be nil, returns the function that takes the place of the OpenBlob of a source's record.
	ChooseBlob func(storage.Record) func(context.Context) (io.ReadCloser, error)

	Progress    func(Result)
	CaughtUp    func(Result) // with Follow: called after the first round, and after an outage
	MissingBlob func(storage.OID, storage.TID)
	Warn        func(message string)
	// DamagedBlob receives each blob that fails its checksum, and is copied with it. If it is nil, Warn does.
	DamagedBlob func(storage.OID, storage.TID)
	// BeforePublish, which may be nil, is called when a new file is complete. After an error, the file
	// keeps its temporary name.
	BeforePublish func() error
}

// Result describes what a copy has done so far.
type Result struct {
	Last         storage.TID // the destination's last transaction
	Transactions int64
	Blobs        int64
	ReusedBlobs  int64 // among Blobs
	// ReusedBytes and TransferredBytes divide the size of Blobs, unless the destination is an archive.
	ReusedBytes, TransferredBytes int64
	MissingBlobs                  int64
	DamagedBlobs                  int64 // among Blobs
	DamagedLog                    bool  // transactions of a file fail its checksums, and were copied with the damage mark
	BlobsUnknown                  bool  // some records are encoded, so more blobs may be missing
	// BlobDirOmitted means that, in addition, the source is a file that was given without a blob
	// directory. The copy may then lack all blobs.
	BlobDirOmitted bool
	Bytes          int64   // records and blobs
	Done           float64 // the estimated fraction of the work, or 0 if it is unknown
	Comparing      bool
	Origin         opening.Origin // if the source is an archive; the caller decides whether that is the mirror's own
	Omitted        Omitted        // not set with NewFile, because only a copy that is continued can include it
	Partial        string         // the incomplete file that a failed copy has left, if any
}

// Damaged reports whether the copy has taken over damage.
func (r Result) Damaged() bool { return r.DamagedBlobs > 0 || r.DamagedLog }

// Intervals at which a followed source is queried. Requests to an object store cost money.
const (
	pollInterval        = 200 * time.Millisecond
	archivePollInterval = archive.DefaultInterval
	maxRetryDelay       = 5 * time.Second
)

// maxPacks bounds how often a copy starts another round because the source was packed.
const maxPacks = 3

const ballastBytes = 32 << 20

// errPacked reports that a pack has removed data that the round needed.
var errPacked = errors.New("the source was packed during the copy")

// isOvertaken reports whether a round has failed because of a pack, which the next round gets past.
func isOvertaken(err error) bool {
	return errors.Is(err, errPacked) || errors.Is(err, loadhint.ErrPacked)
}

// copier holds the state of one copy.
type copier struct {
	Job
	at           storage.TID // the last tid that At includes, or 0
	isNewCopy    bool        // it has written the first transaction of the destination
	result       Result
	source, dest storage.Storage   // nil while closed
	archiver     *archive.Archiver // instead of dest
	unfinished   *newFile          // set while dest is a partial file
	verified     bool              // the last round succeeded, on the same connections
	size         int64             // of the records in an archive
	related      bool              // the destination has been shown to be a copy of the source
	compared     bool              // what it held at the start needs no further comparison
	repacked     bool              // the source has been packed since the partial file was begun
	written      *written          // nil if everything has been read back
	archive      *archive.Archive  // of the archiver
	missing      blobSet           // the blobs that have been reported
	damaged      blobSet           // likewise
	decayed      []compare.BlobID  // see checkNoneDecayed
	check        location.Check    // of the source
	warned       map[string]bool   // see warnOnce
	reusable     *blobdir.Reusable // nil without ReuseBlobs and SpareBlobs
	origins      []uint64          // see readOrigins

	hasReplacedBlobsOf func(*archive.Point) bool // nil until they have been copied from an archive

	// For retryDuringOutage:
	storeFailures atomic.Int64
	readFurthest  int64 // the most transactions that an attempt has read back
	following     bool  // follow retries by itself
}

// Run performs a copy. With Follow, it returns nil when ctx is done, provided that it has caught up
// once. A [*location.Refusal] from the first round means that nothing was written, unless the result
// counts transactions.
func Run(ctx context.Context, job Job) (Result, error) {
	c := &copier{Job: job, at: job.At.Last(), missing: make(blobSet), damaged: make(blobSet), warned: make(map[string]bool)}
	c.Source.StoreFailures, c.Dest.StoreFailures = &c.storeFailures, &c.storeFailures
	c.check.Donors = job.Donors
	defer c.check.Close()
	if err := c.prepare(); err != nil {
		return c.result, err
	}
	if c.Source.Kind != location.File && c.Dest.Kind == location.File {
		// The system's temporary directory may be missing or small, but the destination must take the data anyway.
		c.Source.TempDir = new(tempdir.Disks).Choose(os.TempDir(), filepath.Dir(c.Dest.Target))
	}
	if c.NoBlobs {
		ctx, c.Source.BlobDir = loadhint.IgnoreBlobs(ctx), "" // it need not exist
	}
	// A copy allocates all the data that it moves but retains little. Untouched memory raises the
	// heap's target size, which saves a quarter of the CPU time in garbage collections.
	defer runtime.KeepAlive(make([]byte, ballastBytes))
	err := c.catchUp(ctx)
	if err == nil {
		err = c.checkNoneDecayed()
	}
	if err == nil && c.unfinished != nil && job.BeforePublish != nil {
		err = job.BeforePublish()
	}
	if err == nil && c.unfinished != nil {
		err = c.publish()
	}
	if err == nil && !c.NewFile {
		c.findOmitted(ctx)
	}
	if err == nil && job.Follow {
		err = c.follow(ctx)
	}
	err = errors.Join(err, c.close())
	return c.result, err
}

// prepare makes the checks for which neither side must be open.
func (c *copier) prepare() error {
	err := cmp.Or(checkDistinct(c.Job), checkBlobOptions(c.Job))
	if err == nil && !c.NoBlobs && !c.AllowMissingBlobs {
		err = checkHasBlobs(c.Source, "copy the original instead, or add -no-blobs or -allow-missing-blobs")
	}
	if err != nil {
		return err
	}
	c.NewFile = c.NewFile || c.NoBlobs || c.ReuseBlobs != ""
	return c.openReusable()
}

// catchUp runs a round, and another if a pack of the source interferes.
func (c *copier) catchUp(ctx context.Context) (err error) {
	for range maxPacks {
		if err = c.round(ctx); !isOvertaken(err) {
			break
		}
	}
	return err
}

// follow runs rounds until ctx is done or an error occurs that reconnecting cannot cure.
func (c *copier) follow(ctx context.Context) error {
	interval := pollInterval
	if c.Source.Kind == location.Archive || c.Dest.Kind == location.Archive {
		interval = archivePollInterval
	}
	c.following = true
	c.CaughtUp(c.result)
	retry := backoff.Backoff{Min: interval, Max: maxRetryDelay}
	failure := ""
	for backoff.Sleep(ctx, max(interval, retry.Current())) == nil {
		switch err := c.catchUp(ctx); {
		case ctx.Err() != nil:
		case err == nil && failure != "":
			failure = ""
			retry.Reset()
			c.CaughtUp(c.result)
		case isPermanent(err):
			return err
		case err != nil:
			if err.Error() != failure {
				failure = err.Error()
				c.Warn(failure + "; retrying")
			}
			retry.Next()
			_ = c.close() // the next round finds out what the destination holds
		}
	}
	return nil
}

func isPermanent(err error) bool {
	return errtype.Is[*location.Refusal](err) || errtype.Is[*storage.CorruptError](err)
}

// round brings the destination up to the source's current end, or to At.
func (c *copier) round(ctx context.Context) error {
	verified := c.verified
	c.verified = false
	if err := c.refreshSource(ctx); err != nil {
		return err
	}
	defer c.warnDamage(c.source)
	// The restore of a site knows the other databases, and warns by itself.
	if a, ok := c.source.(*location.Archived); ok && a.Point.LateBase && !c.Staging {
		c.warnOnce(a.Name() + " has no base from before that time, so objects that only another database of its server referred to may be missing")
	}
	if a, ok := c.source.(*location.Archived); ok {
		c.result.Origin = opening.Origin{Archived: true, Blobs: generations.OfPoint(a.Point).Blobs}
	}
	through, err := c.end(ctx)
	if err != nil {
		return err
	}
	c.verified = verified && through == c.result.Last && !c.mayLackReplacedBlobs()
	if c.verified {
		return nil
	}
	// The first commit has decided the Python version, as which connections are made.
	if connected := c.Source.Kind == location.Server || c.Dest.Kind == location.Server; connected && verified && c.result.Last == 0 {
		return errors.Join(c.close(), c.round(ctx))
	}
	if c.Dest.Kind == location.Archive {
		err = c.archiveRange(ctx, through)
	} else {
		err = c.retryDuringOutage(ctx, func() error { return c.extend(ctx, through) })
	}
	if err != nil {
		return err
	}
	// Only a server can be packed under an iteration. A pack beyond the range removes revisions that
	// are current at its end.
	if c.Source.Kind == location.Server {
		if packed, err := logcopy.PackedAfter(ctx, c.source, max(through, c.result.Last)); packed || err != nil {
			return cmp.Or(err, errPacked)
		}
	}
	c.verified = true
	return nil
}

// extend brings a destination file or server up to through.
func (c *copier) extend(ctx context.Context, through storage.TID) error {
	if c.dest == nil {
		if err := c.openDest(ctx, through); err != nil {
			return err
		}
	}
	after, err := c.checkPrefix(ctx, c.dest, through)
	if err == nil && c.unfinished != nil {
		err = c.checkSameOmission(after)
	}
	if err == nil && c.unfinished != nil {
		err = c.checkHorizon(ctx, after)
	}
	if err != nil {
		return err
	}
	c.result.Last = after
	// A follower that restarts must catch up at once, so it compares only a file that it will publish.
	switch {
	case after == 0 || c.compared:
	case c.unfinished != nil:
		err = c.checkPartial(ctx, after)
	case !c.Follow:
		err = c.compareEarlier(ctx, after)
	}
	if err == nil && after != 0 && !c.compared {
		err = c.warnIncomplete(ctx, after)
	}
	if err == nil {
		c.compared = true
		err = c.appendRange(ctx, after, through)
	}
	if c.unfinished != nil && errors.Is(err, ErrDiffers) {
		err = errors.Join(err, writeDurably(c.unfinished.differsNote(), ""))
	}
	return err
}

// refreshSource opens the source, or makes its latest transactions visible.
func (c *copier) refreshSource(ctx context.Context) (err error) {
	switch s := c.source.(type) {
	case nil:
		c.source, err = c.Source.OpenSource(ctx, archive.Target{At: c.at, AllowMissingBlobs: c.AllowMissingBlobs}, &c.check)
	case *filestorage.Storage:
		err = s.Follow(ctx)
	case *location.Archived:
		err = s.Refresh(ctx)
	}
	return err
}

// warnOnce gives a warning, unless an earlier round or attempt has given it.
func (c *copier) warnOnce(message string) {
	if message != "" && !c.warned[message] {
		c.warned[message] = true
		c.Warn(message)
	}
}

// publish gives a new file its final name.
func (c *copier) publish() error {
	f, dest := c.unfinished, c.dest
	c.unfinished, c.dest = nil, nil
	if err := errors.Join(dest.Close(), f.digests.file.Close()); err != nil {
		return err
	}
	c.verified = false // so that the next round opens and locks the file
	return f.publish()
}

// close closes both sides. It keeps a partial file only if there is something to resume.
func (c *copier) close() (err error) {
	if c.source != nil {
		_ = c.source.Close() // it was only read
	}
	if c.dest != nil {
		empty := false
		if c.unfinished != nil {
			last, err := c.dest.LastTID(context.Background())
			used, _ := holdsBlobs(c.unfinished.blobDir) // even an aborted transaction leaves directories
			empty = last == 0 && err == nil && !used
		}
		err = c.dest.Close()
		if c.unfinished != nil {
			err = errors.Join(err, c.unfinished.digests.file.Close())
		}
		if f := c.unfinished; empty {
			err = errors.Join(err, f.discard())
		} else if f != nil {
			c.result.Partial = f.partial()
		}
	}
	c.source = nil
	c.dest = nil
	c.unfinished = nil
	c.written = nil
	c.verified = false
	return err
}
