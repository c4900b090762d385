package archive

// Commits wait for the first verdict (outdated.go), for which a connection needs about ten requests in a row. A source
// that merely continues its archive is recognized in two, whatever the number of runs and bases. That only ends the
// wait: the verdict still follows, and can block.

import (
	"context"
	"slices"

	"golang.org/x/sync/errgroup"

	"github.com/zeoraid/raidstorage/internal/mirror/compare"
	"github.com/zeoraid/raidstorage/storage"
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

// isContinuedBy reports whether source has written the newest run, in which it lacked nothing, and has the latest
// archived tid. That is in another run if an earlier leader or a clone has archived beside the newest one.
func (c *catalog) isContinuedBy(ctx context.Context, source Source) bool {
	if len(c.runs) == 0 {
		return true
	}
	newest := slices.MaxFunc(c.runs, compareRuns)
	isOwn := !newest.unknown && !newest.Adopt && newest.Source == source.ID
	if !isOwn || len(newest.Undecided) > 0 {
		return false
	}
	var latest storage.TID
	for _, r := range c.runs {
		latest = max(latest, r.last)
	}
	found, _, err := compare.FirstFrom(ctx, source.Storage, latest, latest)
	return err == nil && found == latest
}
