package health

import (
	"context"

	"github.com/zeoraid/raidstorage/storage"
)

// DirectNotifier is implemented by the Monitor of a mirror in this process. It lets a ZEO server learn of
// the commits that its program makes directly on a served mirror.
type DirectNotifier interface {
	storage.Notifier // for a mirror behind a wrapper that is not one
	// SubscribeDirect is like [storage.Notifier.Subscribe], but reports the transactions that
	// Subscribe omits: those whose Finish succeeds on the mirror itself. It skips a transaction that
	// was finished with a context from [WithCommitter] for the same committer, which must not be nil.
	SubscribeDirect(committer any, notify func(storage.Invalidation)) (cancel func())
	// SubscribePacks reports the size of the mirror after each pack. notify must not block.
	SubscribePacks(notify func(objects, bytes int64)) (cancel func())
}

type committerKey struct{}

// WithCommitter returns a context for a Finish whose commit the given committer announces itself.
func WithCommitter(ctx context.Context, committer any) context.Context {
	return context.WithValue(ctx, committerKey{}, committer)
}

// CommitterOf returns the committer of ctx, or nil.
func CommitterOf(ctx context.Context) any { return ctx.Value(committerKey{}) }
