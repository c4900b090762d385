package transfer

import (
	"context"
	"errors"
	"hash/maphash"
	"iter"
	"os"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/cmd/zeoraid/internal/location"
	"github.com/zeoraid/raidstorage/internal/logcopy"
	"github.com/zeoraid/raidstorage/internal/seal"
	"github.com/zeoraid/raidstorage/storage"
)

// archiveRange brings a destination archive up to through. The archiver decides whether the source
// continues the archive, and refuses it otherwise.
func (c *copier) archiveRange(ctx context.Context, through storage.TID) error {
	var a *archive.Archive // set in the first round
	if c.archiver == nil {
		var err error
		if a, err = c.openArchiver(ctx, through); err != nil {
			return err
		}
	}
	source := &tap{Storage: c.source, c: c, through: storage.MaxTID, after: c.result.Last, read: &digest{seed: maphash.MakeSeed()}}
	if c.At != 0 {
		source.through = through
	}
	host, _ := os.Hostname() // it is only recorded
	err := c.archiver.Sync(ctx, archive.Source{Storage: source, Host: host})
	if errors.Is(err, archive.ErrForeign) {
		return &location.Refusal{Err: err, Hint: archive.Hint(err)}
	}
	if c.result.Last = c.archiver.Status().Archived; err != nil {
		return c.explain(ctx, err)
	}
	// Reading back needs a listing of the archive, which is too expensive for every round of a
	// followed source.
	if a == nil || source.read.transactions == 0 {
		return nil
	}
	written := &location.Archived{Archive: a, Target: archive.Target{Run: c.archiver.Status().Run}}
	if err := written.Refresh(ctx); err != nil {
		return err
	}
	return c.readBack(ctx, written, source.after, source.read)
}

// openArchiver checks both sides, prepares the archiver and returns the destination.
func (c *copier) openArchiver(ctx context.Context, through storage.TID) (*archive.Archive, error) {
	store, opts, err := c.Dest.Store()
	if err != nil {
		return nil, err
	}
	a, err := archive.Open(ctx, store, opts)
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
	after   storage.TID // read covers the later transactions
	read    *digest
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

// LoadBefore tells the archiver whether a pack has removed a record whose blob is missing. That
// cannot happen to a record that is read from an archive.
func (t *tap) LoadBefore(ctx context.Context, oid storage.OID, before storage.TID) (storage.Revision, error) {
	if t.c.Source.Kind == location.Archive {
		return storage.Revision{}, nil
	}
	return t.Storage.LoadBefore(ctx, oid, before)
}

func (t *tap) Iterate(ctx context.Context, from, through storage.TID) iter.Seq2[*storage.Transaction, error] {
	return func(yield func(*storage.Transaction, error) bool) {
		if from == 0 { // a new base, which has the whole log
			t.after, t.read = 0, &digest{seed: t.read.seed}
		}
		for txn, err := range t.Storage.Iterate(seal.Verifying(ctx), from, min(through, t.through)) {
			if err == nil && txn.TID > t.after {
				txn = t.observe(txn)
			}
			if !yield(txn, err) {
				return
			}
		}
	}
}

// observe returns txn, which is counted once all its records have been read. The archiver reads
// only the metadata of the transactions that it does not copy.
func (t *tap) observe(txn *storage.Transaction) *storage.Transaction {
	out := *txn
	out.Records = func(yield func(storage.Record, error) bool) {
		size := logcopy.MetaWeight(txn.Meta)
		for rec, err := range t.read.observe(t.c.guardBlobs(txn, &size)).Records {
			if !yield(rec, err) || err != nil {
				return
			}
		}
		t.c.count(txn.TID, size+t.read.commit(txn.Meta), 0)
	}
	return &out
}
