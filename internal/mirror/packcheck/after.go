package packcheck

import (
	"context"
	"slices"

	"github.com/zeoraid/raidstorage/internal/base/progress"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/storage"
)

// After is the comparison that follows a pack. Commits continue, so only a difference as of the cut counts.
type After[R compare.Replica] struct {
	Env  compare.Env
	Rate int64 // the limit in bytes per second, or 0

	Through storage.TID // the pack time
	Cut     storage.TID // the last transaction when the garbage was determined
	GC      bool
	Decided bool          // Garbage is known; otherwise each replica has found its own
	Garbage []storage.OID // in ascending order
	Finder  R             // the replica that has found Garbage, if any
	Earlier Earlier
	Failed  func(R) bool // reports whether the pack of a replica has failed
}

// Findings is the result of [After.Compare].
type Findings[R compare.Replica] struct {
	Compared int64          // the number of objects
	Lacks    Differences[R] // replicas that lack objects in use, which others have
	Keeps    Differences[R] // replicas that have kept what the pack should have removed
	Older    map[R]bool     // replicas that hold garbage of an earlier pack, which this one could not remove
}

// Differences holds one entry for each replica that differs.
type Differences[R compare.Replica] map[R]*Difference

// Difference counts the objects in which a replica differs, and describes the first one.
type Difference struct {
	Count          int64
	OID            storage.OID
	Serial, Others storage.TID // on this replica and on the others, or 0 if the object is missing
	// LeftOver reports that an earlier pack has removed one of the objects from the others, but that it is
	// not garbage on this replica.
	LeftOver bool
}

func (all Differences[R]) add(r R, oid storage.OID, serial, others storage.TID) *Difference {
	d := all[r]
	if d == nil {
		d = &Difference{OID: oid, Serial: serial, Others: others}
		all[r] = d
	}
	d.Count++
	return d
}

// addBehind adds the replicas that lack the newest revision of oid. Only damage invents a revision, so
// that one is correct.
func (all Differences[R]) addBehind(replicas []R, oid storage.OID, serials []storage.TID) {
	newest := slices.Max(serials)
	for i, r := range replicas {
		if serials[i] != newest {
			all.add(r, oid, serials[i], newest)
		}
	}
}

// reportEvery is the number of objects between two reports of progress.
const reportEvery = 1024

// Compare compares the objects of the replicas. It reports its progress to step, and the number of objects
// so far to report. After an error, it returns what it has found until then. If a replica fails, the error
// is a [*storage.BackendError] that names it.
func (a After[R]) Compare(
	ctx context.Context, replicas []R, step *progress.Step, report func(compared int64),
) (*Findings[R], error) {
	f := &Findings[R]{Lacks: make(Differences[R]), Keeps: make(Differences[R]), Older: make(map[R]bool)}
	pace := deadline.Limiter{Rate: a.Rate}
	total, _ := compare.SizeOf(ctx, replicas[0])
	survey := compare.Survey[R]{Env: a.Env, Rate: a.Rate}
	defer survey.Close()
	survey.Scanned = func(bytes int64) error {
		step.Report(survey.Work(f.Compared, total))
		return pace.Wait(ctx, bytes)
	}
	return f, survey.Walk(ctx, replicas, 0, func(row compare.Row) error {
		if err := pace.Wait(ctx, row.Read()); err != nil {
			return err
		}
		step.Report(survey.Work(f.Compared, total))
		if f.Compared++; f.Compared%reportEvery == 0 {
			report(f.Compared)
		}
		if row.SameSerials() {
			return nil
		}
		serials, err := compare.SerialsOf(ctx, replicas, row, a.Cut+1)
		if err == nil {
			a.classify(f, replicas, row.OID, serials)
		}
		return err
	})
}

// classify records in f which replicas are wrong about oid.
func (a After[R]) classify(f *Findings[R], replicas []R, oid storage.OID, serials []storage.TID) {
	newest := slices.Max(serials)
	if newest == slices.Min(serials) {
		return
	}
	_, isListed := slices.BinarySearch(a.Garbage, oid)
	isGarbage := isListed && newest <= a.Through // an object that was rewritten later must stay
	switch {
	case isGarbage || a.onlyFailedHave(replicas, serials):
		for i, r := range replicas {
			if serials[i] != 0 && !a.Failed(r) {
				f.Keeps.add(r, oid, serials[i], 0)
			}
		}
	case a.isLeftOver(replicas, serials) && !a.isAlive(replicas, serials):
		for i, r := range replicas {
			switch {
			case serials[i] == 0:
			case a.GC && a.Through >= a.Earlier.Horizon: // a replica that finds its own garbage had the chance to collect it
				f.Keeps.add(r, oid, serials[i], 0).LeftOver = true
			default:
				f.Older[r] = true
			}
		}
	default:
		f.Lacks.addBehind(replicas, oid, serials)
	}
}

// onlyFailedHave reports whether the garbage set is unknown and only replicas whose pack failed have the
// object.
func (a After[R]) onlyFailedHave(replicas []R, serials []storage.TID) bool {
	if a.Decided {
		return false
	}
	for i, r := range replicas {
		if serials[i] != 0 && !a.Failed(r) {
			return false
		}
	}
	return true
}

// isLeftOver reports whether the object predates an earlier pack and exists only on replicas that missed
// that pack. A pack to an earlier time, or without garbage collection, leaves it there.
func (a After[R]) isLeftOver(replicas []R, serials []storage.TID) bool {
	for i, r := range replicas {
		if serials[i] != 0 && (serials[i] > a.Earlier.Horizon || !a.Earlier.MissedBy(r.Name())) {
			return false
		}
	}
	return true
}

// isAlive reports whether a leftover object was referenced again since the earlier pack: the finder has
// it, and did not report it as garbage.
func (a After[R]) isAlive(replicas []R, serials []storage.TID) bool {
	i := slices.Index(replicas, a.Finder)
	return i >= 0 && serials[i] != 0 && a.Through >= a.Earlier.Horizon
}

// countAttempts is how often SameCount reads the counts, which concurrent commits change.
const countAttempts = 8

// SameCount reports whether all replicas count the same number of objects, and returns that number. It
// replaces the comparison of replicas that were identical, and have removed the same set.
func SameCount[R compare.Replica](ctx context.Context, replicas []R) (objects int64, same bool) {
	counts := make([]int64, len(replicas))
	for range countAttempts {
		for i, r := range replicas {
			counts[i], _ = compare.SizeOf(ctx, r)
		}
		if least := slices.Min(counts); least == 0 || least == slices.Max(counts) {
			return least, least > 0
		}
	}
	return 0, false
}

// maxLookedUp limits the lookups of Lacking. A sample is enough, because a packed replica lacks all such
// objects that were not rewritten.
const maxLookedUp = 1000

// Lacking returns the replicas from which a pack has removed objects that were later referenced again,
// as of the transaction last.
func Lacking[R compare.Replica](ctx context.Context, replicas []R, referenced []storage.OID, last storage.TID) (Differences[R], error) {
	lacks := make(Differences[R])
	for _, oid := range referenced[:min(len(referenced), maxLookedUp)] {
		serials, err := compare.SerialsAt(ctx, replicas, oid, last+1)
		if err != nil {
			return nil, err
		}
		if len(replicas) > 0 {
			lacks.addBehind(replicas, oid, serials)
		}
	}
	return lacks, nil
}
