package verify

// One blob or block that cannot be read is one finding (rule Q13). Its replica abstains from the comparison of that
// place, and stays in service.

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/base/readers"
	"github.com/zeoraid/raidstorage/internal/mirror/guard"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/state/damage"
	"github.com/zeoraid/raidstorage/storage"
)

// maxGap is the number of consecutive transactions that a replica may fail to read before it is excluded.
const maxGap = 1000

// gaps describes what a side could not read.
type gaps struct {
	blocked      bool  // at the current transaction
	length       int   // the consecutive transactions at which it was blocked
	inObjects    bool  // it takes no part in the second phase
	otherRepairs int64 // of the other sides, at the latest outwaitGap

	blobFailed bool // a blob has caused the failure of the latest read
	// skipsBlobs is set once such a failure has outlasted the retries. Only file storages distinguish the
	// failure of one file from their own.
	skipsBlobs bool
}

// summarize is retry for a read of a transaction with its blobs.
func (v *verification) summarize(ctx context.Context, x *side, read func() (compare.Summary, error)) (compare.Summary, error) {
	txn, err := retry(ctx, v, x, func() (compare.Summary, error) {
		x.gaps.blobFailed = false
		return read()
	})
	if err == nil || !x.gaps.blobFailed || x.Failed() {
		return txn, err
	}
	x.gaps.skipsBlobs = true
	return retry(ctx, v, x, read)
}

// skipsBlob reports whether the read of a transaction continues after err, the failure of the blob of oid.
func (x *side) skipsBlob(ctx context.Context, oid storage.OID, err error) bool {
	concernsReplica := guard.IsTimeout(err) || errtype.Is[*storage.CorruptError](err) || errors.Is(err, errors.ErrUnsupported) || x.Failed()
	if concernsReplica || readers.IsLocal(err) || ctx.Err() != nil {
		return false
	}
	if !heal.IsConfined(err) && !x.gaps.skipsBlobs {
		x.gaps.blobFailed = true
		return false
	}
	if x.unreadBlob == nil {
		x.unreadBlob = make(map[storage.OID]error)
	}
	x.unreadBlob[oid] = err
	return true
}

// unreadFinding returns the finding about a blob of the current transaction that x could not read.
func (v *verification) unreadFinding(x *side, oid storage.OID, tid storage.TID) Finding {
	err := x.unreadBlob[oid]
	f := Finding{Backend: x.Name(), Kind: Unreadable, OID: oid, TID: tid, Detail: err.Error()}
	if e, listed := v.cfg.Damage.Get(f.Backend, blobPlace(oid, tid)); listed && heal.IsConfined(err) && e.Met >= v.known.began {
		f = findingOf(e.Backend, e.Fault)
	}
	f.unread = true
	return f
}

// hasOwnData reports whether the record of oid on x, whose blob was not read, differs from that of every other side.
func hasOwnData(x *side, sides []*side, oid storage.OID, tid storage.TID) bool {
	others := except(sides, func(o *side) bool { _, has := o.txn.Records[oid]; return o == x || !o.at(tid) || !has })
	return len(others) > 0 && !slices.ContainsFunc(others, func(o *side) bool {
		data := o.txn.Records[oid]
		if blob, ok := o.txn.Blobs[oid]; ok {
			data = blob.Data
		}
		return data == x.txn.Records[oid]
	})
}

// replacesUnreadable reports whether a backend's file of b is to be replaced. A bad sector is like a missing file, but a
// lock may be deliberate. A file that fails its sums repairs itself.
func (v *verification) replacesUnreadable(backend string, b compare.BlobID) bool {
	e, _ := v.cfg.Damage.Get(backend, blobPlace(b.OID, b.TID))
	return e.Fault.Outcome == heal.Unreadable && !v.opts.KeepAll && (e.Fault.ReadError || v.repairs())
}

// replaceUnreadable replaces c if found, the findings that are being examined, asks for that. It returns those that concern c.
func (v *verification) replaceUnreadable(ctx context.Context, c blobCopy, voters []blobCopy, found []Finding) ([]Finding, error) {
	found = except(found, func(f Finding) bool { return f.Backend != c.replica.Name() || !f.unread })
	if len(found) == 0 {
		return nil, nil
	}
	f := &found[0]
	f.Detail += "; copy of backend " + voters[0].replica.Name()
	err := v.replaceBlob(ctx, f, c, voters, false)
	f.Wrong = f.Repaired
	return found, err
}

// outwaitGap repeats the advance of x, which has failed with err, if another side has repaired itself since the last time.
// Of two bad sectors in one transaction on different backends, the later one needs the header that the earlier one hides.
func (v *verification) outwaitGap(ctx context.Context, x *side, err error) error {
	repairs := v.repairsBesides(x.Name())
	if !heal.IsConfined(err) || v.opts.KeepAll || repairs == x.gaps.otherRepairs {
		return err
	}
	x.gaps.otherRepairs = repairs
	for _, pause := range []time.Duration{0, time.Second, 10 * time.Second} { // a backend remembers a failed repair that long
		if heal.IsConfined(err) && backoff.Sleep(ctx, pause) == nil {
			err = v.advance(ctx, x)
		}
	}
	return err
}

// logFailed handles a transaction that x cannot read. After a bad block, x tries again at the next one.
func (v *verification) logFailed(ctx context.Context, x *side, err error) {
	if !heal.IsConfined(err) || x.gaps.length >= maxGap {
		v.readFailed(ctx, x, err)
		return
	}
	x.closeLog()
	x.gaps.blocked, x.more = true, false
	if v.report.Unread[x.Name()] == "" {
		v.report.Unread[x.Name()] = err.Error()
	}
}

// passGap lets x continue after transaction tid.
func (v *verification) passGap(x *side, tid storage.TID) {
	if !x.gaps.blocked {
		x.gaps.length = 0
		return
	}
	x.gaps.blocked, x.positioned = false, false
	x.gaps.length++
	v.disputes.addTID(tid)
}

// leaveGaps is called when no side can read a further transaction. It returns a tid after which the blocked sides can
// try again, or else 0.
func (v *verification) leaveGaps(ctx context.Context) (tid storage.TID) {
	blocked := except(v.sides, func(x *side) bool { return !x.gaps.blocked })
	from := v.report.TID + 1
	for _, x := range blocked {
		next, _, err := compare.FirstFrom(heal.WithMode(ctx, heal.Skipping), x.Storage(), from, v.report.Through)
		if err == nil && next >= from && (tid == 0 || next < tid) {
			tid = next
		}
	}
	if tid != 0 {
		return max(from, tid-1) // only the header of an earlier transaction may be lost
	}
	for _, x := range blocked {
		x.gaps.blocked = false
		if v.report.TID < v.report.Through {
			x.exclude()
		}
	}
	return 0
}

func blobPlace(oid storage.OID, tid storage.TID) damage.Place {
	return damage.Place{Kind: damage.Blob, OID: oid, TID: tid}
}
