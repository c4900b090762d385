package raidstorage

import (
	"context"
	"reflect"
	"slices"

	"github.com/hashicorp/go-multierror"

	"github.com/zeoraid/raidstorage/internal/compare"
	"github.com/zeoraid/raidstorage/internal/deadline"
	"github.com/zeoraid/raidstorage/internal/multi"
)

var _ PackEstimator = (*Mirror)(nil)

// EstimatePack implements [PackEstimator]. It returns what the mirror's pack would remove
// from one in-sync backend that supports [PackOptions.Decided], or an [*UnsupportedError] if
// there is no such backend. The estimate does not cover other backends, such as ZEO servers.
//
// EstimatePack does not wait for resyncs and delays neither commits nor resyncs, but it may
// delay a pack. Each backend is allowed [Timeouts.Pack]. If one fails, the next is tried. A
// failure is reported as a [*BackendError] and does not degrade the backend.
func (m *Mirror) EstimatePack(ctx context.Context, opts PackOptions) (PackEstimate, error) {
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
	able := slices.DeleteFunc(slices.Clone(v.sessions), func(s *session) bool { return !estimates(s) })
	if len(able) == 0 { // they have just gone
		return PackEstimate{}, &UnavailableError{Need: 1}
	}
	if opts.Through = min(opts.Through, v.last); opts.Through == 0 {
		return PackEstimate{}, nil
	}
	able, err := compare.EligibleFinders(ctx, m.env(), able, opts.Through, v.last)
	if err != nil {
		return PackEstimate{}, err
	}
	var errs *multierror.Error
	for _, s := range compare.LargestFirst(ctx, m.env(), able) {
		estimate, err := deadline.Call(ctx, m.detached(m.tuned().Timeouts.Pack), func(ctx context.Context) (PackEstimate, error) {
			return estimateAt(ctx, s.storage, opts)
		})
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

// estimateAt asks a backend, which decides first, as the mirror's pack has it do.
func estimateAt(ctx context.Context, s Storage, opts PackOptions) (PackEstimate, error) {
	if !opts.Decided {
		opts.Decided, opts.Garbage = true, nil
		if opts.GC {
			finder, err := Can[GarbageFinder](s)
			if err != nil {
				return PackEstimate{}, err
			}
			if opts.Garbage, err = finder.FindGarbage(ctx, opts.Through, func(context.Context) error { return nil }); err != nil {
				return PackEstimate{}, err
			}
		}
	}
	estimator, err := Can[PackEstimator](s)
	if err != nil {
		return PackEstimate{}, err
	}
	return estimator.EstimatePack(ctx, opts)
}

// estimates tells whether a backend can say what a pack by a decision would drop.
func estimates(s *session) bool {
	return native(s) && Supports(s.storage, reflect.TypeFor[PackEstimator]())
}
