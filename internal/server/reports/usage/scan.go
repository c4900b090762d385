// Package usage explains what occupies the space of a database, and how an object is reached.
//
// [Scan] reads the log once, up to the transaction that was the last at its start, so it works on any
// storage and is not affected by commits. Its memory depends on the objects and their current
// references, not on the length of the log.
//
// The caller must ensure that a pack does not replace the log during a call, or must discard the
// result. An open FileStorage file is never replaced.
package usage

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"time"
	"unicode/utf8"

	"golang.org/x/sync/errgroup"

	"github.com/zeoraid/raidstorage/internal/inspect/objgraph"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/storage"
)

// Options configures [Scan]. The fields from MaxObjects on also apply to [FindPath] and [FindNames].
type Options struct {
	// Days, if positive, adds an estimate for a pack that keeps the history of this many days.
	Days int
	// Since excludes earlier transactions from the growth and the largest transactions.
	Since storage.TID
	// NoBlobs skips measuring blobs. Blobs that are not local files must be read to be measured.
	NoBlobs bool
	// Decide, if not nil, returns what a pack to through does with the objects that the database does not
	// reach, which are in ascending order. By default, it removes them.
	Decide func(ctx context.Context, through storage.TID, unreached []storage.OID) Decision
	// Clock returns the current time. The default is [time.Now].
	Clock          func() time.Time
	MaxObjects     int64           // fail if more objects must be held in memory; 0 means no limit
	BytesPerSecond int64           // the limit of the read rate; 0 means no limit
	Progress       func(Progress)  // if not nil, called a few times per second
	Others         objgraph.Others // the other storages of the server, or nil
}

// Decision is the result of [Options.Decide]. The fields after Garbage are those of [Pack].
type Decision struct {
	Garbage []storage.OID // the objects that the pack removes, in ascending order
	Kept    map[string]int64
	Advice  string
	Reason  string
	Refused bool
}

// Sizes in a FileStorage.
const (
	fileHeader   = 4
	txnOverhead  = 23 + 8 // header and trailer
	recordHeader = 42
	backPointer  = 8
	// openCost is what opening a blob counts toward the rate limit.
	openCost = 4 << 10
)

// scan is the state of one call of Scan.
type scan struct {
	pacer
	tracker
	out    batcher
	report Report

	days, users, paths tally
	day                storage.TID // the number of the day that date names
	date               []byte
	largest            ranking[Transaction]
	packed             storage.TID
	blobs              int64 // records with a blob
}

// Scan analyzes s. A record that cannot be parsed and a missing blob are reported, and are not errors.
func Scan(ctx context.Context, s storage.Storage, opts Options) (*Report, error) {
	if opts.Clock == nil {
		opts.Clock = time.Now
	}
	sc := &scan{
		pacer:   pacer{opts: opts},
		tracker: tracker{now: newState(opts.Others != nil), packTime: storage.MaxTID},
		report:  Report{Started: opts.Clock().UTC()},
	}
	if opts.Days > 0 {
		sc.packTime = storage.TIDFromTime(sc.report.Started.AddDate(0, 0, -opts.Days))
	}
	through, err := sc.start(ctx, s)
	if err != nil {
		return nil, err
	}
	sc.out = newBatcher()
	tracking, logCtx := errgroup.WithContext(ctx)
	tracking.Go(func() error { return sc.run(logCtx, sc.out.batches, sc.out.spare) })
	err = sc.readTransactions(logCtx, s, through)
	if err := cmp.Or(tracking.Wait(), err); err != nil {
		return nil, err
	}
	sc.progress.Phase = PhaseObjects
	sc.pacer.report()
	if err := sc.summarize(ctx, through, objgraph.LoaderAt(s, through)); err != nil {
		return nil, err
	}
	sc.report.Through, sc.report.Ended = through.String(), opts.Clock().UTC()
	return &sc.report, nil
}

// start returns the last transaction of s, and reports the start of reading its log.
func (p *pacer) start(ctx context.Context, s storage.Storage) (through storage.TID, err error) {
	if through, err = s.LastTID(ctx); err != nil {
		return 0, err
	}
	if sizer, err := storage.Can[storage.Sizer](s); err == nil {
		if objects, size, err := sizer.Size(ctx); err == nil { // the scan works without it
			p.progress.TotalBytes = size
			if err := p.checkObjects(objects); err != nil {
				return 0, err
			}
		}
	}
	p.progress.Phase, p.began = PhaseLog, time.Now()
	p.report()
	return through, nil
}

// readTransactions passes the log to the tracker, and then closes its channel.
func (sc *scan) readTransactions(ctx context.Context, s storage.Storage, through storage.TID) error {
	defer close(sc.out.batches)
	for txn, err := range s.Iterate(ctx, 0, through) {
		if err == nil {
			err = sc.transaction(ctx, txn)
		}
		if err != nil {
			return err
		}
	}
	return sc.out.flush(ctx)
}

func (sc *scan) transaction(ctx context.Context, txn *storage.Transaction) error {
	if txn.Status == storage.StatusPacked {
		sc.packed = txn.TID
	}
	overhead := int64(txnOverhead + len(txn.User) + len(txn.Description) + len(txn.Extension))
	t := Transaction{Bytes: overhead}
	sc.progress.Bytes += overhead
	if err := sc.out.add(ctx, entry{Record: storage.Record{TID: txn.TID}, start: true, size: overhead}); err != nil {
		return err
	}
	blobSizes := make(map[storage.OID]int64)
	for r, err := range txn.Records {
		if err == nil {
			err = sc.record(ctx, r, &t, blobSizes)
		}
		if err != nil {
			return err
		}
	}
	sc.report.Records += t.Records
	sc.report.MetadataBytes += overhead
	sc.progress.Transactions++
	if txn.TID >= sc.opts.Since {
		sc.countGrowth(txn.Meta, t)
	}
	return sc.read(ctx, overhead)
}

// record adds r to the scan and to t. blobSizes holds the blobs of the earlier records of t: runzeo writes
// two records for each blob, and they share one file.
func (sc *scan) record(ctx context.Context, r storage.Record, t *Transaction, blobSizes map[storage.OID]int64) (err error) {
	size := int64(recordHeader + len(r.Data))
	if r.Data == nil || r.DataTID != 0 {
		size = recordHeader + backPointer
	}
	var added int64
	if _, measured := blobSizes[r.OID]; !measured && r.OpenBlob != nil && !sc.opts.NoBlobs {
		if added, err = sc.measureBlob(ctx, r); err != nil {
			return fmt.Errorf("measure the blob of object %v in transaction %v: %w", r.OID, r.TID, err)
		}
		blobSizes[r.OID] = added
	}
	t.Records++
	t.Bytes += size
	t.BlobBytes += added
	sc.progress.Bytes += size
	sc.progress.Objects = sc.objects.Load()
	if err := sc.out.add(ctx, entry{Record: r, size: size, blobSize: blobSizes[r.OID], blobGrowth: added}); err != nil {
		return err
	}
	return sc.read(ctx, int64(recordHeader+len(r.Data)))
}

// measureBlob returns the size of the blob of r, or 0 if it is missing.
func (sc *scan) measureBlob(ctx context.Context, r storage.Record) (size int64, err error) {
	sc.blobs++
	blob, err := r.OpenBlob(heal.WithMode(ctx, heal.Unchecked)) // a damaged blob takes space too
	if err == nil {
		size, err = sc.sizeOf(ctx, blob)
		blob.Close() // it was only read
	}
	if _, missing := errors.AsType[*storage.NotFoundError](err); missing {
		sc.report.MissingBlobs++
	} else if err != nil {
		return 0, err
	}
	return size, sc.read(ctx, openCost)
}

func (sc *scan) sizeOf(ctx context.Context, blob io.Reader) (size int64, err error) {
	if file, ok := blob.(fs.File); ok {
		if info, err := file.Stat(); err == nil && info.Mode().IsRegular() {
			return info.Size(), nil
		}
	}
	for err == nil {
		var n int64
		n, err = io.CopyN(io.Discard, blob, 256<<10)
		size += n
		if err == nil || err == io.EOF {
			if err := sc.read(ctx, n); err != nil {
				return 0, err
			}
		}
	}
	if err != io.EOF {
		return 0, err
	}
	return size, nil
}

func (sc *scan) countGrowth(meta storage.Meta, t Transaction) {
	const tidsPerDay = 24 * 60 << 32
	if day := meta.TID / tidsPerDay; day != sc.day || sc.date == nil {
		sc.day, sc.date = day, meta.TID.Time().AppendFormat(sc.date[:0], time.DateOnly)
	}
	// Zope starts the description with the path of the request. Notes follow on further lines.
	path, _, _ := bytes.Cut(bytes.TrimSpace(meta.Description), []byte("\n"))
	user := shorten(meta.User)
	sc.days.add(sc.date, t.Bytes, t.BlobBytes)
	sc.users.add(user, t.Bytes, t.BlobBytes)
	sc.paths.add(shorten(path), t.Bytes, t.BlobBytes)
	if size := t.Bytes + t.BlobBytes; sc.largest.admits(size) {
		t.TID = meta.TID.String()
		t.Time = meta.TID.Time()
		t.User = string(user)
		t.Description = string(shorten(meta.Description))
		sc.largest.add(size, t)
	}
}

// shorten trims text, and cuts it at a character boundary if it is longer than maxText.
func shorten(text []byte) []byte {
	if text = bytes.TrimSpace(text); len(text) <= maxText {
		return text
	}
	n := maxText
	for n > maxText-utf8.UTFMax && !utf8.RuneStart(text[n]) {
		n--
	}
	return append(text[:n:n], "..."...)
}
