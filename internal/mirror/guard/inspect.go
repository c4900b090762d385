package raidstorage

import (
	"context"
	"sync"

	"github.com/zeoraid/raidstorage/internal/base/deadline"
	"github.com/zeoraid/raidstorage/internal/mirror/compare"
)

// timedStorage is session.timed. It passes questions about the log on to a storage that can answer
// them itself, such as a backend on another host.
//
// Startup asks for the same fingerprints many times, and a transaction can be large, so they are
// remembered until it ends (rule N2). They cannot change meanwhile: startup neither truncates nor
// packs, and a predecessor that could has been fenced or has released its files (rules H3, F1).
type timedStorage struct {
	Storage // with a deadline per step
	s       *session

	mu    sync.Mutex
	known map[TID]*compare.Fingerprint // guarded by mu; nil outside startup
}

var _ compare.Inspector = (*timedStorage)(nil)

// inspector returns the storage as an Inspector, if it is one, and the policy for its calls.
func (t *timedStorage) inspector() (compare.Inspector, deadline.Policy) {
	inspector, _ := t.s.storage.(compare.Inspector)
	return inspector, deadline.ReadPolicy(t.s.m.readTimeout(), t.s.remote)
}

// PackHorizon implements compare.Inspector.
func (t *timedStorage) PackHorizon(ctx context.Context) (TID, error) {
	if inspector, policy := t.inspector(); inspector != nil {
		return deadline.Call(ctx, policy, inspector.PackHorizon)
	}
	return compare.PackHorizon(ctx, t.Storage)
}

// FingerprintAt implements compare.Inspector.
func (t *timedStorage) FingerprintAt(ctx context.Context, tid TID) (f *compare.Fingerprint, err error) {
	t.mu.Lock()
	f = t.known[tid]
	t.mu.Unlock()
	if f != nil {
		return f, nil
	}
	if inspector, policy := t.inspector(); inspector != nil {
		f, err = deadline.Call(ctx, policy, func(ctx context.Context) (*compare.Fingerprint, error) { return inspector.FingerprintAt(ctx, tid) })
	} else {
		f, err = compare.FingerprintAt(ctx, t.Storage, tid)
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.known != nil && err == nil {
		t.known[tid] = f
	}
	return f, err
}

// remember starts or ends the remembering of fingerprints.
func (t *timedStorage) remember(on bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.known = nil; on {
		t.known = make(map[TID]*compare.Fingerprint)
	}
}
