package transfer

import (
	"context"
	"errors"
	"time"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/internal/base/backoff"
)

const (
	// maxOutage is how long a copy waits for the store of an archive that it has opened.
	maxOutage = time.Minute
	// maxAttemptCharge is how much of a failed attempt counts as outage. The rest may have been work.
	maxAttemptCharge = 30 * time.Second
	minRetryDelay    = 100 * time.Millisecond
)

// retryDuringOutage calls attempt, and repeats it while the store of an archive is failing, until maxOutage
// has passed without progress. Each attempt continues the work of the previous one.
func (c *copier) retryDuringOutage(ctx context.Context, attempt func() error) error {
	retry := backoff.Backoff{Min: minRetryDelay, Max: maxRetryDelay}
	var outage time.Duration
	for {
		started, failures, progress := time.Now(), c.storeFailures.Load(), c.result.Transactions+c.readFurthest
		err := attempt()
		if err == nil || ctx.Err() != nil || c.following || c.storeFailures.Load() == failures || !mayBeOutage(err) {
			return err
		}
		if outage == 0 || c.result.Transactions+c.readFurthest > progress {
			c.Warn(err.Error() + "; retrying for up to a minute")
			outage = 0
			retry.Reset()
		} else if outage += min(time.Since(started), maxAttemptCharge); outage >= maxOutage {
			return err
		}
		outage += retry.Next()
		if backoff.Sleep(ctx, retry.Current()) != nil {
			return err
		}
	}
}

func mayBeOutage(err error) bool {
	return !isPermanent(err) && !isOvertaken(err) && !errors.Is(err, archive.ErrDamaged) && !errors.Is(err, archive.ErrMissingBlob)
}
