package guard

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/disk/rescue"
	"github.com/zeoraid/raidstorage/storage"
)

// Health checks run in the caller's goroutine, so that none starts while an earlier one hangs. They pass a
// timeout to a function, overdue, as soon as it occurs.

// CheckHealth calls Check, if the storage is a [storage.Checker].
func (r *Replica) CheckHealth(ctx context.Context, timeout time.Duration, overdue func(error)) error {
	checker, err := storage.Can[storage.Checker](r.raw)
	if err != nil {
		return nil
	}
	_, err = probe(ctx, r, "check", timeout, overdue, func(ctx context.Context) (none struct{}, _ error) {
		err := checker.Check(ctx)
		if err == nil && r.IsExportedDisk() {
			if diskErr := r.can.Host.AwaitDisk(ctx); errors.Is(diskErr, rescue.ErrBack) {
				err = diskErr // of other errors, only a timeout counts, which probe notices
			}
		}
		return none, err
	})
	return err
}

// CheckLastTID calls LastTID, with Timeouts.Read.
func (r *Replica) CheckLastTID(ctx context.Context, overdue func(error)) (storage.TID, error) {
	return probe(ctx, r, "last tid", r.owner.Timeouts().Read, overdue, r.raw.LastTID)
}

func probe[T any](ctx context.Context, r *Replica, op string, timeout time.Duration, overdue func(error), fn func(context.Context) (T, error)) (T, error) {
	wrap := func(err error) error {
		if errors.Is(err, context.DeadlineExceeded) {
			err = fmt.Errorf("no heartbeat for %v: %w", timeout, err)
		}
		return r.named(op, err)
	}
	return deadline.Call(ctx, deadline.Policy{Timeout: timeout}, func(ctx context.Context) (T, error) {
		reported := make(chan struct{})
		stop := context.AfterFunc(ctx, func() {
			defer close(reported)
			overdue(wrap(ctx.Err()))
		})
		value, err := protect(r, func() (T, error) { return fn(ctx) })
		if !stop() {
			<-reported
			err = ctx.Err()
		}
		if err != nil {
			err = wrap(err)
		}
		return value, err
	})
}
