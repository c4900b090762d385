// Package loadhint passes hints about a load or an iteration through its context, so that they reach
// the storage through any wrapper. A storage that ignores them remains correct.
package loadhint

import (
	"context"
	"errors"
	"sync/atomic"
)

type (
	waitKey   struct{}
	streamKey struct{}
	mappedKey struct{}
)

// Wait says how a load may wait for a disk. The zero value sets no restriction.
type Wait uint8

// These values are set by [Optional] and [Abandonable].
const (
	WaitNever Wait = iota + 1
	WaitInSyscall
)

// WaitOf returns the latest restriction in ctx.
func WaitOf(ctx context.Context) Wait {
	w, _ := ctx.Value(waitKey{}).(Wait)
	return w
}

// Abandonable marks loads that the caller abandons if the disk hangs. A storage should not read them
// from a memory mapping: a page fault that hangs blocks the garbage collector, and so the process.
func Abandonable(ctx context.Context) context.Context {
	return context.WithValue(ctx, waitKey{}, WaitInSyscall)
}

// Optional marks loads whose result the caller can do without. A storage should answer them from
// memory, and return [ErrWouldWait] instead of waiting for a disk or a network.
func Optional(ctx context.Context) context.Context {
	return context.WithValue(ctx, waitKey{}, WaitNever)
}

// IsOptional reports whether ctx descends from [Optional].
func IsOptional(ctx context.Context) bool { return WaitOf(ctx) == WaitNever }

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

// Mapped marks an iteration whose record data may be part of a memory mapping, which spares a caller
// that looks at little of it the copy. The caller must access the data only inside osfile.GuardFaults,
// and only until it closes the storage or lets it follow its file. If the file is truncated, the data
// can turn into zeros, so the caller must not store it.
func Mapped(ctx context.Context) context.Context { return context.WithValue(ctx, mappedKey{}, true) }

// IsMapped reports whether [Mapped] has marked ctx.
func IsMapped(ctx context.Context) bool { return ctx.Value(mappedKey{}) != nil }
