package verify

// A replica with sums repairs itself while a verification reads it, so the comparison sees no difference; see package
// heal. This file adds those faults to the list of known damage and to the report. It also adds the differences that
// remain to that list, and removes what a complete verification has not met again.

import (
	"context"
	"slices"

	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/state/damage"
)

// faultLog holds the faults of one verification that the list of known damage lacks. Verifier.mu guards it.
type faultLog struct {
	limit    int              // of repaired
	repaired []Finding        // the first ones
	repairs  map[string]int64 // by backend

	unlisted     int64                   // for lack of room
	lastUnlisted map[string]damage.Place // by backend, because a place is read several times
	unlistedLoss bool                    // one of them has the outcome heal.Lost
}

// knownState is what a verification will change in the list of known damage.
type knownState struct {
	began       damage.Epoch
	earlier     []Finding // listed before the verification was resumed
	differences []damage.Entry
	hasFinding  map[placeOn]bool // the listed blobs for which the comparison has a finding
	repaired    map[string]bool  // the backends in whose log the comparison has repaired a finding
	left        map[string]bool  // or has left one
}

type placeOn struct {
	backend string
	damage.Place
}

func findingOf(backend string, f heal.Fault) Finding {
	kind, repaired := Damaged, f.Outcome == heal.Repaired
	if f.Outcome == heal.Unreadable || f.Outcome == heal.Reported && f.ReadError {
		kind = Unreadable
	}
	found := Finding{Backend: backend, Kind: kind, OID: f.OID, TID: f.TID, Detail: damage.DescribeFault(f)}
	found.Wrong, found.Repaired = repaired, repaired
	if f.Auxiliary {
		found.File = f.Path
	}
	return found
}

// NoteFault updates the list of known damage and the running verifications, whichever read has met the fault. For
// a repair, the result is [damage.Known] or [damage.Unlisted]. NoteFault does not block.
func (vr *Verifier) NoteFault(backend string, f heal.Fault) damage.Addition {
	place, result := damage.PlaceOf(f), damage.Unlisted
	if f.Outcome != heal.Repaired {
		result = vr.cfg.Damage.Add(damage.Entry{Backend: backend, Place: place, Fault: f})
	} else if vr.cfg.Damage.Remove(backend, place) {
		result = damage.Known
	}
	vr.mu.Lock()
	defer vr.mu.Unlock()
	for _, log := range vr.faultLogs {
		switch {
		case f.Outcome == heal.Repaired:
			log.repairs[backend]++
			if len(log.repaired) < log.limit {
				log.repaired = append(log.repaired, findingOf(backend, f))
			}
		case result == damage.Unlisted && log.lastUnlisted[backend] != place:
			log.lastUnlisted[backend], log.unlistedLoss = place, log.unlistedLoss || f.Outcome == heal.Lost
			if failsTheRead := f.Blob && f.Outcome != heal.Lost; !failsTheRead { // otherwise the comparison has a finding
				log.unlisted++
			}
		}
	}
	return result
}

func (v *verification) beginFaults() {
	v.faults = &faultLog{limit: v.opts.MaxFindings, repairs: make(map[string]int64), lastUnlisted: make(map[string]damage.Place)}
	v.known = knownState{
		began: v.cfg.Damage.Begin(), earlier: slices.Clone(v.report.Listed),
		hasFinding: make(map[placeOn]bool), repaired: make(map[string]bool), left: make(map[string]bool),
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	v.faultLogs = append(v.faultLogs, v.faults)
}

func (v *verification) stopFaults() {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.faultLogs = slices.DeleteFunc(v.faultLogs, func(other *faultLog) bool { return other == v.faults })
}

// hasUnlistedLoss reports whether the verification has met data without an intact copy for which the list had no room.
func (v *verification) hasUnlistedLoss() bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.faults.unlistedLoss
}

// repairsBesides returns the number of faults that the other backends have repaired during the verification.
func (v *verification) repairsBesides(backend string) (total int64) {
	v.mu.Lock()
	defer v.mu.Unlock()
	for _, n := range v.faults.repairs {
		total += n
	}
	return total - v.faults.repairs[backend]
}

// isUndecided reports whether a backend may have answered for b with other contents than its file has.
func (v *verification) isUndecided(b compare.BlobID) bool {
	return v.hasUnlistedLoss() || slices.ContainsFunc(v.sides, func(x *side) bool {
		e, _ := v.cfg.Damage.Get(x.Name(), blobPlace(b.OID, b.TID))
		return e.Fault.Undecided && e.Met >= v.known.began
	})
}

// remember records the consequences of f, a finding of the comparison, for the list of known damage.
func (v *verification) remember(f Finding) {
	list, k, blob := v.cfg.Damage, &v.known, blobPlace(f.OID, f.TID)
	e, hasFault := list.Get(f.Backend, blob)
	if isReported := hasFault && e.Met >= k.began; f.unread && !f.Repaired && !isReported { // as by a ZEO server
		fault := heal.Fault{Blob: true, OID: f.OID, TID: f.TID, Outcome: heal.Unreadable, Obstacle: f.Detail}
		hasFault = list.Add(damage.Entry{Backend: f.Backend, Place: blob, Fault: fault}) != damage.Unlisted
	}
	switch {
	case hasFault && !f.Repaired:
		k.hasFinding[placeOn{f.Backend, blob}] = true
	case hasFault && f.Kind != ArchiveDiffers:
		list.Remove(f.Backend, blob)
	case f.concernsLog() && f.Repaired:
		k.repaired[f.Backend] = true
	case f.concernsLog():
		k.left[f.Backend] = true
	}
	if f.isDifference() && len(k.differences) < damage.MaxPlaces {
		x := v.sideNamed(f.Backend)
		hasBlob := x != nil && x.at(f.TID) && x.txn.Blobs[f.OID] != compare.BlobRecord{}
		k.differences = append(k.differences, f.entry(hasBlob))
	}
}

// isDifference reports whether f remains, and is listed in no other way. Missing blobs have their own warning.
func (f Finding) isDifference() bool {
	return !f.Repaired && f.Kind != BlobMissing && f.Kind != Damaged && (f.Kind != Unreadable || f.Wrong)
}

// entry returns the entry for a difference. hasBlob means that the contents of a blob were compared with the record.
func (f Finding) entry(hasBlob bool) damage.Entry {
	e := damage.Entry{
		Backend: f.Backend,
		Place:   damage.Place{Kind: damage.Record, OID: f.OID, TID: f.TID},
		Finding: f.String(),
		Archive: f.Kind == ArchiveDiffers,
	}
	e.InLog = f.Kind != ObjectDiffers && f.Kind != MetadataDiffers && f.Kind != Unreadable // the scan of the second phase finds some of those
	if e.Archive || hasBlob && f.Kind == RecordDiffers {
		e.Kind = damage.Contents
	}
	return e
}

// endFaults adds the faults to the report, and settles the list of known damage if the verification is complete.
func (v *verification) endFaults(ctx context.Context, complete bool) {
	v.stopFaults()
	r, log := &v.report, v.faults
	isCompared := func(backend string) bool { return backend == "" || v.sideNamed(backend) != nil }
	for _, e := range v.cfg.Damage.Entries(damage.Block, damage.Blob, damage.File) {
		switch {
		case e.Met < v.known.began || !isCompared(e.Backend):
		case v.wasCuredByComparison(ctx, e):
			v.cfg.Damage.Remove(e.Backend, e.Place)
		case !v.hasFinding(e):
			r.Findings++
			v.list(findingOf(e.Backend, e.Fault))
		}
	}
	r.Findings += log.unlisted
	for backend, n := range log.repairs {
		if isCompared(backend) {
			r.Findings, r.Repaired = r.Findings+n, r.Repaired+n
			r.Wrong[backend] += n
		}
	}
	delete(r.Wrong, "")
	for _, f := range log.repaired {
		if isCompared(f.Backend) {
			v.list(f)
		}
	}
	if complete {
		v.settleFaults(ctx)
	}
}

// wasCuredByComparison reports whether the comparison has repaired the fault e by other evidence than its sum.
func (v *verification) wasCuredByComparison(ctx context.Context, e damage.Entry) bool {
	if e.Kind != damage.Block || !v.known.repaired[e.Backend] {
		return false
	}
	if e.Fault.TID == 0 { // it cannot be reread
		return !e.Fault.ReadError && !v.known.left[e.Backend]
	}
	return v.isIntact(ctx, v.sideNamed(e.Backend).Replica, e)
}

// hasFinding reports whether the report already has a finding for the fault e.
func (v *verification) hasFinding(e damage.Entry) bool {
	k := &v.known
	wasCompared := e.Kind == damage.Block && !e.Fault.ReadError && k.left[e.Backend] // the comparison has got its wrong bytes
	isOnlyReported := e.Fault.Outcome == heal.Reported && v.report.Wrong[e.Backend] == 0
	onlySumKnowsCulprit := isOnlyReported && !v.cfg.Damage.Transactions().Has(e.Backend, e.Fault.TID)
	if wasCompared && !onlySumKnowsCulprit {
		return true
	}
	return k.hasFinding[placeOn{e.Backend, e.Place}] || slices.Contains(k.earlier, findingOf(e.Backend, e.Fault))
}

// settleDifferences replaces the listed differences. A degraded backend shows in the mirror's condition instead. Only a
// verification that has compared the blobs ends a difference in their contents.
func (v *verification) settleDifferences(ctx context.Context) {
	list, k := v.cfg.Damage, &v.known
	for _, f := range except(k.earlier, func(f Finding) bool { return !f.isDifference() }) {
		k.differences = append(k.differences, f.entry(v.opts.Blobs && v.MayHaveBlob(ctx, compare.BlobID{OID: f.OID, TID: f.TID})))
	}
	list.AddAll(except(k.differences, func(e damage.Entry) bool { return slices.Contains(v.report.Degraded, e.Backend) }))
	if len(v.report.Unread) > 0 {
		return
	}
	list.SweepAll(k.began, damage.Record)
	if v.opts.Blobs {
		list.SweepAll(k.began, damage.Contents)
	}
	mayHaveDamage := func(x *side) bool {
		return k.left[x.Name()] || slices.ContainsFunc(k.earlier, func(f Finding) bool {
			return f.Backend == x.Name() && !f.Repaired && f.concernsLog()
		})
	}
	if !slices.ContainsFunc(v.sides, func(x *side) bool { return !slices.Contains(v.report.Degraded, x.Name()) && mayHaveDamage(x) }) {
		list.ClearOverflow()
	}
}

// settleFaults forgets the faults that the verification has not met again.
func (v *verification) settleFaults(ctx context.Context) {
	list, began := v.cfg.Damage, v.known.began
	list.Sweep("", began, damage.File)
	for _, x := range v.active() {
		list.Sweep(x.Name(), began, damage.File)
		if v.opts.Resumed || v.report.Unread[x.Name()] != "" { // this call has not read everything
			v.recheckFaults(ctx, x.Replica, began)
			continue
		}
		list.Sweep(x.Name(), began, damage.Block)
		if v.opts.Blobs {
			list.Sweep(x.Name(), began, damage.Blob)
		}
	}
}
