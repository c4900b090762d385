package admin

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/background"
	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/base/progress"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
	"github.com/zeoraid/raidstorage/internal/text/present"
)

const reloadProgressInterval = 200 * time.Millisecond

// reload runs a reload, and streams its progress and its result. done is the text for success.
func (q *request) reload(done string) {
	var pending *cluster.PendingError
	j, ok := q.begin(q.s.ctx, func(ctx context.Context, j *job) {
		q.s.runReload(ctx, j)
		if errors.As(j.err, &pending) {
			j.err = nil
		}
	})
	if !ok {
		return
	}
	// The term cannot end until j has returned, so j must not wait for the next term. The request waits instead, through a
	// second job that covers j and that wait.
	reloadAndWait := &job{key: j.key, started: j.started, progress: j.progress, done: make(chan struct{})}
	// The goroutine starts now. Only the call that stops it is deferred.
	defer background.Go(q.ctx, func(ctx context.Context) {
		select {
		case <-j.done:
		case <-ctx.Done():
			return
		}
		reloadAndWait.difference, reloadAndWait.err = j.difference, j.err
		if pending != nil {
			reloadAndWait.publish(Message{Type: TypeProgress, Text: "waiting for the next term"})
			reloadAndWait.err = pending.Await(ctx)
		}
		close(reloadAndWait.done)
	})()
	q.stream(reloadAndWait, nil, nil, done)
}

// runReload runs [Config.Reload] as the job j. A database that it adds may take hours to index or copy, so
// reloadTimeout bounds only the time without progress.
func (s *Server) runReload(ctx context.Context, j *job) {
	ctx, cancel := deadline.WithTimeout(ctx, reloadTimeout)
	defer cancel()
	var tasks progress.Board
	// Publish the progress from now on. Only the call that stops the goroutine is deferred.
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
