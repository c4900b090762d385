package running

import (
	"context"
	"errors"
	"log/slog"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/background"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
)

// Limits of a temporary storage's history.
const (
	// historySeconds is how long old revisions are kept for running transactions and conflict resolution, as in
	// Zope's tempstorage.
	historySeconds = 60
	// packEverySeconds is the interval between regular packs.
	packEverySeconds = 15
	// If the storage has grown to twice its packed size plus historyBytes, only minHistorySeconds are kept. A
	// transaction that needs an older revision then gets a read conflict, and is retried.
	historyBytes      = 64 << 20
	minHistorySeconds = 2
)

// selfPacking is a storage in memory that packs itself until it is closed.
type selfPacking struct {
	*memstorage.Storage
	stop func()
}

// openTemporary returns an empty storage in memory that packs itself until it is closed.
func openTemporary(name string, logger *slog.Logger) storage.Storage {
	s := &selfPacking{Storage: memstorage.New(name)}
	s.stop = background.Go(context.Background(), func(ctx context.Context) {
		if err := s.packLoop(ctx); ctx.Err() == nil {
			logger.Error("automatic packing of the temporary storage stopped", "err", err)
		}
	})
	return s
}

// packLoop packs until ctx ends. Pack times are tids that were observed earlier, not clock readings, so that
// a clock that is set back does not stop it.
func (s *selfPacking) packLoop(ctx context.Context) error {
	var (
		lastTID  [historySeconds + 1]storage.TID // lastTID[n] was the last transaction n seconds ago
		packed   storage.TID                     // the latest pack time
		baseline int64                           // the size with minimal history, as far as it is known
	)
	ticker := time.NewTicker(time.Second)
	defer ticker.Stop()
	for second := 1; ; second++ {
		select {
		case <-ticker.C:
		case <-ctx.Done():
			return ctx.Err()
		}
		last, err := s.LastTID(ctx)
		_, size, sizeErr := s.Size(ctx)
		if err := errors.Join(err, sizeErr); err != nil {
			return err
		}
		copy(lastTID[1:], lastTID[:])
		lastTID[0] = last
		through, large := lastTID[historySeconds], size > 2*baseline+historyBytes
		if large {
			through = lastTID[minHistorySeconds]
		}
		if through <= packed || !large && second%packEverySeconds != 0 {
			continue
		}
		if size, err = s.pack(ctx, through); err != nil {
			return err
		}
		packed = through
		if large || size < baseline {
			baseline = size
		}
	}
}

// pack returns the size afterwards. If references cannot be read, as in encrypted records, it drops old
// revisions only.
func (s *selfPacking) pack(ctx context.Context, through storage.TID) (size int64, err error) {
	err = s.Pack(ctx, storage.PackOptions{Through: through, GC: true})
	if _, unreadable := errors.AsType[*storage.CorruptError](err); unreadable {
		err = s.Pack(ctx, storage.PackOptions{Through: through})
	}
	if err == nil {
		_, size, err = s.Size(ctx)
	}
	return size, err
}

// Close implements storage.Storage.
func (s *selfPacking) Close() error {
	s.stop()
	return s.Storage.Close()
}
