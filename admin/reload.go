package admin

import (
	"context"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/background"
	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/base/deadline"
	"github.com/zeoraid/raidstorage/internal/base/progress"
	"github.com/zeoraid/raidstorage/internal/text/present"
)

const reloadProgressInterval = 200 * time.Millisecond

// reload runs a reload, and streams its progress and its result. done is the text for success.
func (q *request) reload(done string) { q.run(q.s.ctx, nil, done, q.s.runReload) }

// runReload runs [Config.Reload] as the job j. A database that it adds may take hours to index or copy, so
// reloadTimeout bounds only the time without progress.
func (s *Server) runReload(ctx context.Context, j *job) {
	ctx, cancel := deadline.WithTimeout(ctx, reloadTimeout)
	defer cancel()
	var tasks progress.Board
	defer background.Go(ctx, func(watching context.Context) {
		var before []progress.Estimate
		for backoff.Sleep(watching, reloadProgressInterval) == nil {
			now := tasks.Estimates()
			isSame := func(a, b progress.Estimate) bool { return a.Title == b.Title && a.Done == b.Done }
			if len(now) > 0 && !slices.EqualFunc(before, now, isSame) {
				deadline.Report(ctx)
				newest := now[len(now)-1]
				j.publish(Message{Type: TypeProgress, Text: oneLine(present.Task(newest.Title, newest.Done, newest.Left))})
			}
			before = now
		}
	})()
	j.difference, j.err = s.cfg.Reload(progress.WithBoard(ctx, &tasks), j.request.DryRun)
}
