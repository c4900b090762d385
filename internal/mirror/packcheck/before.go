// Package packcheck compares the replicas of a mirror before and after a pack. It only reads them; the mirror
// decides what follows from a difference.
//
// One replica finds the garbage for all, so a reference that it alone has lost would cost every replica the
// objects behind it. [Before] therefore checks that they agree on what stays (rule K22). [After] checks that
// the pack has left them with the same objects (rule K4).
package packcheck

import (
	"context"
	"slices"
	"sync"

	"github.com/zeoraid/raidstorage/internal/base/progress"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/mirror/guard"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/replica/inventory"
	"github.com/zeoraid/raidstorage/storage"
)

// Earlier describes the packs that preceded the one that is checked.
type Earlier struct {
	Horizon  storage.TID // their latest pack time
	Unpacked []string    // the replicas that may have missed one of them
}

// MissedBy reports whether the named replica may have missed an earlier pack.
func (e Earlier) MissedBy(name string) bool { return slices.Contains(e.Unpacked, name) }

// StillMissedBy reports whether the named replica may have missed a pack to a later time than through, for
// which a pack to through does not make up.
func (e Earlier) StillMissedBy(name string, through storage.TID) bool {
	return e.MissedBy(name) && through < e.Horizon
}

// Before is the comparison that precedes a pack. Files sum their records in the first pass of their packs.
// Only if the sums differ, or a replica has none, must the objects be compared.
type Before[R compare.Replica] struct {
	Env     compare.Env
	Through storage.TID // the pack time
	Last    storage.TID // a transaction that all replicas have
	Rate    int64       // the limit in bytes per second, or 0
	Meter   *progress.Pack
	// IgnoreGarbage and IgnoreOpaque are as in [compare.Agreement].
	IgnoreGarbage, IgnoreOpaque bool
}

// EqualSums makes the first pass of the pack on all replicas, if they are files, and reports whether they
// have the same records. It also returns the error of each pass, if it has made any. scans keeps the passes
// for the pack until the caller closes it.
func (b Before[R]) EqualSums(ctx context.Context, scans *compare.Survey[R], replicas []R) (bool, []error) {
	*scans = compare.Survey[R]{Env: b.Env, Then: b.Through}
	if slices.ContainsFunc(replicas, func(r R) bool { return !scans.Sequential(r) }) {
		return false, nil
	}
	scans.Begin(ctx, replicas)
	req := inventory.PackScanRequest{Through: b.Through, Last: b.Last, BytesPerSecond: b.Rate}
	sums, errs := make([]inventory.LogSum, len(replicas)), make([]error, len(replicas))
	var calls sync.WaitGroup
	for i, r := range replicas {
		ctx := progress.WithStep(ctx, nil)
		if i == 0 {
			ctx = b.Meter.Agree(ctx, b.Rate > 0)
		}
		if scanner := scans.PackScanner(r); scanner != nil {
			calls.Go(func() { sums[i], errs[i] = scanner.ScanForPack(ctx, req) })
		}
	}
	calls.Wait()
	return sums[0].Records > 0 && len(slices.Compact(sums)) == 1, errs
}

// Mismatches compares the objects of the replicas, and returns the differences among those that may be in
// use. identical reports that they differ in no object, not even in garbage. If a replica fails, the error
// is a [*storage.BackendError] that names it.
func (b Before[R]) Mismatches(
	ctx context.Context, replicas []R, earlier Earlier,
) (_ []compare.Mismatch[R], identical bool, _ error) {
	pace, step := deadline.Limiter{Rate: b.Rate}, progress.StepOf(b.Meter.Agree(ctx, b.Rate > 0))
	survey := &compare.Survey[R]{Env: b.Env, Rate: b.Rate}
	defer survey.Close()
	visited := int64(0)
	objects, _, err := storage.Forwarder{Inner: replicas[0].Storage()}.Size(ctx)
	if guard.IsTimeout(err) { // each later step would wait for it again
		return nil, false, &storage.BackendError{Backend: replicas[0].Name(), Op: "compare", Err: err}
	}
	survey.Scanned = func(bytes int64) error {
		step.Report(survey.Work(visited, objects))
		return pace.Wait(ctx, bytes)
	}
	a := compare.Agreement[R]{
		Survey: survey, Replicas: replicas, Last: b.Last, Unpacked: earlier.Unpacked, MissedHorizon: earlier.Horizon,
		IgnoreGarbage: b.IgnoreGarbage, IgnoreOpaque: b.IgnoreOpaque,
		Visit: func(row compare.Row) error { visited++; return survey.Scanned(row.Read()) },
	}
	horizons, err := compare.LatestPackTimes(ctx, replicas, b.Last)
	if err != nil {
		return nil, false, err
	}
	for _, horizon := range horizons {
		a.Horizons = append(a.Horizons, min(b.Last, max(horizon, earlier.Horizon)))
	}
	survey.Then = max(b.Through, slices.Max(a.Horizons))
	found, err := a.Check(progress.WithStep(ctx, nil))
	return found, a.Identical(), err
}
