package zeoserver

import (
	"cmp"
	"math"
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
	from *servedStorage // the storage that has lost the objects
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
	for _, st := range t.c.srv.storages() {
		for _, r := range t.c.srv.removalsOf(st) {
			// A request may open this database long after another, so its revisions show nothing about that one.
			beganLater := st == own && t.references.newestRead > r.Through
			if !beganLater && !slices.Contains(t.references.passed, r) {
				unchecked = append(unchecked, removal{Removal: r, from: st})
			}
		}
	}
	return unchecked
}

func (s *Server) removalsOf(st *servedStorage) []*health.Removal {
	if s.isSuspended(st) {
		return []*health.Removal{st.life.removal}
	}
	if remover, ok := st.health.(health.Remover); ok {
		return remover.Removals()
	}
	return nil
}

// isRetry reports whether t may repeat a transaction that was refused because of r, a removal from another storage.
// It must have read the same object, after that refusal. If the reference may mean a third storage, any object
// will do, or a site would get a conflict for each of its objects after the restore of an unrelated one.
func (t *txn) isRetry(r removal, ref *removedReference) bool {
	follows := func(oid storage.OID) bool { return t.references.newestRead > t.c.store.siblings.since(r.Removal, oid) }
	return slices.ContainsFunc(ref.renew, follows) || ref.isAmbiguous && follows(anyObject)
}

// retryThreshold records the refusal of ref, and returns the tid after which a retry of t must read a revision
// to pass every check.
func (t *txn) retryThreshold(ref *removedReference) (since storage.TID) {
	own := t.c.store
	for _, r := range t.uncheckedRemovals() {
		if r.from == own {
			since = max(since, r.Through)
			continue
		}
		for _, oid := range append([]storage.OID{anyObject}, ref.renew...) {
			since = max(since, own.siblings.note(r.Removal, oid, own.publisher.lastTID()))
		}
	}
	return since
}

const (
	anyObject = storage.OID(math.MaxUint64)
	// maxRefusedObjects bounds siblingRemovals. Forgetting an entry costs at most one more conflict.
	maxRefusedObjects = 1 << 14
)

// siblingRemovals remembers where the log of one storage ended when a transaction that had read a certain object
// was first refused because of a removal from another storage.
type siblingRemovals struct {
	mu    sync.Mutex
	after map[refusedObject]storage.TID
}

type refusedObject struct {
	removal weak.Pointer[health.Removal] // weak, because a pack's list of garbage is large
	oid     storage.OID
}

// since returns that tid, or MaxTID if there was no such refusal.
func (s *siblingRemovals) since(r *health.Removal, oid storage.OID) storage.TID {
	s.mu.Lock()
	defer s.mu.Unlock()
	return cmp.Or(s.after[refusedObject{weak.Make(r), oid}], storage.MaxTID)
}

// note records a refusal at last, unless there was an earlier one, and returns the tid of the first.
func (s *siblingRemovals) note(r *health.Removal, oid storage.OID, last storage.TID) storage.TID {
	s.mu.Lock()
	defer s.mu.Unlock()
	key := refusedObject{weak.Make(r), oid}
	if tid, ok := s.after[key]; ok {
		return tid
	}
	if s.after == nil || len(s.after) >= maxRefusedObjects {
		s.after = make(map[refusedObject]storage.TID)
	}
	s.after[key] = last
	return last
}
