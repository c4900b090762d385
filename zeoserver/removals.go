package zeoserver

import (
	"cmp"
	"maps"
	"slices"
	"sync"
	"weak"

	"github.com/zeoraid/raidstorage/internal/inspect/past"
	"github.com/zeoraid/raidstorage/internal/mirror/health"
	"github.com/zeoraid/raidstorage/storage"
)

// removal is a restore or a pack of any of the server's mirrors, as the transactions of one mirror see it.
type removal struct {
	*health.Removal
	from  *servedStorage // the storage that has lost the objects
	since storage.TID    // a transaction that reads a later revision is not examined
}

// uncheckedRemovals returns the removals that t may have begun before, and has not been checked against.
func (t *txn) uncheckedRemovals() (unchecked []removal) {
	own := t.c.store
	_, isMirror := own.health.(past.Mirror)      // only a mirror publishes the commit that precedes a refusal
	copies := t.meta.TID != 0                    // the client copies a log, or is a mirror
	readsNothing := t.references.newestRead == 0 // an undo, or new objects that nothing reaches
	if !isMirror || copies || readsNothing {
		return nil
	}
	for _, st := range t.c.srv.served {
		remover, ok := st.health.(health.Remover)
		if !ok {
			continue
		}
		for _, r := range remover.Removals() {
			since := r.Through
			if st != own {
				since = own.siblings.since(r)
			}
			if t.references.newestRead <= since && !slices.Contains(t.references.passed, r) {
				unchecked = append(unchecked, removal{Removal: r, from: st, since: since})
			}
		}
	}
	return unchecked
}

// retryThreshold returns the tid after which a retry of t must read a revision to pass every check.
func (t *txn) retryThreshold() (since storage.TID) {
	own := t.c.store
	for _, r := range t.uncheckedRemovals() {
		if r.from != own {
			r.since = own.siblings.place(r.Removal, own.publisher.lastTID())
		}
		since = max(since, r.since)
	}
	return since
}

// siblingRemovals places the removals of other storages in the log of one storage. Their own tids cannot do
// that, because the tids of either storage may be ahead of the clock. A request may also open this database
// long after the other one, so a removal gets its place only when a retry needs one.
type siblingRemovals struct {
	mu    sync.Mutex
	after map[weak.Pointer[health.Removal]]storage.TID // weak, because a pack's list of garbage is large
}

// since returns the place of r. Until it has one, it follows every transaction.
func (s *siblingRemovals) since(r *health.Removal) storage.TID {
	s.mu.Lock()
	defer s.mu.Unlock()
	return cmp.Or(s.after[weak.Make(r)], storage.MaxTID)
}

// place puts r after last, unless it has a place already, and returns its place.
func (s *siblingRemovals) place(r *health.Removal, last storage.TID) storage.TID {
	s.mu.Lock()
	defer s.mu.Unlock()
	key := weak.Make(r)
	if tid, ok := s.after[key]; ok {
		return tid
	}
	if s.after == nil {
		s.after = make(map[weak.Pointer[health.Removal]]storage.TID)
	}
	maps.DeleteFunc(s.after, func(old weak.Pointer[health.Removal], _ storage.TID) bool { return old.Value() == nil })
	s.after[key] = last
	return last
}
