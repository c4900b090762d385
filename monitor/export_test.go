package monitor

import (
	"context"
	"log/slog"

	"github.com/zeoraid/raidstorage"
)

// NewWith is like New, with a function in place of the program.
func NewWith(cfg Config, call func(context.Context, News) error) (*Monitor, error) {
	return newMonitor(cfg, func(_ *Monitor, ctx context.Context, _ string, n News) error { return call(ctx, n) })
}

// Verified returns the alert text for the last verification in st, and a value that changes when a
// new alert is due.
func Verified(st raidstorage.Status) (value, text string) {
	_, states := subjects(st, (*Monitor)(nil).Room)
	v := states[subject{kind: subjectVerification}]
	return v.value, v.alert.String()
}

// BackendAlert returns the alert text for a backend.
func BackendAlert(st raidstorage.Status, name string) string {
	_, states := subjects(st, (*Monitor)(nil).Room)
	return states[subject{subjectBackend, name}].alert.String()
}

// Await waits for call as a Monitor waits for its program.
func (m *Monitor) Await(ctx context.Context, call func() error) error { return m.await(ctx, call) }

// ErrHangs is the error of a call that was skipped because an earlier program still hangs.
var ErrHangs = errProgramBlocked

// WatchHostWith is like WatchHost, with a function in place of the program.
func WatchHostWith(ctx context.Context, read func() HostState, call func(context.Context, News) error) {
	watchHost(ctx, slog.New(slog.DiscardHandler), read, func(ctx context.Context, _ string, n News) error { return call(ctx, n) })
}

// RepairAlert is like Verified, for the repairs of a backend.
func RepairAlert(st raidstorage.Status, name string) (value, text string) {
	_, states := subjects(st, (*Monitor)(nil).Room)
	v := states[subject{subjectRepair, name}]
	return v.value, v.alert.String()
}
