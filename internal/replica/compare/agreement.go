package compare

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/replica/inventory"
	"github.com/zeoraid/raidstorage/storage"
)

// Agreement checks that replicas have the same serial and data for every object in use (rules K22 and S15). It
// compares two states: the one at Last, and the one at Survey.Then, where the history that they retain begins.
//
// It asks only one replica whether a differing object is garbage. That suffices: the first differing object on any path
// from the root is reachable on every replica that has the object, so none of those replicas calls it garbage.
type Agreement[R Replica] struct {
	Survey   *Survey[R]
	Replicas []R
	Last     storage.TID
	// Horizons holds the time to which each replica may have been packed. None is after Survey.Then.
	Horizons []storage.TID
	// Unpacked names the replicas that may have missed a pack to MissedHorizon.
	Unpacked      []string
	MissedHorizon storage.TID
	// IgnoreGarbage lets garbage differ in any way, not only as a pack explains.
	IgnoreGarbage bool
	// IgnoreOpaque assumes that a record which cannot be parsed refers to nothing that a pack has removed.
	IgnoreOpaque bool
	// Visit, if not nil, is called for each object. It may wait.
	Visit func(Row) error

	groups []*differing
}

// Mismatch is a set of objects in which the same replicas differ.
type Mismatch[R Replica] struct {
	OIDs []storage.OID // in ascending order
	At   storage.TID   // the state in which they differ
	// Behind are the replicas that lack the objects, or their newest revisions. It is empty if only the data differs.
	Behind []R
	// Missed means that a pack, which the others have missed, may have removed the objects.
	Missed bool
}

// cause is what may explain a difference.
type cause int

const (
	noCause    cause = iota
	ownPack          // the replicas that lack the object were packed past its serial
	missedPack       // the replicas that have the object have missed a pack
)

// pattern is the way in which an object differs.
type pattern struct {
	cause  cause
	at     storage.TID
	behind uint64 // one bit for each replica
}

type differing struct {
	pattern
	oids []storage.OID
}

// Check returns the mismatches among the objects that may be in use. If a replica fails, it returns a
// [*storage.BackendError] that names it.
func (a *Agreement[R]) Check(ctx context.Context) ([]Mismatch[R], error) {
	a.groups = nil
	var unsettled, changed []storage.OID // the objects whose rows do not show the state at Last, or at Then
	then, states := a.Survey.Then, make([]state, len(a.Replicas))
	hadEarlierState := func(o *Object) bool { return o != nil && o.TID > then && o.Then != inventory.Absent }
	err := a.Survey.Walk(ctx, a.Replicas, 0, func(row Row) error {
		switch {
		case row.Same():
		case a.isPackedAway(row):
		case row.statesAt(a.Last, states):
			a.note(row.OID, a.Last, states)
		default:
			unsettled = append(unsettled, row.OID)
		}
		if 0 < then && then < a.Last && slices.ContainsFunc(row.Objects, hadEarlierState) {
			changed = append(changed, row.OID)
		}
		if a.Visit == nil {
			return nil
		}
		return a.Visit(row)
	})
	if err == nil {
		err = a.compareAt(ctx, unsettled, a.Last)
	}
	if err == nil {
		err = a.compareAt(ctx, changed, then)
	}
	if err != nil {
		return nil, err
	}
	return a.inUse(ctx)
}

// Identical reports whether Check has found no difference, not even in garbage.
func (a *Agreement[R]) Identical() bool { return len(a.groups) == 0 }

// isPackedAway reports whether a pack beyond Last may have removed the revision of that time from a replica.
func (a *Agreement[R]) isPackedAway(row Row) bool {
	for i, o := range row.Objects {
		if a.Horizons[i] > a.Last && o != nil && o.TID > a.Last {
			return true
		}
	}
	return false
}

func (a *Agreement[R]) compareAt(ctx context.Context, oids []storage.OID, at storage.TID) (err error) {
	all, states := make([][]state, len(a.Replicas)), make([]state, len(a.Replicas))
	for i, r := range a.Replicas {
		if all[i], err = a.Survey.statesAt(ctx, r, oids, at); err != nil {
			return failure(r.Name(), err)
		}
	}
	for n, oid := range oids {
		for i := range states {
			states[i] = all[i][n]
		}
		a.note(oid, at, states)
	}
	return nil
}

// note remembers an object if its states differ.
func (a *Agreement[R]) note(oid storage.OID, at storage.TID, states []state) {
	newest := slices.MaxFunc(states, func(x, y state) int { return cmp.Compare(x.serial, y.serial) })
	p := pattern{at: at}
	sameData, packedPast, missed := true, true, newest.serial <= a.MissedHorizon
	for i, s := range states {
		if s.serial < newest.serial {
			p.behind |= 1 << i
			packedPast = packedPast && s.serial == 0 && newest.serial <= a.Horizons[i]
		} else if s != newest {
			sameData = false
		}
		missed = missed && (s.serial == 0 || slices.Contains(a.Unpacked, a.Replicas[i].Name()))
	}
	switch {
	case !sameData:
	case p.behind == 0:
		return

	case missed:
		p.cause = missedPack
	case packedPast:
		p.cause = ownPack
	}
	i := slices.IndexFunc(a.groups, func(d *differing) bool { return d.pattern == p })
	if i < 0 {
		i, a.groups = len(a.groups), append(a.groups, &differing{pattern: p})
	}
	a.groups[i].oids = append(a.groups[i].oids, oid)
}

// inUse returns the groups without their garbage.
func (a *Agreement[R]) inUse(ctx context.Context) (found []Mismatch[R], err error) {
	garbage := make(map[R][]storage.OID)
	for _, d := range a.groups {
		slices.Sort(d.oids)
		m := Mismatch[R]{OIDs: d.oids, At: d.at, Missed: d.cause == missedPack}
		var holders []R
		for i, r := range a.Replicas {
			if d.behind&(1<<i) != 0 {
				m.Behind = append(m.Behind, r)
			} else {
				holders = append(holders, r)
			}
		}
		searched := false
		mayBeGarbage := d.cause != noCause || a.IgnoreGarbage
		// Do not ask the holders if Then is after Last: they have not seen the commits that made the objects garbage.
		if mayBeGarbage && a.Survey.Then <= a.Last {
			m.OIDs, searched, err = a.exceptGarbage(ctx, m.OIDs, holders, garbage)
		}
		// If a pack may explain the difference, but no holder has searched for garbage, keep only the objects to which a
		// replica that lacks them refers. Do the same for a difference in the earlier state: an object that was stored again
		// after its removal is not garbage, although nothing referred to it then.
		if isUndecided := len(m.OIDs) > 0 && (!searched || d.at < a.Last); err == nil && isUndecided && d.cause != noCause {
			m.OIDs, err = referenced(ctx, m.Behind[0], a.referrer(), m.OIDs, max(d.at, a.Survey.Then), func(*storage.Record) error { return nil })
		}
		if err != nil {
			return nil, err
		}
		if len(m.OIDs) > 0 {
			found = append(found, m)
		}
	}
	return found, nil
}

func (a *Agreement[R]) referrer() storage.Referrer {
	referrer := firstReferrer(a.Replicas, new(pickles))
	if a.IgnoreOpaque {
		return lenient{referrer}
	}
	return referrer
}

// lenient is a Referrer that ignores errors.
type lenient struct{ storage.Referrer }

func (l lenient) RefersTo(data []byte) ([]storage.OID, error) {
	refs, _ := l.Referrer.RefersTo(data)
	return refs, nil
}

// exceptGarbage returns oids without the garbage of the first of holders that can find it. known caches the searches.
func (a *Agreement[R]) exceptGarbage(ctx context.Context, oids []storage.OID, holders []R, known map[R][]storage.OID) (_ []storage.OID, searched bool, err error) {
	for _, r := range holders {
		garbage, ok := known[r]
		if !ok {
			garbage, err = storage.Forwarder{Inner: r.Storage()}.FindGarbage(ctx, a.Survey.Then, func(context.Context) error { return nil })
			if errtype.Is[*storage.CorruptError](err) || errtype.Is[*storage.InvalidError](err) || errors.Is(err, errors.ErrUnsupported) {
				continue
			}
			if err != nil {
				return nil, false, failure(r.Name(), err)
			}
			known[r] = garbage
		}
		return Except(oids, garbage), true, nil
	}
	return oids, false, nil
}
