package archive

// Commits wait for the first verdict (outdated.go), for which a connection needs about ten requests in a row. A source
// that merely continues its archive is recognized in two, unless the listing of the log has more pages. That only ends
// the wait: the verdict still follows, and can block.

import (
	"context"
	"slices"

	"golang.org/x/sync/errgroup"

	"github.com/zeoraid/raidstorage/internal/replica/compare"
)

// precheck ends the wait for a verdict if source continues the archive. It ignores errors, which the connection reports.
func (ar *Archiver) precheck(ctx context.Context, source Source) {
	a := &Archive{store: timedStore{ar.store}, documents: &ar.documents} // runs and keys are not encrypted
	if c, err := a.loadEnds(ctx); err == nil && c.isContinuedBy(ctx, source) {
		ar.answered()
	}
}

// loadEnds returns a catalog that shows how far the runs have archived. Only the newest run has its document.
func (a *Archive) loadEnds(ctx context.Context) (*catalog, error) {
	var c *catalog
	var data []Object
	group, ctx := errgroup.WithContext(ctx)
	group.Go(func() (err error) {
		c, err = a.listRuns(ctx)
		if err != nil || len(c.runs) == 0 {
			return err
		}
		return a.readRun(ctx, slices.MaxFunc(c.runs, compareRuns))
	})
	group.Go(func() (err error) {
		data, err = a.list(ctx, "log/")
		if err == nil && len(data) == 0 { // a base never ends after the log, but can outlast it
			data, err = a.list(ctx, "base/")
		}
		return err
	})
	if err := group.Wait(); err != nil {
		return nil, err
	}
	c.addData(data)
	return c, nil
}

// isContinuedBy reports whether source has written the newest run, in which it lacked nothing, and has that run's last
// tid. No other run may end later: only the verdict can judge a clone, or a timeline that has been given up.
func (c *catalog) isContinuedBy(ctx context.Context, source Source) bool {
	if len(c.runs) == 0 {
		return true
	}
	newest := slices.MaxFunc(c.runs, compareRuns)
	isOwn := !newest.unknown && !newest.Adopt && newest.Source == source.ID
	isOutrun := slices.ContainsFunc(c.runs, func(r *run) bool { return r.last > newest.last })
	if !isOwn || isOutrun || len(newest.Undecided) > 0 {
		return false
	}
	found, _, err := compare.FirstFrom(ctx, source.Storage, newest.last, newest.last)
	return err == nil && found == newest.last
}
