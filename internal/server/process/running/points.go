package running

import (
	"context"
	"fmt"
	"time"

	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/inspect/points"
	"github.com/zeoraid/raidstorage/internal/replica/health"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/restoring/consistent"
)

// pointSearchTimeout bounds the search of the archives before a rewind.
const pointSearchTimeout = time.Minute

// trackPoints starts to record consistent points if there are several mirrors (rule O12).
func (o *Opened) trackPoints(ctx context.Context, storages []config.Storage) {
	start := make(points.Point)
	for name := range config.Mirrors(storages) {
		start[name] = 0
	}
	if len(start) < 2 {
		return
	}
	for name := range start {
		start[name], _ = o.Storages[name].LastTID(ctx) // after an error, no point is usable until its first commit
	}
	o.startTracker(start)
}

// trackOnlyMirror starts the tracker before a second mirror is added. The first one has clients, and the tracker
// must see the vote of every transaction that ends after its start.
func (o *Opened) trackOnlyMirror(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, config.DefaultCallTimeout)
	defer cancel()
	for name, m := range o.Mirrors {
		start := func() { o.startTracker(points.Point{name: m.Status().LastTID}) }
		if err := health.Of(m).(points.Pauser).BetweenCommits(ctx, start); err != nil {
			return &StorageError{Name: name, Err: fmt.Errorf("wait for the commit in progress: %w", err)}
		}
	}
	return nil
}

func (o *Opened) startTracker(start points.Point) {
	o.tracker = points.New(start, o.term != nil)
	o.tracker.Follow(o.siblings.Sites)
	o.tracker.Find = o.findPoint
	o.attachTracker(start)
}

func (o *Opened) attachTracker(start points.Point) {
	for name := range start {
		health.Of(o.Storages[name]).(points.Tracked).Track(o.tracker.Mirror(name))
	}
}

// findPoint is a [points.Finder]. It reads the archives only for a point that is no longer in memory,
// and their failure causes only a warning. A rewind removes no object, so no reference can dangle.
func (o *Opened) findPoint(ctx context.Context, limits points.Point) (points.Point, string, error) {
	var all []consistent.Mirror
	current := o.current()
	for name, limit := range limits {
		all = append(all, consistent.Mirror{Name: name, Log: current.storages[name], Limit: limit, Resolve: o.siblings.Sites().Resolve})
	}
	if found, err := consistent.Find(ctx, all); found.Warning == "" {
		return found.Ends, "", err
	}
	found, err := deadline.Call(ctx, deadline.Abandoning(pointSearchTimeout), func(ctx context.Context) (_ consistent.Result, err error) {
		for i, m := range all {
			if all[i].Archives, err = current.backups[m.Name].Open(ctx); err != nil {
				return consistent.Result{}, err
			}
		}
		return consistent.Find(ctx, all)
	})
	if err != nil {
		return limits, fmt.Sprintf("%s (%v)", points.Unknown, err), ctx.Err()
	}
	return found.Ends, found.Warning, nil
}
