package allocate

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage/storage"
)

const (
	// oidStep is how many oids are reserved at a time, unless they are used quickly.
	oidStep = 4096
	// The step doubles, up to maxOIDStep, if the previous range was reserved less than
	// oidStepGrowthWindow ago.
	maxOIDStep          = 1 << 20
	oidStepGrowthWindow = time.Minute
)

// OIDs allocates oids that are unique over the life of the mirror (rule C9). It reserves
// ranges in the membership store, above every backend's oids, and calls no backend.
type OIDs struct {
	cfg   *Config
	slot  chan struct{} // a mutex, held during calls to the membership store
	next  storage.OID   // slot guards this and all later fields except floor
	mark  storage.OID
	floor atomic.Uint64 // the highest oid that a backend is known to have stored or allocated

	step     storage.OID // the size of the latest range
	reserved time.Time   // when it was reserved

	// For prefetching in a cluster:
	spare     oidRange // the prefetched range, if its mark is not 0
	reserving bool
	failed    time.Time
}

// oidRange is a reserved range of oids, from next through mark.
type oidRange struct{ next, mark storage.OID }

// NewOIDs returns a source that has reserved nothing yet.
func NewOIDs(cfg Config) *OIDs {
	return &OIDs{cfg: &cfg, slot: make(chan struct{}, 1)}
}

// Floor returns the highest oid that was passed to [OIDs.Raise], and not ignored.
func (o *OIDs) Floor() storage.OID { return storage.OID(o.floor.Load()) }

// Raise makes the source allocate only oids above oid. It ignores an oid that would leave none.
func (o *OIDs) Raise(oid storage.OID) {
	if oid > storage.MaxGivenOID {
		return
	}
	for {
		have := o.floor.Load()
		if uint64(oid) <= have || o.floor.CompareAndSwap(have, uint64(oid)) {
			return
		}
	}
}

// Take returns n new oids.
func (o *OIDs) Take(ctx context.Context, n int) ([]storage.OID, error) {
	select {
	case o.slot <- struct{}{}:
		defer func() { <-o.slot }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	oids := make([]storage.OID, 0, n)
	for len(oids) < n {
		if floor := storage.OID(o.floor.Load()); o.next <= floor {
			o.next = floor + 1
		}
		if o.cfg.Term != nil {
			o.prefetch()
		}
		if o.next > o.mark && o.spare.mark != 0 {
			o.next, o.mark, o.spare = o.spare.next, o.spare.mark, oidRange{}
			continue // the floor may lie inside the new range
		}
		if o.next > o.mark {
			step := storage.OID(max(oidStep, n))
			if o.cfg.Term == nil { // in a cluster, prefetch does this
				o.growStep()
				step, o.reserved = max(step, o.step), time.Now()
			}
			from, err := o.cfg.Reserve(ctx, Marks{OID: o.next - 1}, Marks{OID: step})
			if err != nil {
				return nil, err
			}
			if from.OID > storage.MaxGivenOID-step {
				return nil, &storage.InvalidError{Op: "new oids", Reason: fmt.Sprintf("oid space exhausted at %v", from.OID)}
			}
			o.next, o.mark = from.OID+1, from.OID+step
			continue // the floor may have risen meanwhile
		}
		oids = append(oids, o.next)
		o.next++
	}
	return oids, nil
}

// Prepare reserves the first range in a cluster right away, because the membership store may be
// unavailable when it is needed.
func (o *OIDs) Prepare() {
	if o.cfg.Term != nil {
		o.cfg.Start(func() { _, _ = o.Take(o.cfg.Context, 1) }) // Take reports a lasting failure
	}
}

// prefetch reserves the next range while the current one is in use. The caller holds o.slot.
func (o *OIDs) prefetch() {
	if o.mark == 0 || o.reserving || o.spare.mark != 0 || time.Since(o.failed) < reserveRetryInterval {
		return
	}
	o.growStep()
	floor, step := o.mark, o.step
	o.reserving = o.cfg.Start(func() {
		from, err := o.cfg.Reserve(o.cfg.Context, Marks{OID: floor}, Marks{OID: step})
		o.slot <- struct{}{}
		defer func() { <-o.slot }()
		o.reserving = false
		if err != nil || from.OID > storage.MaxGivenOID-step {
			o.failed = time.Now() // Take reports a lasting failure
			return
		}
		o.spare, o.reserved, o.failed = oidRange{from.OID + 1, from.OID + step}, time.Now(), time.Time{}
	})
}

// growStep doubles the size of the next range if the previous one was used up quickly.
func (o *OIDs) growStep() {
	o.step = max(o.step, oidStep)
	if time.Since(o.reserved) < oidStepGrowthWindow {
		o.step = min(2*o.step, maxOIDStep)
	}
}
