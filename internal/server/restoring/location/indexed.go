package location

import (
	"context"
	"fmt"
	"path/filepath"
	"time"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/storage"
)

// Indexed is a temporary copy of an archive's records, from which objects can be loaded. It has no blobs.
type Indexed struct {
	storage.Forwarder
	// Follow lets a feed see new transactions of the archive. The feed must be the only user.
	Follow bool

	source    *Archived
	refreshed time.Time
}

// Index copies the records of s to a new file in dir. progress receives the number of bytes so far.
func (s *Archived) Index(ctx context.Context, dir string, progress func(bytes int64)) (*Indexed, error) {
	file, err := filestorage.Open(ctx, filepath.Join(dir, "Data.fs"), filestorage.Options{})
	if err != nil {
		return nil, err
	}
	x := &Indexed{Forwarder: storage.Forwarder{Inner: file}, source: s, refreshed: time.Now()}
	if err := x.extend(ctx, progress); err != nil {
		file.Close()
		return nil, fmt.Errorf("restore to a scratch file: %w", err)
	}
	return x, nil
}

// Name returns the location of the archive.
func (x *Indexed) Name() string { return x.source.Name() }

// LastTID implements [storage.Storage].
func (x *Indexed) LastTID(ctx context.Context) (storage.TID, error) {
	head := loadhint.HeadOf(ctx)
	if head != nil {
		head.Waits = false // only a poll extends the file
	}
	// Requests to an object store cost money.
	if x.Follow && head != nil && time.Since(x.refreshed) >= archive.DefaultInterval {
		x.refreshed = time.Now()
		if err := x.source.Refresh(ctx); err != nil {
			return 0, err
		}
		if err := x.extend(ctx, func(int64) {}); err != nil {
			return 0, err
		}
	}
	return x.Inner.LastTID(ctx)
}

// extend copies the transactions that the file lacks.
func (x *Indexed) extend(ctx context.Context, progress func(int64)) error {
	last, err := x.Inner.LastTID(ctx)
	if err != nil || last == x.source.Point.TID {
		return err
	}
	var bytes int64
	continues := last == 0
	for txn, err := range x.source.Iterate(loadhint.IgnoreBlobs(ctx), last, storage.MaxTID) {
		if err != nil {
			return err
		}
		if !continues {
			if continues = txn.TID == last; !continues {
				break
			}
			continue
		}
		if err := x.restore(ctx, txn, &bytes); err != nil {
			return err
		}
		progress(bytes)
	}
	if !continues {
		return &storage.RolledBackError{Storage: x.Name(), TID: last}
	}
	return nil
}

func (x *Indexed) restore(ctx context.Context, from *storage.Transaction, bytes *int64) error {
	meta := from.Meta
	meta.Deferred = true
	txn, err := x.Inner.Begin(ctx, meta)
	if err != nil {
		return err
	}
	defer txn.Abort(ctx)
	for rec, err := range from.Records {
		rec.OpenBlob = nil
		if err == nil {
			err = txn.Restore(ctx, rec)
		}
		if err != nil {
			return err
		}
		*bytes += int64(len(rec.Data))
	}
	if _, err = txn.Vote(ctx); err == nil {
		_, err = txn.Finish(ctx)
	}
	return err
}
