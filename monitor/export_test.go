package monitor

import (
	"context"
	"log/slog"

	"github.com/zeoraid/raidstorage"
)

// NewWith is New with a function in place of the program.
func NewWith(cfg Config, call func(context.Context, News) error) (*Monitor, error) {
	return newMonitor(cfg, func(_ *Monitor, ctx context.Context, _ string, n News) error { return call(ctx, n) })
}

// Verified is what is told of the last verification of st, and a value that differs where that is news.
func Verified(st raidstorage.Status) (value, text string) {
	_, states := subjects(st, (*Monitor)(nil).Room)
	v := states[subject{kind: subjectVerification}]
	return v.value, v.alert.String()
}

// Member is what is told of a member.
func Member(st raidstorage.Status, name string) string {
	_, states := subjects(st, (*Monitor)(nil).Room)
	return states[subject{subjectBackend, name}].alert.String()
}

// Await is how a Monitor waits for its program.
func (m *Monitor) Await(ctx context.Context, call func() error) error { return m.await(ctx, call) }

// ErrHangs is what a call returns that was not made.
var ErrHangs = errProgramBlocked

// WatchHostWith is WatchHost with a function in place of the program.
func WatchHostWith(ctx context.Context, read func() HostState, call func(context.Context, News) error) {
	watchHost(ctx, slog.New(slog.DiscardHandler), read, func(ctx context.Context, _ string, n News) error { return call(ctx, n) })
}
