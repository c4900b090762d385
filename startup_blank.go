package raidstorage

import (
	"context"
	"fmt"
	"slices"

	"github.com/zeoraid/raidstorage/internal/mirror/compare"
)

// A forced backend without data is almost always a slip: its restore has failed, or its disk is not
// mounted. Its log therefore never replaces data (rule O5).

// checkNotBlank refuses a forced start from chosen, if that holds no data and another backend does. An
// unreachable backend is assumed to hold what the membership record has seen, because it would be
// emptied on its return.
func (st *startup) checkNotBlank(ctx context.Context, chosen candidate) error {
	if st.decided { // the operator has seen what it discards, and may have chosen a time before the first data
		return nil
	}
	if blank, err := st.isBlank(ctx, chosen.s); err != nil || !blank {
		return err
	}
	record := st.m.membership()
	hadData := record.Last != nil && record.Last.TID != chosen.end()
	for _, snap := range st.m.snapshots() {
		atRisk := hadData
		if snap.connected() {
			blank, err := st.isBlank(ctx, snap.session)
			atRisk = err != nil || !blank
		}
		if atRisk {
			return st.refuseBlank(ctx, chosen, snap.name)
		}
	}
	return nil
}

func (st *startup) isBlank(ctx context.Context, s *session) (bool, error) {
	return onWorker(ctx, st.m, "inspect", s, func(ctx context.Context) (bool, error) { return compare.Blank(ctx, s.storage) })
}

func (st *startup) refuseBlank(ctx context.Context, chosen candidate, holder string) error {
	held, copies := st.describeAll(ctx)
	e := &StartError{Membership: st.m.membership().stored(), Backends: held, Forcible: true,
		why:  fmt.Sprintf("forced backend %s holds no data, and would replace the database in backend %s", chosen.name(), holder),
		Hint: fmt.Sprintf("No backend was changed. Mount the disk of %s or complete its restore, or start without -force (Config.Force).", chosen.name())}
	if !slices.ContainsFunc(copies, func(c candidate) bool { return c.name() == holder }) {
		e.Backends[holder] = "cannot be read, and may hold the database"
	}
	e.Hint += "\nA new, empty database needs empty backends and a new state directory"
	return e
}
