// Package prepared holds the prepared transactions of a mirror. Each has been validated and given space, so only an abort
// can stop it, but it has no place in the log yet. The top-level prepare.go describes the protocol.
package prepared

import (
	"slices"
	"sync"

	"github.com/zeoraid/raidstorage/storage"
)

// Txn is a transaction from its request to be prepared until it has left the [Set].
type Txn struct {
	Plans []storage.Plan
	Size  int64 // upper bound on its size in a log

	decided chan struct{}
	ok      bool // this and err are set before decided is closed
	err     error
	locks   bool // it holds its object locks; guarded by Set.mu
	placed  bool // it has given them up in Place; guarded by Set.mu
}

// Decided returns a channel that is closed when the result is known.
func (t *Txn) Decided() <-chan struct{} { return t.decided }

// Result reports whether t is prepared. The caller has received from Decided.
func (t *Txn) Result() (bool, error) { return t.ok, t.err }

// Set holds the prepared transactions, and the requests to become one. It locks their objects (rule A1), and
// batches concurrent requests so that they share one call to each backend. The zero value is an empty set.
type Set struct {
	mu       sync.Mutex // guards the fields below
	requests []*Txn
	count    int   // transactions that hold locks
	size     int64 // their total size
	placed   int   // transactions that hold no locks, but may not have been written yet
	stored   map[storage.OID]int
	checked  map[storage.OID]int
	held     []storage.Reservation // from the last successful batch, which covers all earlier ones
}

// Request adds t to the next batch. The caller must call Leave, whatever the result.
func (s *Set) Request(t *Txn) {
	t.decided = make(chan struct{})
	s.mu.Lock()
	defer s.mu.Unlock()
	s.requests = append(s.requests, t)
}

// ReserveFunc asks the backends to validate plans and to reserve size bytes. If ok is false, the batch
// is declined, or fails if there is an error. The set releases the reservations in any case.
type ReserveFunc func(plans []storage.Plan, size int64) (all []storage.Reservation, ok bool, err error)

// Decide decides all pending requests with at most one call of reserve. It declines those that
// overlap with a prepared transaction or an earlier request. Calls must not run concurrently.
func (s *Set) Decide(reserve ReserveFunc) {
	batch, plans, size := s.admit()
	if len(batch) == 0 {
		return
	}
	all, ok, err := reserve(plans, size)
	var rejected []storage.OID
	for _, r := range all {
		rejected = append(rejected, r.Rejected...)
	}
	slices.Sort(rejected)
	isRejected := func(p storage.Plan) bool {
		_, found := slices.BinarySearch(rejected, p.OID)
		return found
	}
	s.mu.Lock()
	for _, t := range batch {
		if t.ok, t.err = ok && !slices.ContainsFunc(t.Plans, isRejected), err; !t.ok {
			s.unlockLocked(t)
		}
		close(t.decided)
	}
	if ok {
		s.held, all = all, s.held
	}
	all = append(all, s.unusedLocked()...)
	s.mu.Unlock()
	release(all)
}

// admit locks the objects of the requests. It returns those that got their locks, their plans, and
// the size of the whole set.
func (s *Set) admit() (batch []*Txn, plans []storage.Plan, size int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.stored == nil {
		s.stored, s.checked = make(map[storage.OID]int), make(map[storage.OID]int)
	}
	overlaps := func(p storage.Plan) bool { return s.stored[p.OID] > 0 || !p.Check && s.checked[p.OID] > 0 }
	for _, t := range s.requests {
		if slices.ContainsFunc(t.Plans, overlaps) {
			close(t.decided)
			continue
		}
		for _, p := range t.Plans {
			s.locksOf(p)[p.OID]++
		}
		t.locks = true
		s.count, s.size = s.count+1, s.size+t.Size
		batch, plans = append(batch, t), append(plans, t.Plans...)
	}
	s.requests = nil
	return batch, plans, s.size
}

// Place unlocks the objects of t, because its write is queued on every backend ahead of any later
// reservation. The current reservations are kept until t leaves.
func (s *Set) Place(t *Txn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.unlockLocked(t)
	t.placed = true
	s.placed++
}

// Leave withdraws t, because it was declined or aborted, or has been written.
func (s *Set) Leave(t *Txn) {
	s.mu.Lock()
	if i := slices.Index(s.requests, t); i >= 0 {
		s.requests = slices.Delete(s.requests, i, i+1)
	}
	s.unlockLocked(t)
	if t.placed {
		t.placed = false
		s.placed--
	}
	unused := s.unusedLocked()
	s.mu.Unlock()
	release(unused)
}

func (s *Set) locksOf(p storage.Plan) map[storage.OID]int {
	if p.Check {
		return s.checked
	}
	return s.stored
}

func (s *Set) unlockLocked(t *Txn) {
	if !t.locks {
		return
	}
	t.locks = false
	s.count, s.size = s.count-1, s.size-t.Size
	for _, p := range t.Plans {
		locks := s.locksOf(p)
		if locks[p.OID]--; locks[p.OID] == 0 {
			delete(locks, p.OID)
		}
	}
}

// unusedLocked removes and returns the reservations if the set is empty.
func (s *Set) unusedLocked() (unused []storage.Reservation) {
	if s.count == 0 && s.placed == 0 {
		unused, s.held = s.held, nil
	}
	return unused
}

func release(all []storage.Reservation) {
	for _, r := range all {
		r.Release()
	}
}
