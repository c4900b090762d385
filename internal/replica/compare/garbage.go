package compare

// An object that one replica lacks may be garbage that was removed by a pack of that replica
// alone: an operator ran zeopack on its server, or packed its file while the mirror was down (rule
// K7). A missing object that is in use must still be detected, so the replicas that have the
// objects determine which are garbage, as they do for a pack.
//
// ZEO servers cannot list garbage. In that case the references are checked in the records that the
// replica still has. Every object in use is reachable from the root, so the first missing object on
// such a path is referenced by an object that is present.

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"reflect"
	"slices"

	"github.com/hashicorp/go-multierror"

	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/base/multi"
	"github.com/zeoraid/raidstorage/internal/format/pickleref"
	"github.com/zeoraid/raidstorage/storage"
)

// InUse returns the objects among oids that are not certain to be garbage. r was packed to
// horizon and lacks all of oids, which others have. Both lists are in ascending order. visit is
// called for each record that InUse reads from r.
func InUse[R Replica](ctx context.Context, env Env, r R, others []R, oids []storage.OID, horizon storage.TID,
	visit func(*storage.Record) error) ([]storage.OID, error) {
	if len(oids) == 0 {
		return nil, nil
	}
	finders := slices.DeleteFunc(slices.Clone(others), func(o R) bool {
		return !storage.Supports(o.Storage(), reflect.TypeFor[storage.GarbageFinder]())
	})
	if len(finders) > 0 {
		garbage, err := Garbage(ctx, env, finders, horizon)
		if _, corrupt := errors.AsType[*storage.CorruptError](err); corrupt || errors.Is(err, errors.ErrUnsupported) {
			return oids, nil // a record whose references cannot be read may refer to anything
		}
		if err != nil {
			return nil, err
		}
		return Except(oids, garbage), nil
	}
	if referrer := firstReferrer(append(slices.Clone(others), r), nil); referrer != nil {
		return referenced(ctx, r, referrer, oids, storage.MaxTID, visit)
	}
	return oids, nil
}

// firstReferrer returns the first of replicas that can parse records, or fallback.
func firstReferrer[R Replica](replicas []R, fallback storage.Referrer) storage.Referrer {
	for _, r := range replicas {
		if referrer, err := storage.Can[storage.Referrer](r.Storage()); err == nil {
			return referrer
		}
	}
	return fallback
}

// pickles is the Referrer for file backends, which do not implement that interface.
type pickles struct{ scanner pickleref.Scanner }

func (p *pickles) RefersTo(data []byte) ([]storage.OID, error) {
	return p.scanner.StrictReferences(nil, data)
}

// referenced returns the objects among oids to which a record of r refers that is current at a tid. It returns all
// of them if they include the root object, or if a current record cannot be parsed. It reads the log,
// because loads in oid order would be random reads (rule N3).
func referenced[R Replica](ctx context.Context, r R, referrer storage.Referrer, oids []storage.OID, at storage.TID,
	visit func(*storage.Record) error) ([]storage.OID, error) {
	if oids[0] == 0 {
		return oids, nil
	}
	missing := func(oid storage.OID) bool {
		_, found := slices.BinarySearch(oids, oid)
		return found
	}
	// The objects whose latest record so far refers to one of oids, or cannot be parsed.
	referrers, unparsable := make(map[storage.OID][]storage.OID), make(map[storage.OID]bool)
	log := r.Storage().Iterate(loadhint.IgnoreBlobs(ctx), 0, at)
	for txn, err := range log {
		if err != nil {
			return nil, failure(r.Name(), err)
		}
		for record, err := range txn.Records {
			if err != nil {
				return nil, failure(r.Name(), err)
			}
			delete(referrers, record.OID)
			delete(unparsable, record.OID)
			if record.Data == nil {
				continue
			}
			if refs, err := referrer.RefersTo(record.Data); err != nil {
				unparsable[record.OID] = true
			} else if slices.ContainsFunc(refs, missing) {
				referrers[record.OID] = refs
			}
			if err := visit(&record); err != nil {
				return nil, err
			}
		}
	}
	if len(unparsable) > 0 {
		return oids, nil
	}
	found := slices.Concat(slices.Collect(maps.Values(referrers))...)
	slices.Sort(found)
	return slices.DeleteFunc(slices.Compact(found), func(oid storage.OID) bool { return !missing(oid) }), nil
}

// Except returns oids without the members of others, which must be in ascending order.
func Except(oids, others []storage.OID) []storage.OID {
	return slices.DeleteFunc(slices.Clone(oids), func(oid storage.OID) bool {
		_, found := slices.BinarySearch(others, oid)
		return found
	})
}

// Garbage returns the objects that are garbage as of horizon, according to the first of finders
// that can determine them.
func Garbage[R Replica](ctx context.Context, env Env, finders []R, horizon storage.TID) (garbage []storage.OID, err error) {
	finders, err = EligibleFinders(ctx, finders, horizon, env.LastTID())
	if err != nil {
		return nil, err
	}
	err = TryFinders(ctx, env, finders, func(ctx context.Context, r R) error {
		finder, err := storage.Can[storage.GarbageFinder](r.Storage())
		if err != nil {
			return err
		}
		garbage, err = finder.FindGarbage(ctx, horizon, func(context.Context) error { return nil })
		return err
	})
	return garbage, err
}

// PackedLater returns the replicas that were packed to a later time than through, and the errors
// of the replicas that could not be queried. last is the last transaction to consider.
//
// PackedLater consults the logs, because the membership record does not know about packs that
// bypassed the mirror or preceded it.
func PackedLater[R Replica](ctx context.Context, replicas []R, through, last storage.TID) (later map[R]bool, failed map[R]error) {
	later, failed = make(map[R]bool), make(map[R]error)
	if through >= last {
		return later, failed
	}
	for _, r := range replicas {
		_, packed, err := FirstFrom(ctx, r.Storage(), through+1, last)
		if err != nil {
			failed[r] = &storage.BackendError{Backend: r.Name(), Op: "iterate", Err: err}
		} else if packed {
			later[r] = true
		}
	}
	return later, failed
}

// EligibleFinders returns the replicas that can determine what was reachable at through. A replica
// that was packed to a later time cannot, because the path to an object may be gone. If that
// applies to all replicas, EligibleFinders returns them all. It fails if no replica is eligible and
// some could not be queried.
func EligibleFinders[R Replica](ctx context.Context, replicas []R, through, last storage.TID) ([]R, error) {
	later, failed := PackedLater(ctx, replicas, through, last)
	eligible := slices.DeleteFunc(slices.Clone(replicas), func(r R) bool { return later[r] || failed[r] != nil })
	switch {
	case len(eligible) > 0:
		return eligible, nil
	case len(failed) > 0:
		return nil, multi.Values(failed)
	}
	return replicas, nil
}

// Conclusive is an error that reports the result of a search for garbage, not a failure of the
// replica that searched. [TryFinders] returns it unchanged.
type Conclusive interface {
	error
	Conclusive()
}

// TryFinders calls find for one of finders, which must not be empty, and for the next one whenever
// a replica fails.
func TryFinders[R Replica](ctx context.Context, env Env, finders []R, find func(context.Context, R) error) error {
	var errs *multierror.Error
	for _, r := range LargestFirst(ctx, finders) {
		err := find(ctx, r)
		if _, conclusive := errors.AsType[Conclusive](err); err == nil || conclusive {
			if errs != nil { // the failure may indicate damage, and is not reported anywhere else
				env.Logger().Warn("garbage detection failed on some backends; used another backend", "backend", r.Name(), "err", errs,
					"hint", "run zeoraid verify")
			}
			return err
		}
		errs = multi.Append(errs, &storage.BackendError{Backend: r.Name(), Op: "find garbage", Err: err})
		if !ShouldTryAnother(ctx, err) {
			break
		}
	}
	return errs
}

// ShouldTryAnother reports whether another replica may succeed where one returned err. Damage or a
// failure affects a single replica, whereas every replica would repeat a refusal.
func ShouldTryAnother(ctx context.Context, err error) bool {
	return ctx.Err() == nil && storage.Classify(err) == storage.ClassFailure
}

// LargestFirst returns replicas by descending number of objects. After an interrupted pack, the
// first is then a replica that was not packed and still has the garbage.
func LargestFirst[R Replica](ctx context.Context, replicas []R) []R {
	count := make(map[R]int64)
	for _, r := range replicas {
		count[r], _ = SizeOf(ctx, r)
	}
	return slices.SortedStableFunc(slices.Values(replicas), func(a, b R) int { return cmp.Compare(count[b], count[a]) })
}

// SizeOf returns the number of objects and bytes of r, or zeros if they are unknown. A failure is
// not held against r.
func SizeOf[R Replica](ctx context.Context, r R) (objects, bytes int64) {
	sizer, err := storage.Can[storage.Sizer](r.Storage())
	if err != nil {
		return 0, 0
	}
	if objects, bytes, err = sizer.Size(ctx); err != nil {
		return 0, 0
	}
	return objects, bytes
}
