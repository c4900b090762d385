package transfer

import (
	"context"
	"errors"
	"iter"
	"os"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/replica/logcopy"
	"github.com/zeoraid/raidstorage/internal/server/restoring/location"
	"github.com/zeoraid/raidstorage/storage"
)

// archiveRange brings a destination archive up to through. The archiver decides whether the source
// continues the archive, and refuses it otherwise.
func (c *copier) archiveRange(ctx context.Context, through storage.TID) error {
	if c.archiver == nil {
		var err error
		if c.archive, err = c.openArchiver(ctx, through); err != nil {
			return err
		}
	}
	source := &tap{Storage: c.source, c: c, through: storage.MaxTID, after: c.result.Last, digester: c.newDigester()}
	if c.at != 0 {
		source.through = through
	}
	earlier := c.result.Last
	host, _ := os.Hostname() // it is only recorded
	err := c.retryDuringOutage(ctx, func() error {
		source.counted = source.latest
		if err := c.archiver.Sync(ctx, archive.Source{Storage: source, Host: host}); err != nil {
			return err
		}
		source.counted = storage.MaxTID // a base for replaced blobs adds no transaction
		return c.copyReplacedBlobs(ctx, earlier)
	})
	if errors.Is(err, archive.ErrForeign) {
		return &location.Refusal{Err: err, Hint: archive.Hint(err)}
	}
	c.result.Last = c.archiver.Status().Archived
	if err != nil {
		return c.explain(ctx, err)
	}
	if c.written == nil && c.result.Last != source.after { // an interrupted base lacked only its manifest
		c.written = &written{after: source.after}
	}
	// Reading back needs a listing of the archive, which is too expensive for every round of a
	// followed source.
	if c.following || c.written == nil {
		c.written = nil
		return nil
	}
	dest := &location.Archived{Archive: c.archive, Target: archive.Target{Run: c.archiver.Status().Run}}
	defer c.warnDamage(dest)
	return c.retryDuringOutage(ctx, func() error {
		if err := dest.Refresh(ctx); err != nil {
			return err
		}
		return c.readBack(ctx, dest)
	})
}

// openArchiver checks both sides, prepares the archiver and returns the destination.
func (c *copier) openArchiver(ctx context.Context, through storage.TID) (*archive.Archive, error) {
	store, opts, err := c.Dest.Store()
	if err != nil {
		return nil, err
	}
	a, err := archive.Open(ctx, store, opts)
	if errors.Is(err, archive.ErrKey) && c.Source.Kind == location.Archive && c.Dest.KeyFile == "" {
		return nil, &location.Refusal{Err: err, Hint: "between two archives, name the key file of DEST with -dest-key-file"}
	}
	if err != nil {
		return nil, err
	}
	timelines, err := a.Timelines(ctx)
	if err != nil {
		return nil, err
	}
	if len(timelines) > 0 && len(timelines[0].Ranges) > 0 {
		c.result.Last = timelines[0].Last
	}
	if err := c.checkBlobs(ctx, c.result.Last, through, true); err != nil {
		return nil, err
	}
	c.archiver, err = archive.NewArchiver(store, archive.Config{Options: opts, NoExpire: true})
	return a, err
}

// tap is the source as the archiver sees it. It ends at the requested time, and guards, counts and
// hashes the transactions that the archiver reads.
type tap struct {
	storage.Storage
	c       *copier
	through storage.TID
	after   storage.TID // the archiver copies only later transactions
	*digester
	latest, counted storage.TID // the greatest tid that has been counted, and that earlier attempts have
}

func (t *tap) LastTID(ctx context.Context) (storage.TID, error) {
	last, err := t.Storage.LastTID(ctx)
	if err != nil || last <= t.through {
		return last, err
	}
	last = 0
	for txn, err := range t.Storage.Iterate(ctx, 0, t.through) {
		if err != nil {
			return 0, err
		}
		last = txn.TID
	}
	t.through = last
	return last, nil
}

// LoadBefore shows the archiver whether a pack has removed a record whose blob is missing. That
// cannot happen to a record that is read from an archive.
func (t *tap) LoadBefore(ctx context.Context, oid storage.OID, before storage.TID) (storage.Revision, error) {
	if t.c.Source.Kind == location.Archive {
		return storage.Revision{}, nil
	}
	return t.Storage.LoadBefore(ctx, oid, before)
}

func (t *tap) Iterate(ctx context.Context, from, through storage.TID) iter.Seq2[*storage.Transaction, error] {
	if !t.c.NoBlobs {
		ctx = loadhint.NeedBlobs(ctx) // watch checks them
	}
	return func(yield func(*storage.Transaction, error) bool) {
		if from == 0 { // a base, which has the whole log
			t.after, t.c.written = 0, new(written)
		}
		previous := max(from, 1) - 1
		for txn, err := range t.Storage.Iterate(ctx, from, min(through, t.through)) {
			if err == nil {
				if txn.TID > t.after {
					txn, err = t.watch(txn, previous), t.c.checkDamage(ctx, txn)
				}
				previous = txn.TID
			}
			if !yield(txn, err) || err != nil {
				return
			}
		}
	}
}

// watch returns txn, which follows previous and is counted once all its records have been read. The
// archiver reads only the metadata of the transactions that it does not copy.
func (t *tap) watch(txn *storage.Transaction, previous storage.TID) *storage.Transaction {
	out := *txn
	out.Records = func(yield func(storage.Record, error) bool) {
		c := t.c
		size, blobs := logcopy.MetaWeight(txn.Meta), c.result.Blobs
		for rec, err := range t.observe(c.guardBlobs(txn, &size)).Records {
			if !yield(rec, err) || err != nil {
				c.result.Blobs = blobs // the next attempt counts them
				return
			}
		}
		size += t.record(txn.Meta, previous)
		if txn.TID <= t.counted {
			c.result.Blobs = blobs
			return
		}
		t.latest = max(t.latest, txn.TID)
		c.count(txn.TID, size, 0)
	}
	return &out
}

// record notes the observed transaction for reading back, and returns the size of its blobs.
func (t *tap) record(meta storage.Meta, previous storage.TID) int64 {
	w := t.c.written
	if w == nil {
		w = &written{after: t.after}
	} else if w.last != previous { // the archiver has resumed at another transaction
		w = &written{after: w.after}
	}
	t.c.written = w
	digest, blobBytes := t.finish(meta, nil)
	w.add(meta.TID, digest)
	for oid, sum := range t.records {
		if sum.isBlob && !sum.opened { // the archive may have it already
			if w.unread == nil {
				w.unread = make(blobSet)
			}
			w.unread[compare.BlobID{OID: oid, TID: meta.TID}] = true
		}
	}
	return blobBytes
}
