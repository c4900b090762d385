package guard

import (
	"context"
	"sync"

	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/replica/inventory"
	"github.com/zeoraid/raidstorage/storage"
)

// Questions about the log are passed on to a storage that can answer them itself, such as a backend on another host.

var (
	_ compare.Inspector = (*Storage)(nil)
	_ inventory.Taker   = (*Storage)(nil)
)

// logOnly hides the methods of an Inspector.
type logOnly struct{ storage.Storage }

// PackHorizon implements [compare.Inspector].
func (s *Storage) PackHorizon(ctx context.Context) (storage.TID, error) {
	if inspector, ok := s.r.raw.(compare.Inspector); ok {
		return read(ctx, s, opInspect, inspector.PackHorizon)
	}
	return compare.PackHorizon(ctx, logOnly{s})
}

// knownFingerprints are the fingerprints that a replica remembers.
type knownFingerprints struct {
	mu    sync.Mutex
	byTID map[storage.TID]*compare.Fingerprint // guarded by mu; nil unless they are remembered
}

// RememberFingerprints starts or ends the remembering of fingerprints. Startup asks for the same ones many times,
// and a transaction can be large (rule N2). They cannot change meanwhile: startup neither truncates nor packs, and a
// predecessor that could has been fenced or has released its files (rules H3, F1).
func (r *Replica) RememberFingerprints(on bool) {
	r.known.mu.Lock()
	defer r.known.mu.Unlock()
	r.known.byTID = nil
	if on {
		r.known.byTID = make(map[storage.TID]*compare.Fingerprint)
	}
}

// FingerprintAt implements [compare.Inspector].
func (s *Storage) FingerprintAt(ctx context.Context, tid storage.TID) (f *compare.Fingerprint, err error) {
	known := &s.r.known
	known.mu.Lock()
	f = known.byTID[tid]
	known.mu.Unlock()
	if f != nil {
		return f, nil
	}
	if inspector, ok := s.r.raw.(compare.Inspector); ok {
		f, err = read(ctx, s, opInspect, func(ctx context.Context) (*compare.Fingerprint, error) {
			return inspector.FingerprintAt(ctx, tid)
		})
	} else {
		f, err = compare.FingerprintAt(ctx, logOnly{s}, tid)
	}
	known.mu.Lock()
	defer known.mu.Unlock()
	if known.byTID != nil && err == nil {
		known.byTID[tid] = f
	}
	return f, err
}

// TakeInventory implements [inventory.Taker].
func (s *Storage) TakeInventory(ctx context.Context, then storage.TID) (inventory.Inventory, error) {
	taker, err := storage.Can[inventory.Taker](s.r.raw)
	if err != nil {
		return nil, err
	}
	take := func(ctx context.Context) (inventory.Inventory, error) { return taker.TakeInventory(ctx, then) }
	raw, err := survey(ctx, s, take, inventory.Inventory.Close)
	if err != nil {
		return nil, err
	}
	taken := takenInventory{s, raw}
	if digester, ok := raw.(inventory.Digester); ok {
		return digestingInventory{taken, digester}, nil
	}
	return taken, nil
}

// survey makes a call of an inventory. Each is limited to a short time, so a remote backend gets no more if it is busy.
func survey[T any](ctx context.Context, s *Storage, fn func(context.Context) (T, error), late func(T)) (T, error) {
	value, err := deadline.Call(ctx, deadline.Policy{Timeout: s.r.owner.Timeouts().Read}, func(ctx context.Context) (T, error) {
		return await(ctx, s.r, opInventory, fn, late)
	})
	return value, s.judge(ctx, opInventory, err)
}

type takenInventory struct {
	s   *Storage
	raw inventory.Inventory
}

func (v takenInventory) Scan(ctx context.Context, limit inventory.Limit) (inventory.Scanned, error) {
	return survey(ctx, v.s, func(ctx context.Context) (inventory.Scanned, error) { return v.raw.Scan(ctx, limit) }, nil)
}

func (v takenInventory) List(ctx context.Context, from storage.OID, limit inventory.Limit) ([]inventory.Entry, error) {
	return survey(ctx, v.s, func(ctx context.Context) ([]inventory.Entry, error) { return v.raw.List(ctx, from, limit) }, nil)
}

// ScanForPack is limited like the other steps of a pack.
func (v takenInventory) ScanForPack(ctx context.Context, req inventory.PackScanRequest) (inventory.LogSum, error) {
	return long(ctx, v.s.r, v.s.r.packPolicy(), nil, func(ctx context.Context, _ func(context.Context) error) (inventory.LogSum, error) {
		return inventory.ScanForPack(ctx, v.raw, req)
	})
}

func (v takenInventory) Close() { v.raw.Close() }

type digestingInventory struct {
	takenInventory
	digester inventory.Digester
}

// Digest runs in the caller's goroutine, because req.Visit must not be called after it has returned. Package verify
// abandons both together.
func (v digestingInventory) Digest(ctx context.Context, req inventory.DigestRequest) ([]inventory.Digest, error) {
	digests, err := deadline.Call(ctx, deadline.Policy{Timeout: v.s.r.owner.Timeouts().Read}, func(ctx context.Context) ([]inventory.Digest, error) {
		return protect(v.s.r, func() ([]inventory.Digest, error) { return v.digester.Digest(ctx, req) })
	})
	return digests, v.s.judge(ctx, opInventory, err)
}

func (v digestingInventory) Local() bool { return v.digester.Local() }
