package raidstorage

import (
	"context"
	"sync"
)

// FORWARDER: this whole file. Mirror.exclusion becomes a *maintenanceLock, set by newMaintenanceLock.
type exclusion struct {
	m    *Mirror
	once sync.Once
	l    *maintenanceLock
}

func (x *exclusion) lock() *maintenanceLock {
	x.once.Do(func() { x.l = newMaintenanceLock(x.m) })
	return x.l
}

func (x *exclusion) Pack() (*packStatus, bool) { return x.lock().Pack() }
func (x *exclusion) End()                      { x.lock().End() }
func (x *exclusion) Preempt()                  { x.lock().Preempt() }
func (x *exclusion) PinPack() *BusyError       { return x.lock().PinPack() }
func (x *exclusion) UnpinPack()                { x.lock().UnpinPack() }
func (x *exclusion) BeginPack(ctx context.Context, pack *packStatus, noWait bool, cancel func()) error {
	return x.lock().BeginPack(ctx, pack, noWait, cancel)
}
func (x *exclusion) BeginChange(ctx context.Context, noWait bool, gone []string, interrupt func(string)) error {
	return x.lock().BeginChange(ctx, noWait, gone, interrupt)
}
func (x *exclusion) Share(ctx context.Context, op, what string, noWait bool) (func(), error) {
	return x.lock().Share(ctx, op, what, noWait)
}
func (x *exclusion) BeginReplacement(ctx context.Context, backend string, noWait bool, yield func()) (func(), error) {
	return x.lock().BeginReplacement(ctx, backend, noWait, yield)
}
func (x *exclusion) BeginBackground(ctx context.Context, what string, yield func(), waits func(string)) (func(), error) {
	return x.lock().BeginBackground(ctx, what, yield, waits)
}
func (x *exclusion) CheckRecovery(backend string, urgent bool) error {
	return x.lock().CheckRecovery(backend, urgent)
}
func (x *exclusion) AwaitRecovery(ctx context.Context, backend string, urgent bool) error {
	return x.lock().AwaitRecovery(ctx, backend, urgent)
}
func (x *exclusion) BeginRecovery(ctx context.Context, backend string, urgent bool) (func(), error) {
	return x.lock().BeginRecovery(ctx, backend, urgent)
}

// The old names.

type operation struct {
	what          string
	of            *backend
	yieldToChange func()
}

func (x *exclusion) packProgress() *PackProgress { return x.m.packProgress() }
func (x *exclusion) end()                        { x.End() }
func (x *exclusion) preempt()                    { x.Preempt() }
func (x *exclusion) leave(end func())            { end() }
func (x *exclusion) beginChange(ctx context.Context, noWait bool, gone []*backend) error {
	return x.BeginChange(ctx, noWait, convertAll(gone, func(b *backend) string { return b.cfg.Name }), func(name string) {
		if b := x.m.backendNamed(name); b != nil {
			b.interrupt()
		}
	})
}
func (x *exclusion) share(ctx context.Context, op string, s operation, noWait bool) (func(), error) {
	if s.of != nil {
		return x.BeginReplacement(ctx, s.of.cfg.Name, noWait, s.yieldToChange)
	}
	return x.Share(ctx, op, s.what, noWait)
}
func (x *exclusion) yielding(ctx context.Context, what string, yield func(), waits func(string)) (func(), error) {
	return x.BeginBackground(ctx, what, yield, waits)
}
func (x *exclusion) blocks(b *backend, urgent bool) error { return x.CheckRecovery(b.cfg.Name, urgent) }
func (x *exclusion) awaitUnblocked(ctx context.Context, b *backend, urgent bool) error {
	return x.AwaitRecovery(ctx, b.cfg.Name, urgent)
}
func (x *exclusion) beginRecovery(ctx context.Context, b *backend, urgent bool) (func(), error) {
	return x.BeginRecovery(ctx, b.cfg.Name, urgent)
}
