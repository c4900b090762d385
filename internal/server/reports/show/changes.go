package show

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/server/reports/objpath"
	"github.com/zeoraid/raidstorage/internal/server/restoring/location"
	"github.com/zeoraid/raidstorage/storage"
)

// Changes prints a line for each record of transaction tid.
func (p *Printer) Changes(ctx context.Context, tid storage.TID) error {
	for txn, err := range p.Source.Iterate(loadhint.IntactRecords(loadhint.IgnoreBlobs(ctx)), tid, tid) {
		if err == nil {
			_, err = p.printTransaction(ctx, txn, nil)
		}
		return err
	}
	return location.Refuse(`"zeoraid log" lists the transactions; `+PackedHint, "no transaction %v in %s", tid, p.Source.Name())
}

// printTransaction prints the records of txn that are not in done. It returns the keys of those that it has
// printed, even if it fails.
func (p *Printer) printTransaction(ctx context.Context, txn *storage.Transaction, done []compare.RecordKey) ([]compare.RecordKey, error) {
	if txn.Status == storage.StatusPacked {
		return nil, location.Refuse(PackedHint, "transaction %v has been packed: the revisions that it replaced are gone", txn.TID)
	}
	about := describeTransaction(txn.Meta)
	var mayBePacked atomic.Bool
	pl := p.newPipeline(func(buf []byte, it *item) []byte {
		if it.earlier.Next != it.tid {
			mayBePacked.Store(true)
		}
		return p.renderChange(buf, it, about)
	})
	pl.parents = &objpath.Reader{LoadBefore: p.load}
	var failure error
	var added []compare.RecordKey
	for rec, err := range compare.RestOfRecords(txn.Records, done) {
		if err == nil {
			err = opening.Private[*storage.Tx]().CheckMarked(ctx, p.Source, &txn.Meta, rec)
		}
		if err == nil {
			added = append(added, compare.KeyOf(rec))
			err = pl.add(ctx, item{oid: rec.OID, tid: txn.TID, data: rec.Data, before: txn.TID})
		}
		failure = err
		if err != nil {
			break
		}
	}
	failure = cmp.Or(failure, pl.close(ctx))
	if failure == nil && mayBePacked.Load() {
		failure = p.checkNotPacked(ctx, txn.TID-1)
	}
	return added[:pl.started], failure // a failure discards the items that were not yet given to a worker
}

// maxOutage is how long a feed waits for its source, which is far longer than a failover or a restart.
const maxOutage = 10 * time.Minute

// Follow prints the changes of every transaction after a moment, and waits for more. It always returns an
// error, together with the moment after which to resume.
func (p *Printer) Follow(ctx context.Context, after location.Moment) (location.Moment, error) {
	f := feed{Printer: p, after: after}
	delays := backoff.Backoff{Min: 100 * time.Millisecond, Max: 2 * time.Second}
	var firstFailure, lastFailure time.Time
	for {
		position := f.after
		err := f.run(loadhint.IgnoreBlobs(ctx))
		if ctx.Err() != nil || isPermanent(err) {
			return f.after, err
		}
		if recovered := f.after != position || time.Since(lastFailure) > maxOutage/2; recovered {
			firstFailure = time.Now()
			delays.Reset()
			p.Warn(fmt.Sprintf("%v; retrying", err))
		}
		lastFailure = time.Now()
		for lost := false; ; lost = true {
			if time.Since(firstFailure) > maxOutage || delays.Wait(ctx) != nil {
				return f.after, err
			}
			if _, outage := p.Source.LastTID(ctx); outage != nil {
				continue
			}
			if lost {
				lastFailure = time.Time{}
				p.Warn("reconnected; the feed continues")
			}
			break
		}
	}
}

func isPermanent(err error) bool {
	refused := errtype.Is[*location.Refusal](err) || errtype.Is[*storage.InvalidError](err) || errors.Is(err, errors.ErrUnsupported)
	return refused || errtype.Is[*storage.CorruptError](err)
}

// feed is a position in the log, which may be within a transaction.
type feed struct {
	*Printer
	after   location.Moment
	current storage.TID
	printed []compare.RecordKey // of current
}

func (f *feed) run(ctx context.Context) error {
	log := storage.Follow(ctx, f.Source, f.after.TID)
	if !f.after.Named {
		log = storage.FollowSince(ctx, f.Source, f.after.TID.Time())
	}
	for txn, err := range log {
		if err != nil {
			return err
		}
		if txn.TID != f.current {
			f.current, f.printed = txn.TID, nil
		}
		printed, err := f.printTransaction(ctx, txn, f.printed)
		f.printed = append(f.printed, printed...)
		if err != nil {
			return err
		}
		f.after = location.Moment{TID: txn.TID, Named: true}
	}
	return ctx.Err()
}
