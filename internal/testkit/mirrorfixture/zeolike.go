package mirrorfixture

import (
	"context"
	"reflect"
	"slices"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// ZEOLike is a backend that, like a ZEO server, always determines its own garbage, by the rule of
// Python's FileStorage.
type ZEOLike struct{ *storagetest.FaultyStorage }

// Supports hides the capabilities that the ZEO protocol lacks.
func (s ZEOLike) Supports(capability reflect.Type) bool {
	return !hides[storage.GarbageFinder](capability) && s.FaultyStorage.Supports(capability)
}

// Pack rejects the options that the ZEO protocol lacks. Like Python, it also drops objects that
// only later transactions keep.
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

// hides reports whether capability is C or includes it.
func hides[C any](capability reflect.Type) bool {
	return capability == reflect.TypeFor[C]() || capability.Implements(reflect.TypeFor[C]())
}
