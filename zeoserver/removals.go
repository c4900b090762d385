package zeoserver

import (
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
	since storage.TID    // a transaction that reads a later revision began after the removal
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
				since = own.siblings.place(r, own.publisher.lastTID())
			}
			if t.references.newestRead <= since && !slices.Contains(t.references.passed, r) {
				unchecked = append(unchecked, removal{Removal: r, from: st, since: since})
			}
		}
	}
	return unchecked
}

// siblingRemovals places the removals of other storages in the log of one storage. Their own tids cannot do
// that, because the tids of either storage may be ahead of the clock.
type siblingRemovals struct {
	mu    sync.Mutex
	after map[weak.Pointer[health.Removal]]storage.TID // weak, because a pack's list of garbage is large
}

// place returns the storage's last tid at the first vote after r. last is its last tid now.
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
