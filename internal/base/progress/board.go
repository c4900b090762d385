package progress

import (
	"context"
	"slices"
	"sync"
	"time"
)

// Board lists the long tasks of a start, which run concurrently and deep inside backends. The zero
// value is empty. It is safe for concurrent use.
type Board struct {
	// OnCount receives the calls of [Count]. It may be set before the first use.
	OnCount func(step string, done, total int64)

	mu    sync.Mutex // guards tasks and their fields
	tasks []*Task    // oldest first
}

// Task is an entry of a [Board]. A nil Task ignores all calls.
type Task struct {
	board    *Board
	title    string
	since    time.Time
	done     float64
	first    float64   // done at the first report, because a task may resume earlier work
	measured time.Time // when that was
}

// Estimate is the state of a [Task]. Done, a fraction, and Left are 0 if they are unknown.
type Estimate struct {
	Title string
	Since time.Time
	Done  float64
	Left  time.Duration
}

type boardKey struct{}

// WithBoard returns a context whose tasks appear on b, and on no other board.
func WithBoard(ctx context.Context, b *Board) context.Context {
	return context.WithValue(ctx, boardKey{}, b)
}

// Count passes the step of a job, and how much of it is done, to the board of ctx. total is 0 if it is unknown.
// The calls of one job must not be concurrent.
func Count(ctx context.Context, step string, done, total int64) {
	if b, _ := ctx.Value(boardKey{}).(*Board); b != nil && b.OnCount != nil {
		b.OnCount(step, done, total)
	}
}

// Start adds a task to the board of ctx, or returns nil if there is none. title is a phrase such as
// "indexing Data.fs". The caller must call End.
func Start(ctx context.Context, title string) *Task {
	b, _ := ctx.Value(boardKey{}).(*Board)
	if b == nil {
		return nil
	}
	t := &Task{board: b, title: title, since: time.Now()}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.tasks = append(b.tasks, t)
	return t
}

// Report records the fraction of the task that is done.
func (t *Task) Report(done float64) {
	if t == nil || !(done > 0) {
		return
	}
	t.board.mu.Lock()
	defer t.board.mu.Unlock()
	if done = min(done, 1); t.measured.IsZero() || done < t.done {
		t.first, t.measured = done, time.Now()
	}
	t.done = done
}

// End removes the task from its board.
func (t *Task) End() {
	if t == nil {
		return
	}
	t.board.mu.Lock()
	defer t.board.mu.Unlock()
	t.board.tasks = slices.DeleteFunc(t.board.tasks, func(other *Task) bool { return other == t })
}

// Estimates returns the running tasks, oldest first.
func (b *Board) Estimates() (all []Estimate) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, t := range b.tasks {
		all = append(all, Estimate{t.title, t.since, t.done, Left(time.Since(t.measured), (t.done-t.first)/(1-t.first))})
	}
	return all
}

// Newest returns the task that began last, or the zero Estimate if there is none.
func (b *Board) Newest() (e Estimate) {
	if all := b.Estimates(); len(all) > 0 {
		e = all[len(all)-1]
	}
	return e
}

// Relay shows a task of another board, such as that of another host. The zero value shows none. It is
// not safe for concurrent use.
type Relay struct{ task *Task }

// Show puts a task on the board of ctx, in place of the previous one. An empty title only removes that.
func (r *Relay) Show(ctx context.Context, title string, done float64) {
	if r.task != nil && r.task.title != title {
		r.End()
	}
	if r.task == nil && title != "" {
		r.task = Start(ctx, title)
	}
	r.task.Report(done)
}

// End removes the task.
func (r *Relay) End() {
	r.task.End()
	r.task = nil
}
