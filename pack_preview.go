package raidstorage

import (
	"context"
	"reflect"
	"slices"

	"github.com/hashicorp/go-multierror"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/base/multi"
	"github.com/zeoraid/raidstorage/internal/inspect/siblings"
	"github.com/zeoraid/raidstorage/internal/mirror/guard"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/storage"
)

// This file answers what a pack would remove, and changes nothing: for an operator, and for a mirror that has
// this one as a backend.

var _ PackEstimator = (*Mirror)(nil)

// EstimatePack implements [PackEstimator]. It returns what the mirror's pack would remove
// from one in-sync backend that supports [PackOptions.Decided], or an [*UnsupportedError] if
// there is no such backend. The estimate does not cover other backends, such as ZEO servers.
//
// EstimatePack does not wait for resyncs and delays neither commits nor resyncs, but it may
// delay a pack. Each backend is allowed [Timeouts.Pack]. If one fails, the next is tried. A
// failure is reported as a [*BackendError] and does not degrade the backend.
func (m *Mirror) EstimatePack(ctx context.Context, opts PackOptions) (PackEstimate, error) {
	return m.estimatePack(ctx, opts, new(siblings.Preview))
}

// estimatePack implements EstimatePack, and stores in preview what other storages keep.
func (m *Mirror) estimatePack(ctx context.Context, opts PackOptions, preview *siblings.Preview) (PackEstimate, error) {
	if err := ctx.Err(); err != nil {
		return PackEstimate{}, err
	}
	if err := supports[PackEstimator](m); err != nil {
		return PackEstimate{}, err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(m.ctx, cancel)()
	v := m.view.Load()
	able := slices.DeleteFunc(slices.Clone(v.sessions), func(s *session) bool { return !canEstimate(s) })
	if len(able) == 0 { // they left since the check above
		return PackEstimate{}, &UnavailableError{Need: 1}
	}
	opts.Through = min(opts.Through, v.last)
	if opts.Through == 0 {
		return PackEstimate{}, nil
	}
	able, err := compare.EligibleFinders(ctx, able, opts.Through, v.last)
	if err != nil {
		return PackEstimate{}, err
	}
	if opts, err = m.withoutReferenced(ctx, able, opts, preview); err != nil {
		return PackEstimate{}, err
	}
	var errs *multierror.Error
	for _, s := range compare.LargestFirst(ctx, able) {
		estimate, err := estimateAt(ctx, s.storage, opts)
		if m.closing() {
			return PackEstimate{}, ErrClosed
		}
		if err == nil {
			return estimate, nil
		}
		errs = multi.Append(errs, &BackendError{Backend: s.b.cfg.Name, Op: "estimate pack", Err: err})
		if !compare.ShouldTryAnother(ctx, err) {
			break
		}
	}
	return PackEstimate{}, errs
}

// estimateAt estimates a pack of s. Like the mirror's pack, it finds the garbage first.
func estimateAt(ctx context.Context, s *guard.Storage, opts PackOptions) (_ PackEstimate, err error) {
	if !opts.Decided {
		opts.Decided, opts.Garbage = true, nil
		if opts.GC {
			if opts.Garbage, err = s.FindGarbage(ctx, opts.Through, func(context.Context) error { return nil }); err != nil {
				return PackEstimate{}, err
			}
		}
	}
	return s.EstimatePack(ctx, opts)
}

// canEstimate reports whether s can estimate a pack by a given garbage set.
func canEstimate(s *session) bool {
	return isNative(s) && Supports(s.storage, reflect.TypeFor[PackEstimator]())
}

var _ siblings.Previewer = healthMonitor{}

func (h healthMonitor) PreviewGarbage(ctx context.Context, through TID, unreached []OID) (siblings.Preview, error) {
	sessions := h.m.view.Load().sessions
	switch {
	case !slices.ContainsFunc(sessions, isNative) && h.m.siblings.NoGC():
		return siblings.Preview{NoGC: true}, nil
	case !slices.ContainsFunc(sessions, isNative):
		return siblings.Preview{Garbage: unreached}, h.m.refuseUnsearched(ctx)
	case h.m.refusesGarbage(ctx, sessions):
		return siblings.Preview{NoGC: true}, nil
	}
	return h.m.previewSiblings(ctx, through, unreached)
}

func (h healthMonitor) PreviewPack(ctx context.Context, opts PackOptions) (PackEstimate, siblings.Preview, error) {
	var preview siblings.Preview
	estimate, err := h.m.estimatePack(ctx, opts, &preview)
	return estimate, preview, err
}

// refusesGarbage reports whether the backends reject a pack that removes garbage, as with pack-gc false.
// They may be on other hosts. An estimate for the time before all transactions makes them read nothing.
func (m *Mirror) refusesGarbage(ctx context.Context, sessions []*session) bool {
	for _, s := range sessions {
		if !canEstimate(s) {
			continue
		}
		_, err := estimateAt(ctx, s.storage, PackOptions{Decided: true, Garbage: []OID{1}})
		if refused := errtype.Is[*InvalidError](err); refused || err == nil {
			return refused
		}
	}
	return false
}

// previewSiblings subtracts from garbage what other storages reach, as a pack would.
func (m *Mirror) previewSiblings(ctx context.Context, through TID, garbage []OID) (siblings.Preview, error) {
	search, err := m.searchSiblings(ctx, through, garbage)
	if search == nil || err != nil {
		return siblings.Preview{Garbage: garbage}, err
	}
	preview := siblings.Preview{Garbage: search.Garbage(), Outcome: search.Outcome()}
	mixed := slices.ContainsFunc(m.view.Load().sessions, nonNative)
	if mixed && len(preview.Garbage) < len(garbage) {
		return preview, referencedRefusal(compare.Except(garbage, preview.Garbage)[0], preview.Outcome)
	}
	return preview, nil
}

// withoutReferenced returns the options with which one backend removes what the mirror's pack would.
func (m *Mirror) withoutReferenced(
	ctx context.Context, finders []*session, opts PackOptions, preview *siblings.Preview,
) (PackOptions, error) {
	if !m.siblings.MustSearch() || !opts.GC || opts.Decided {
		return opts, nil
	}
	garbage, err := compare.Garbage(ctx, m.env(), finders, opts.Through)
	if err == nil {
		*preview, err = m.previewSiblings(ctx, opts.Through, garbage)
	}
	opts.Decided, opts.Garbage = true, preview.Garbage
	return opts, err
}

var (
	_ storage.GarbageFinder = (*Mirror)(nil)
	_ storage.KeptFinder    = (*Mirror)(nil)
)

// FindGarbage serves a mirror that has this one as a backend. It implements [storage.GarbageFinder]
// by delegating to one backend.
func (m *Mirror) FindGarbage(ctx context.Context, through TID, decide func(context.Context) error) (garbage []OID, err error) {
	if err := supports[storage.GarbageFinder](m); err != nil {
		return nil, err
	}
	err = m.findOnOneBackend(ctx, through, decide, func(s *session, through TID, decide func(context.Context) error) (err error) {
		garbage, err = s.storage.FindGarbage(ctx, through, decide)
		return err
	})
	return garbage, err
}

// FindKept serves a mirror that has this one as a backend. It implements [storage.KeptFinder] by
// delegating to one backend.
func (m *Mirror) FindKept(ctx context.Context, through TID, decide func(context.Context) error) (garbage, kept []OID, err error) {
	if err := supports[storage.KeptFinder](m); err != nil {
		return nil, nil, err
	}
	err = m.findOnOneBackend(ctx, through, decide, func(s *session, through TID, decide func(context.Context) error) (err error) {
		garbage, kept, err = s.storage.FindKept(ctx, through, decide)
		return err
	})
	return garbage, kept, err
}

// findOnOneBackend runs find on one eligible backend, trying others until one has called decide.
func (m *Mirror) findOnOneBackend(ctx context.Context, through TID, decide func(context.Context) error,
	find func(s *session, through TID, decide func(context.Context) error) error) error {
	v := m.view.Load()
	switch {
	case v.closed:
		return ErrClosed
	case len(v.sessions) == 0:
		return &UnavailableError{Need: 1}
	}
	through = min(through, v.last)
	able, err := compare.EligibleFinders(ctx, v.sessions, through, v.last)
	if err != nil {
		return err
	}
	ctx, stopTrying := context.WithCancel(ctx)
	defer stopTrying()
	return compare.TryFinders(ctx, m.env(), able, func(ctx context.Context, s *session) error {
		if err := s.checkKnownDamage(ctx); err != nil {
			return err
		}
		decided := false
		err := find(s, through, func(ctx context.Context) error {
			decided = true
			if err := decide(ctx); err != nil {
				return err
			}
			return mayDecide(m.view.Load(), s)
		})
		s.notePackError(ctx, err)
		if decided {
			stopTrying() // decide may run only once, so try no other backend
		}
		return err
	})
}
