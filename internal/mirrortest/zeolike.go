package mirrortest

import (
	"context"
	"reflect"
	"slices"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// ZEOLike is a backend with a garbage collection of its own only, by the rule of Python's
// FileStorage, as ZEO servers are.
type ZEOLike struct{ *storagetest.FaultyStorage }

// Supports hides what ZEO's protocol has no words for.
func (s ZEOLike) Supports(capability reflect.Type) bool {
	return !hides[raidstorage.GarbageFinder](capability) && s.FaultyStorage.Supports(capability)
}

// Pack refuses what ZEO's protocol cannot ask for. It drops what only later transactions
// keep, too.
func (s ZEOLike) Pack(ctx context.Context, opts raidstorage.PackOptions) error {
	if !opts.GC || opts.Decided {
		return &raidstorage.UnsupportedError{Storage: s.Name(), Capability: "Packer without garbage collection"}
	}
	garbage, kept, err := s.FindKept(ctx, opts.Through, func(context.Context) error { return nil })
	if err != nil {
		return err
	}
	garbage = slices.Sorted(slices.Values(append(garbage, kept...)))
	return s.FaultyStorage.Pack(ctx, raidstorage.PackOptions{Through: opts.Through, Decided: true, Garbage: garbage})
}

// MakeZEOLike makes the named backends [ZEOLike].
func (w *World) MakeZEOLike(names ...string) {
	for i := range w.Config.Backends {
		if b := &w.Config.Backends[i]; slices.Contains(names, b.Name) {
			open := b.Open
			b.Open = func(ctx context.Context) (raidstorage.Storage, error) {
				s, err := open(ctx)
				if err != nil {
					return nil, err
				}
				return ZEOLike{s.(*storagetest.FaultyStorage)}, nil
			}
		}
	}
}

// hides tells whether a backend that is no C cannot have a capability.
func hides[C any](capability reflect.Type) bool {
	return capability == reflect.TypeFor[C]() || capability.Implements(reflect.TypeFor[C]())
}
