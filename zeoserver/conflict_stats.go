package zeoserver

import (
	"cmp"
	"context"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/format/pickleref"
	"github.com/zeoraid/raidstorage/storage"
)

// ConflictOutcome is how a conflict on one object ended.
type ConflictOutcome string

// The outcomes of a conflict.
const (
	ConflictFailed   ConflictOutcome = "failed"   // the client got a ConflictError
	ConflictRead     ConflictOutcome = "read"     // the client got a ReadConflictError
	ConflictMerged   ConflictOutcome = "merged"   // the server merged both changes
	ConflictResolved ConflictOutcome = "resolved" // the client merged both changes
)

// failed reports whether the conflict has ended its transaction.
func (o ConflictOutcome) failed() bool { return o == ConflictFailed || o == ConflictRead }

// ConflictCounts counts conflicts by their outcome. Merges count only if their transaction commits.
type ConflictCounts struct{ Failed, Read, Merged, Resolved int64 }

func (n *ConflictCounts) add(outcome ConflictOutcome) {
	switch outcome {
	case ConflictFailed:
		n.Failed++
	case ConflictRead:
		n.Read++
	case ConflictMerged:
		n.Merged++
	case ConflictResolved:
		n.Resolved++
	}
}

// Conflicts describes the conflicts of one storage since the server started.
type Conflicts struct {
	// Total is exact, and includes objects that are not listed. A transaction that fails counts once
	// here, and once for each object that stood in its way.
	Total ConflictCounts
	// Objects is in descending order of Score. Objects that were always merged come last, those with
	// the most recent merges first.
	Objects []HotObject
}

// HotObject is an object that had conflicts.
type HotObject struct {
	OID   storage.OID
	Class string // empty if the object cannot be loaded or its pickle names no class
	// Score is the number of failed and read conflicts, each weighted by its age with a half-life of one hour.
	Score float64
	// The server tracks a limited number of objects, so Counts may omit conflicts of an object that
	// has had few.
	Counts      ConflictCounts
	First, Last time.Time
	Examples    []ConflictExample // failures before merges, and of each the most recent first
}

// ConflictExample is the latest conflict with a given outcome and description. The users and
// descriptions are the clients' bytes, truncated.
type ConflictExample struct {
	Time    time.Time
	Outcome ConflictOutcome
	Reason  string // of a failure: why the server could not merge the changes
	// Client, User and Description belong to the transaction whose vote found the conflict.
	Client, User, Description string
	// OtherTID is the transaction that changed the object first. Its user and description are empty
	// if it cannot be read, for example after a pack.
	OtherTID                    storage.TID
	OtherUser, OtherDescription string
}

// Conflicts returns, for the named storage, the conflict counts and the limit objects with the
// highest scores. It reads their classes and the other transactions from the storage, so that
// commits do not have to, and omits what it cannot read before ctx is done. With a limit of zero it
// does not use the storage. An unknown storage has no conflicts.
func (s *Server) Conflicts(ctx context.Context, name string, limit int) Conflicts {
	st := s.storages()[name]
	if st == nil {
		return Conflicts{}
	}
	report := st.conflicts.top(s.cfg.Clock(), limit)
	for i := range report.Objects {
		if rev, err := st.storage.LoadBefore(ctx, report.Objects[i].OID, storage.MaxTID); err == nil {
			report.Objects[i].Class = truncated([]byte(pickleref.ClassName(rev.Data)))
		}
	}
	for _, object := range report.Objects {
		for i := range object.Examples {
			e := &object.Examples[i]
			if e.OtherTID == 0 || ctx.Err() != nil {
				continue
			}
			for txn, err := range st.storage.Iterate(loadhint.IgnoreBlobs(ctx), e.OtherTID, e.OtherTID) {
				if err == nil {
					e.OtherUser, e.OtherDescription = truncated(txn.User), truncated(txn.Description)
				}
				break
			}
		}
	}
	return report
}

const (
	// maxHotObjects is the size of a sketch. It holds every object with more than 1/512 of its
	// recent conflicts.
	maxHotObjects    = 512
	maxExamples      = 4 // for each object
	conflictHalfLife = time.Hour
)

// conflictStats holds the conflicts of a storage. Failures have a sketch of their own, because merges
// are far more frequent and would displace them. The zero value is empty.
type conflictStats struct {
	mu               sync.Mutex // guards the fields below
	total            ConflictCounts
	failures, merges conflictSketch
	resolvable       map[conflictKind]bool
}

// add records a conflict on oid, and also in the totals if inTotal is set.
func (s *conflictStats) add(oid storage.OID, e ConflictExample, inTotal bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if inTotal {
		s.total.add(e.Outcome)
	}
	if e.Outcome.failed() {
		s.failures.add(oid, e)
	} else {
		s.merges.add(oid, e)
	}
}

// addResolvable records that a client has resolved a conflict of the given kind.
func (s *conflictStats) addResolvable(kind conflictKind) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.resolvable == nil || len(s.resolvable) >= maxHotObjects {
		s.resolvable = make(map[conflictKind]bool)
	}
	s.resolvable[kind] = true
}

func (s *conflictStats) isResolvable(kind conflictKind) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.resolvable[kind]
}

func (s *conflictStats) top(now time.Time, limit int) Conflicts {
	s.mu.Lock()
	defer s.mu.Unlock()
	if limit <= 0 {
		return Conflicts{Total: s.total}
	}
	objects := s.failures.ranked(now)
	at := make(map[storage.OID]int, len(objects))
	for i, o := range objects {
		at[o.OID] = i
	}
	for _, merged := range s.merges.ranked(now) {
		i, failed := at[merged.OID]
		if !failed {
			merged.Score = 0
			objects = append(objects, merged)
			continue
		}
		o := &objects[i]
		o.Counts.Merged, o.Counts.Resolved = merged.Counts.Merged, merged.Counts.Resolved
		o.First = slices.MinFunc([]time.Time{o.First, merged.First}, time.Time.Compare)
		o.Last = slices.MaxFunc([]time.Time{o.Last, merged.Last}, time.Time.Compare)
		o.Examples = slices.Concat(o.Examples, merged.Examples[:1])
	}
	objects = objects[:min(limit, len(objects))]
	for i := range objects {
		objects[i].Examples = slices.Clone(objects[i].Examples)
	}
	return Conflicts{Total: s.total, Objects: objects}
}

// conflictSketch finds the objects with the most conflicts in bounded memory. It is the
// Space-Saving algorithm (Metwally, Agrawal and El Abbadi, 2005) with exponentially decaying counts:
// a new object replaces the one with the lowest count and inherits that count, so a stream of
// single conflicts cannot displace a hot object. The zero value is empty.
type conflictSketch struct {
	origin  time.Time // of the first conflict
	index   map[storage.OID]int
	objects []HotObject // Score is as of Last, and excludes the inherited count
	// ranks holds log2(count) + half-lives since origin for each object. This form does not change
	// as time passes, so finding the lowest count needs no arithmetic.
	ranks []float64
}

func halfLives(from, to time.Time) float64 {
	return float64(max(to.Sub(from), 0)) / float64(conflictHalfLife)
}

func (s *conflictSketch) add(oid storage.OID, e ConflictExample) {
	if s.index == nil {
		s.index, s.origin = make(map[storage.OID]int), e.Time
	}
	i, ok := s.index[oid]
	if !ok {
		if i = len(s.objects); i < maxHotObjects {
			s.objects, s.ranks = append(s.objects, HotObject{}), append(s.ranks, math.Inf(-1))
		} else {
			i = slices.Index(s.ranks, slices.Min(s.ranks))
			delete(s.index, s.objects[i].OID)
		}
		s.index[oid], s.objects[i] = i, HotObject{OID: oid, First: e.Time}
	}
	now := halfLives(s.origin, e.Time)
	s.ranks[i] = math.Log2(math.Exp2(min(s.ranks[i]-now, 64))+1) + now // min: the clock may have been set back
	o := &s.objects[i]
	o.Score, o.Last = o.Score*math.Exp2(-halfLives(o.Last, e.Time))+1, e.Time
	o.Counts.add(e.Outcome)
	o.Examples = withExample(o.Examples, e)
}

// withExample puts e first. It replaces an equal example or, if there is no space, the oldest with
// a repeated outcome, so that each outcome keeps one.
func withExample(examples []ConflictExample, e ConflictExample) []ConflictExample {
	examples = slices.DeleteFunc(examples, func(x ConflictExample) bool { return x.Outcome == e.Outcome && x.Description == e.Description })
	examples = slices.Insert(examples, 0, e)
	for i := len(examples) - 1; len(examples) > maxExamples; i-- { // a sketch has only two outcomes
		if slices.ContainsFunc(examples[:i], func(x ConflictExample) bool { return x.Outcome == examples[i].Outcome }) {
			examples = slices.Delete(examples, i, i+1)
		}
	}
	return examples
}

// ranked returns the objects in descending order of their score at now. They share their examples
// with s.
func (s *conflictSketch) ranked(now time.Time) []HotObject {
	objects := slices.Clone(s.objects)
	for i := range objects {
		objects[i].Score *= math.Exp2(-halfLives(objects[i].Last, now))
	}
	slices.SortFunc(objects, func(a, b HotObject) int { return cmp.Or(cmp.Compare(b.Score, a.Score), cmp.Compare(a.OID, b.OID)) })
	return objects
}
