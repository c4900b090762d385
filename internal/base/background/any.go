package background

import (
	"context"
	"errors"
	"slices"
	"sync"
)

// Any calls try for all items concurrently, and cancels the other calls when one succeeds. It waits for all of
// them, and returns their errors unless one has succeeded.
func Any[T any](ctx context.Context, items []T, try func(context.Context, T) error) error {
	switch len(items) {
	case 0:
		return errors.New("nothing to try")
	case 1:
		return try(ctx, items[0])
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	errs := make([]error, len(items))
	var group sync.WaitGroup
	for i, item := range items {
		group.Go(func() {
			if errs[i] = try(ctx, item); errs[i] == nil {
				cancel()
			}
		})
	}
	group.Wait()
	if slices.Contains(errs, nil) {
		return nil
	}
	return errors.Join(errs...)
}
