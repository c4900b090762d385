package verify

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/zeoraid/raidstorage/internal/mirror/compare"
	"github.com/zeoraid/raidstorage/internal/mirror/heal"
	"github.com/zeoraid/raidstorage/internal/mirror/txlink"
)

// A replica with sums repairs itself while a verification reads it, so the comparison sees no difference; see package
// heal. This file adds those faults to the report, and has the replicas record sums for the data that was verified.

const (
	// maxListedFaults bounds the listed faults of each kind, repaired or not, so that they displace no other findings.
	maxListedFaults = 20
	// maxDisputed is the number of transactions with findings from which the replicas do not count as agreeing.
	maxDisputed = 10_000
)

// DescribeFault returns one line that names the file and the outcome.
func DescribeFault(f heal.Fault) string {
	text := "checksum error in " + f.Path
	if f.ReadError {
		text = "read error in " + f.Path
	}
	if !f.Blob {
		text += fmt.Sprintf(" (%d bytes at offset %d)", f.Length, f.Offset)
	}
	switch {
	case f.Outcome == heal.Repaired:
		if text += ": repaired"; f.Source != "" {
			text += " from " + f.Source
		}
		if f.Kept != "" {
			text += "; previous content saved in " + f.Kept
		}
		return text
	case f.Undecided:
		return text + ": it may have been replaced on purpose, so it was left as it is; readers get the previous contents"
	case f.Obstacle != "":
		return text + ": an intact copy was found, but not written: " + f.Obstacle
	case f.Outcome == heal.Postponed && f.Source != "":
		return text + ": " + f.Source + " has an intact copy, but it could not be written yet"
	case f.Outcome == heal.Postponed:
		return text + ": a copy that may be intact is unreachable"
	case f.Outcome == heal.Unrepairable:
		return text + ": it cannot be repaired in place, so the backend needs a full resync"
	}
	return text + ": no intact copy was found"
}

// faultLog holds the faults of one verification. Verifier.mu guards it.
type faultLog struct {
	repairs        map[string]int64 // by backend; not yet in the report
	repaired, left []backendFault
	// hopeless names the backends that have found no intact copy of a blob. It is nil unless those are to be accepted.
	hopeless map[compare.BlobID][]string
	// undecided has the blobs that wait for an operator, up to maxDisputed.
	undecided map[compare.BlobID]bool
}

type backendFault struct {
	backend string
	heal.Fault
}

func (f backendFault) finding() Finding {
	repaired := f.Outcome == heal.Repaired
	return Finding{Backend: f.backend, Kind: Damaged, OID: f.OID, TID: f.TID, Detail: DescribeFault(f.Fault), Wrong: repaired, Repaired: repaired}
}

// NoteFault adds a fault to the running verifications, whichever read has met it. It does not block.
func (vr *Verifier) NoteFault(backend string, f heal.Fault) {
	vr.mu.Lock()
	defer vr.mu.Unlock()
	for _, log := range vr.faultLogs {
		log.left = slices.DeleteFunc(log.left, func(o backendFault) bool { return o.backend == backend && o.Path == f.Path && o.Offset == f.Offset })
		if log.noteHopeless(backend, f); f.Undecided && len(log.undecided) < maxDisputed {
			log.undecided[compare.BlobID{OID: f.OID, TID: f.TID}] = true
		}
		list := &log.left
		if f.Outcome == heal.Repaired {
			log.repairs[backend]++
			list = &log.repaired
		}
		if len(*list) < maxListedFaults {
			*list = append(*list, backendFault{backend, f})
		}
	}
}

// collectFaults collects faults until the returned function adds them to the report.
func (v *verification) collectFaults() (report func()) {
	log := &faultLog{repairs: make(map[string]int64), undecided: make(map[compare.BlobID]bool)}
	if v.faults = log; v.opts.AcceptDamage && v.opts.Blobs && v.repairs() {
		log.hopeless = make(map[compare.BlobID][]string)
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	v.faultLogs = append(v.faultLogs, log)
	return func() {
		v.mu.Lock()
		v.faultLogs = slices.DeleteFunc(v.faultLogs, func(other *faultLog) bool { return other == log })
		v.mu.Unlock()
		v.reportFaults(log)
	}
}

// isUndecided reports whether a backend has answered for b with other contents than its file has.
func (v *verification) isUndecided(b compare.BlobID) bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.faults.undecided[b]
}

func (v *verification) reportFaults(log *faultLog) {
	r := &v.report
	for _, x := range v.sides {
		if n := log.repairs[x.Name()]; n > 0 {
			r.Findings, r.Repaired = r.Findings+n, r.Repaired+n
			r.Wrong[x.Name()] += n
		}
	}
	// The comparison has seen the damage that was left, and may have repaired it by other evidence.
	left := except(log.left, func(f backendFault) bool {
		return slices.ContainsFunc(r.Listed, func(o Finding) bool {
			sameBlob := o.OID == f.OID && o.TID == f.TID
			_, isBlob := log.hopeless[compare.BlobID{OID: o.OID, TID: o.TID}]
			return o.Backend == f.backend && (f.Blob && sameBlob || !f.Blob && !isBlob && o.concernsLog())
		})
	})
	for _, f := range slices.Concat(left, log.repaired) {
		if v.sideNamed(f.backend) == nil {
			continue
		}
		if f.Outcome != heal.Repaired {
			r.Findings++
		}
		if len(r.Listed) < v.opts.MaxFindings {
			r.Listed = append(r.Listed, f.finding())
		} else if n := len(r.Listed); f.Outcome != heal.Repaired && n > 0 && (r.Listed[n-1].Repaired || r.Listed[n-1].Lost) {
			r.Listed = append(r.Listed[:n-1:n-1], f.finding())
		}
	}
}

// disputes lists the transactions whose findings were not repaired. A blob that every replica has lost does not count,
// nor does one on which only an archive differs.
type disputes struct {
	tids       []uint64
	incomplete bool
}

func (d *disputes) add(f Finding) {
	switch {
	case f.Repaired || f.Lost || f.Kind == ArchiveDiffers:
	case len(d.tids) < maxDisputed:
		d.tids = append(d.tids, uint64(f.TID))
	default:
		d.incomplete = true
	}
}

// disputesOf returns the disputes of the report from which a verification resumes.
func disputesOf(r Report) (d disputes) {
	for _, f := range r.Listed {
		d.add(f)
	}
	unlisted := r.Findings - r.Repaired - r.Archives.Findings - int64(len(d.tids))
	if r.LostBlobs != nil {
		unlisted -= r.LostBlobs.Count * int64(len(r.Backends))
	}
	d.incomplete = d.incomplete || unlisted > 0
	return d
}

// agrees reports whether all of x was compared with another replica, apart from the disputes.
func (v *verification) agrees(x *side) bool {
	complete := func(x *side) bool { return !slices.Contains(v.opts.Missed, x.Name()) }
	return !v.disputes.incomplete && !x.flawed && complete(x) && slices.ContainsFunc(v.active(), func(o *side) bool {
		hasAsMuch := o.horizon <= x.horizon && (o.unpacked || !x.unpacked)
		return o != x && complete(o) && hasAsMuch
	})
}

// adopt has each replica record sums for its verified data. A failure leaves that data as it was, so it is only logged.
func (v *verification) adopt(ctx context.Context) error {
	disputed := slices.Compact(slices.Sorted(slices.Values(v.disputes.tids)))
	cursors := make(map[*side]int64)
	// The replicas take turns, because the rate limit applies to each.
	for sides := v.active(); len(sides) > 0; {
		sides = except(sides, func(x *side) (done bool) {
			keeper := txlink.SumKeeperOf(x.Storage())
			if keeper == nil {
				return true
			}
			// After a resumption, report.Through may be later than what was compared.
			step, err := keeper.Adopt(ctx, txlink.Adoption{
				Through: uint64(v.report.TID), Agreed: v.agrees(x), Blobs: v.opts.Blobs, Whole: !v.opts.Resumed, Except: disputed, Cursor: cursors[x],
			})
			if err != nil && ctx.Err() == nil && !errors.Is(err, errors.ErrUnsupported) {
				v.mirror.Logger().Warn("cannot record the checksums of verified data", "backend", x.Name(), "err", err)
			}
			cursors[x], v.bytesRead = step.Cursor, v.bytesRead+step.Bytes
			return err != nil || step.Done
		})
		if err := cmp.Or(ctx.Err(), v.throttle(ctx)); err != nil {
			return err
		}
	}
	return nil
}
