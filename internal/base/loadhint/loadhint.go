// Package loadhint passes hints about a load through its context, so that they reach
// the storage through any wrapper. [Reading] has all that select how data is read.
package loadhint

import (
	"context"
	"errors"
	"sync/atomic"
)

type (
	optionalKey struct{}
	streamKey   struct{}
	replicaKey  struct{}
)

// Optional marks loads whose result the caller can do without. A storage should answer them from
// memory, and return [ErrWouldWait] instead of waiting for a disk or a network.
func Optional(ctx context.Context) context.Context {
	return context.WithValue(ctx, optionalKey{}, true)
}

// IsOptional reports whether ctx descends from [Optional].
func IsOptional(ctx context.Context) bool { return ctx.Value(optionalKey{}) != nil }

// ErrPacked ends the records of a transaction. It is not a fault of the storage. Clients of a server
// recognize it by its text.
const ErrPacked = refusal("a pack has changed the transaction while it was being read")

// ErrWouldWait refuses an optional load. It is not a fault of the storage.
const ErrWouldWait = refusal("optional load: the record is not in memory")

// refusal is an error that storage.Classify takes for a refusal.
type refusal string

func (r refusal) Error() string { return string(r) }
func (r refusal) Unwrap() error { return errors.ErrUnsupported }

// Streams numbers sequences of loads. The zero value is ready to use.
type Streams struct{ last atomic.Int64 }

// New marks the loads under ctx as a sequence of their own, whose order read-ahead can learn.
func (s *Streams) New(ctx context.Context) context.Context {
	return context.WithValue(ctx, streamKey{}, s.last.Add(1))
}

// Stream returns the number of the sequence that ctx belongs to, or 0.
func Stream(ctx context.Context) int64 {
	n, _ := ctx.Value(streamKey{}).(int64)
	return n
}

// Replica selects one backend of a mirror, so that a caller can compare their copies of a blob.
type Replica struct {
	Index int // among the in-sync backends
	Count int // their number, which a mirror sets
	// Unchecked, which a mirror also sets, means that the backend returns a damaged blob like an intact one.
	Unchecked bool
}

// WithReplica makes a mirror open a blob only on the backend r. A nil r removes the hint.
func WithReplica(ctx context.Context, r *Replica) context.Context {
	return context.WithValue(ctx, replicaKey{}, r)
}

// ReplicaOf returns the backend that ctx selects, or nil.
func ReplicaOf(ctx context.Context) *Replica {
	r, _ := ctx.Value(replicaKey{}).(*Replica)
	return r
}
