// Package health is the link from a mirror, or from a gateway in its place, to the code around it: the ZEO server,
// the backups and the admin API. They need not import the mirror's package, and its public API does not grow.
//
// A service whose types belong to a package above this one has its interface there, and is found by a type assertion
// on the [Monitor]: see the packages generations, past, points and siblings.
package health

import (
	"context"
	"errors"
	"iter"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/latency"
	"github.com/zeoraid/raidstorage/internal/replica/removals"
	"github.com/zeoraid/raidstorage/storage"
)

// ErrPackNeedsBackup is wrapped by the refusal of a pack that could remove history which a backup lacks.
var ErrPackNeedsBackup = errors.New("pack refused")

// Monitor is what a ZEO server needs from a mirror or a gateway that it serves.
type Monitor interface {
	// Failed reports whether the mirror cannot commit.
	Failed() bool
	// Warn raises a warning about the mirror as a whole.
	Warn(kind, message, hint string, since time.Time)
	// Clear clears the warning that Warn raised.
	Clear(kind string)
	// Readable reports whether the named backend is in sync, and so holds every visible transaction,
	// and the mirror's own loads would not avoid it as damaged or doubtful. It does not block.
	Readable(backend string) bool
	// Removals returns the restores and packs that are recent enough for a running request to have
	// begun before them. A pack appears at its cut, so the result is complete for a transaction that
	// has voted or is prepared. The caller must not modify it.
	Removals() []*removals.Removal
}

// Local is the [Monitor] of a mirror in this process.
type Local interface {
	Monitor

	storage.Notifier // for a mirror behind a wrapper that is not one
	// SubscribeDirect is like [storage.Notifier.Subscribe], but reports the transactions that
	// Subscribe omits: those whose Finish succeeds on the mirror itself. It skips a transaction that
	// was finished with a context from [WithCommitter] for the same committer, which must not be nil.
	SubscribeDirect(committer any, notify func(storage.Invalidation)) (cancel func())
	// SubscribePacks reports the size of the mirror after each pack. notify must not block.
	SubscribePacks(notify func(objects, bytes int64)) (cancel func())

	// Block makes all further votes fail with the given cause, until it is called with nil.
	Block(cause error)
	// IsBlocked reports whether Block has a cause.
	IsBlocked() bool
	// Hold makes commits wait until the channel is closed.
	Hold(until <-chan struct{})
	// CloseFirst makes the mirror's Close begin with a call of stop, during which the mirror still works. Call it at most
	// once, before the mirror is shared.
	CloseFirst(stop func() error)

	// Replicas returns the in-sync backends by name, for reading. A failed read degrades none.
	Replicas() map[string]storage.Storage
	// Salvage yields the first transaction of a range with the damage mark, if every in-sync backend has it
	// damaged and one can read it. Otherwise it yields nothing. It never degrades a backend.
	Salvage(ctx context.Context, from, through storage.TID) iter.Seq2[*storage.Transaction, error]
	// FinishTimes returns how long each backend has taken to finish commits, by name.
	FinishTimes() map[string]latency.Counts
}

// Link is embedded in a storage so that [Of] finds its monitor. Its only method is unexported, so
// it is promoted to wrappers that embed the storage but is no part of their API.
type Link struct{ m Monitor }

// LinkTo returns a link to m.
func LinkTo(m Monitor) Link { return Link{m} }

func (l *Link) monitor() Monitor { return l.m }

// Of returns the monitor of a storage that embeds a [Link] or wraps such a storage, or nil.
func Of(s storage.Storage) Monitor {
	switch s := s.(type) {
	case interface{ monitor() Monitor }:
		return s.monitor()
	case interface{ Unwrap() storage.Storage }:
		return Of(s.Unwrap())
	}
	return nil
}

// LocalOf is like [Of], but returns nil for a gateway.
func LocalOf(s storage.Storage) Local {
	local, _ := Of(s).(Local)
	return local
}

type committerKey struct{}

// WithCommitter returns a context for a Finish whose commit the given committer announces itself.
func WithCommitter(ctx context.Context, committer any) context.Context {
	return context.WithValue(ctx, committerKey{}, committer)
}

// CommitterOf returns the committer of ctx, or nil.
func CommitterOf(ctx context.Context) any { return ctx.Value(committerKey{}) }
