package raidstorage

import (
	"time"

	"github.com/zeoraid/raidstorage/internal/mirror/health"
)

// restoreMemory is how long after a restore or another forced start a request may have begun before it.
const restoreMemory = 24 * time.Hour

// rememberRestore adds the last forced start, which may be this one. No oid has been allocated yet.
func (st *startup) rememberRestore() {
	m := st.m
	if given := m.membership().GivenUp; given != nil {
		m.removals.Add(&health.Removal{Through: given.Through, MaxOID: m.oids.Floor()}, given.Through.Time().Add(restoreMemory))
	}
}

// remainderOf returns what the record keeps of [Membership.GivenUp] once the chosen log has grown: an
// empty range at the time of the forced start, until that is no longer recent.
func (st *startup) remainderOf(given *Tail) *Tail {
	if st.m.now().Sub(given.Through.Time()) > restoreMemory {
		return nil
	}
	return &Tail{After: given.Through, Through: given.Through}
}
