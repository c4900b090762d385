package subtree

// Writing under the original oids is safe only if they mean the same in the destination. They do not
// in another database, in a copy that diverged before the selected state, or after reuse: a Python
// FileStorage that is reopened allocates oids above the highest one that a pack has left.

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/zeoraid/raidstorage/internal/call/answer"
	"github.com/zeoraid/raidstorage/internal/format/pickleref"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/server/restoring/location"
	"github.com/zeoraid/raidstorage/storage"
)

const (
	maxCompared = 200 // objects that compareSamples compares, besides the newest
	maxHistory  = 1000
	exportHint  = `"zeoraid export" writes a file that any database can import under new oids`
)

// lineage is what an undelete has learned about the origin of the destination's objects.
type lineage struct {
	samples []revisionID // current revisions that predate the selected state
	newest  revisionID   // the latest such revision, which is the most likely to show a divergence
	// highest is the highest oid with such a revision. That object has existed throughout, so no
	// lower oid can have been allocated again.
	highest  storage.OID
	suspects []suspect
}

type revisionID struct {
	oid    storage.OID
	serial storage.TID
}

// suspect is an object of the subtree that has been written since the selected state.
type suspect struct {
	oid       storage.OID
	sameClass bool
}

func errOtherDatabase(format string, args ...any) error {
	return location.Refuse("check the destination's address and storage name; "+exportHint,
		"the destination is another database, or a copy that has diverged: "+format, args...)
}

// sharesState reports whether the destination has the last transaction of the selected state. It
// returns an error if the destination lacks it although no pack can have removed it.
func (u *undeleter) sharesState(ctx context.Context) (bool, error) {
	if same, err := compare.SameAt(ctx, u.Source, u.Storage, u.report.State); same || err != nil {
		return same, err
	}
	_, packed, err := compare.FirstFrom(ctx, u.Storage, u.report.State, storage.MaxTID)
	if err == nil && !packed {
		err = errOtherDatabase("it does not have transaction %v", u.report.State)
	}
	return false, err
}

// observe takes note of a current revision in the destination.
func (u *undeleter) observe(o object) {
	if o.Data == nil || o.Serial >= u.Before {
		return
	}
	u.highest = max(u.highest, o.oid)
	if o.Serial > u.newest.serial {
		u.newest = revisionID{o.oid, o.Serial}
	}
	if len(u.samples) < maxCompared {
		u.samples = append(u.samples, revisionID{o.oid, o.Serial})
	}
}

// compareSamples checks that a packed destination descends from the selected state. An object that
// has not changed there since must have the same revision in the source.
func (u *undeleter) compareSamples(ctx context.Context) error {
	if len(u.samples) == 0 {
		return u.compareRoot(ctx)
	}
	for _, id := range append(u.samples, u.newest) {
		rev, err := load(ctx, u.Source, id.oid, u.Before)
		if err != nil {
			return err
		}
		if rev.Serial != id.serial {
			return errOtherDatabase("object %v has a different history", id.oid)
		}
	}
	return nil
}

// compareRoot looks for the destination's root object in the later history of the source.
func (u *undeleter) compareRoot(ctx context.Context) error {
	horizon, err := compare.PackHorizon(ctx, u.Storage)
	if err != nil {
		return err
	}
	root, err := load(ctx, u.Storage, 0, horizon+1)
	if err != nil {
		return err
	}
	if root.Data != nil {
		record, err := compare.RecordAt(ctx, cmp.Or(u.Log, u.Source), 0, root.Serial)
		if err != nil || bytes.Equal(record.Data, root.Data) {
			return err
		}
	}
	return location.Refuse("if it is the same database, use a SOURCE that reaches up to its last pack; "+exportHint,
		"the destination seems to be another database: it has no revision in common with the source")
}

// checkObject compares an object of the subtree with its current revision in the destination.
func (u *undeleter) checkObject(o object, current storage.Revision) error {
	switch {
	case current.Serial >= u.Before:
		u.suspects = append(u.suspects, suspect{o.oid, pickleref.ClassName(o.Data) == pickleref.ClassName(current.Data)})
	case current.Serial != o.Serial:
		return errOtherDatabase("the object has a different history")
	default:
		u.highest = max(u.highest, o.oid)
	}
	return nil
}

// checkReuse returns an error if the oid of a suspect may now belong to another object.
// After a second pack, a reachable new object of the same class passes, and is reported as still in use.
func (u *undeleter) checkReuse(ctx context.Context) error {
	u.suspects = slices.DeleteFunc(u.suspects, func(s suspect) bool { return s.oid < u.highest })
	if len(u.suspects) == 0 {
		return nil
	}
	horizon, err := compare.PackHorizon(ctx, u.Storage)
	if err != nil {
		return err
	}
	for _, s := range u.suspects {
		switch same, err := u.isSameObject(ctx, s, horizon); {
		case err != nil:
			return err
		case !same:
			return location.Refuse(exportHint, "oid %v seems to have been reused for another object after a pack", s.oid)
		}
	}
	return nil
}

func (u *undeleter) isSameObject(ctx context.Context, s suspect, horizon storage.TID) (bool, error) {
	if old, err := load(ctx, u.Storage, s.oid, u.Before); old.Data != nil || err != nil {
		return true, err
	}
	history, err := u.history(ctx, s.oid, maxHistory)
	if err != nil || slices.ContainsFunc(history, isUndelete) {
		return true, err
	}
	// A pack leaves no proof. Accept a likely match, but only for an object that will not be written.
	packed, err := load(ctx, u.Storage, s.oid, horizon+1)
	return packed.Data != nil && s.sameClass && u.reachable.Has(s.oid), err
}

func isUndelete(txn storage.TxnInfo) bool {
	return strings.HasPrefix(string(txn.Description), descriptionPrefix)
}

// history returns the latest transactions that wrote oid in the destination, if it can list any.
func (u *undeleter) history(ctx context.Context, oid storage.OID, limit int) ([]storage.TxnInfo, error) {
	history, err := storage.Forwarder{Inner: u.Storage}.History(ctx, oid, limit)
	if answer.IsNotFound(err) || errors.Is(err, errors.ErrUnsupported) {
		return nil, nil
	}
	return history, err
}
