package compare

import (
	"context"
	"slices"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/replica/inventory"
	"github.com/zeoraid/raidstorage/storage"
)

// state identifies a revision. The zero value stands for an object that does not exist.
type state struct {
	serial storage.TID
	sum    uint32
}

func stateOf(serial storage.TID, data []byte) state {
	if data == nil {
		return state{}
	}
	return state{serial, inventory.Checksum(0).Add(data).Sum()}
}

// statesAt sets the state of the object on each replica as of a tid, and reports whether the row shows them all.
func (r Row) statesAt(at storage.TID, states []state) bool {
	for i, o := range r.Objects {
		switch {
		case o != nil && o.TID <= at:
			states[i] = state{o.TID, o.Sum}
		case o == nil && r.changed[i] <= at:
			states[i] = state{}
		default:
			return false
		}
	}
	return true
}

// bytesPerLoad is the part of a log that a slow disk reads in the time of one load of an earlier revision.
const bytesPerLoad = 256 << 10

// statesAt returns the states of oids, which are in ascending order, on r as of a tid.
func (s *Survey[R]) statesAt(ctx context.Context, r R, oids []storage.OID, at storage.TID) ([]state, error) {
	states := make([]state, len(oids))
	if len(oids) > 0 && s.Sequential(r) {
		if _, bytes := SizeOf(ctx, r); int64(len(oids))*bytesPerLoad > bytes {
			// If the log is damaged, fall back to loads, because the damage may not concern oids.
			if err := s.readStates(ctx, r, oids, at, states); !errtype.Is[*storage.CorruptError](err) {
				return states, err
			}
		}
	}
	for i, oid := range oids {
		rev, err := r.Storage().LoadBefore(ctx, oid, at+1)
		if err == nil && s.Scanned != nil {
			err = s.Scanned(int64(len(rev.Data)))
		}
		if err != nil && !errtype.Is[*storage.NotFoundError](err) {
			return nil, err
		}
		states[i] = stateOf(rev.Serial, rev.Data)
	}
	return states, nil
}

// readStates is statesAt with one pass over the log (rule N3).
func (s *Survey[R]) readStates(ctx context.Context, r R, oids []storage.OID, at storage.TID, states []state) error {
	for txn, err := range r.Storage().Iterate(loadhint.IgnoreBlobs(ctx), 0, at) {
		if err == nil && s.Scanned != nil {
			err = s.Scanned(txn.Size)
		}
		if err != nil {
			return err
		}
		for record, err := range txn.Records {
			if err != nil {
				return err
			}
			if i, found := slices.BinarySearch(oids, record.OID); found {
				states[i] = stateOf(record.TID, record.Data)
			}
		}
	}
	return nil
}
