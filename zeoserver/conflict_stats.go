package zeoserver

import (
	"cmp"
	"context"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage/internal/loadhint"
	"github.com/zeoraid/raidstorage/internal/pickleref"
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

// ConflictCounts counts conflicts by their outcome.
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
	Total   ConflictCounts // exact, and includes objects that are not listed
	Objects []HotObject    // in descending order of Score
}

// HotObject is an object that had conflicts.
type HotObject struct {
	OID   storage.OID
	Class string // empty if the object cannot be loaded or its pickle names no class
	// Score is the number of conflicts, each weighted by its age with a half-life of one hour.
	Score float64
	// Counts is exact from First on. The server tracks a limited number of objects, so an object
	// with few conflicts may have had others before First.
	Counts      ConflictCounts
	First, Last time.Time
	Examples    []ConflictExample // the most recent first
}

// ConflictExample is the latest conflict with a given outcome and description. The users and
// descriptions are the clients' bytes, truncated.
type ConflictExample struct {
	Time    time.Time
	Outcome ConflictOutcome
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
	st := s.served[name]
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
	// maxHotObjects is the size of the sketch. It holds every object with more than 1/512 of the
	// recent conflicts.
	maxHotObjects    = 512
	maxExamples      = 4 // for each object
	conflictHalfLife = time.Hour
	// maxReferred limits the conflicts of a transaction whose resolution by the client is followed.
	maxReferred = 1000
)

// conflictSketch finds the objects with the most conflicts in bounded memory. It is the
// Space-Saving algorithm (Metwally, Agrawal and El Abbadi, 2005) with exponentially decaying counts:
// a new object replaces the one with the lowest count and inherits that count, so a stream of
// single conflicts cannot displace a hot object. The zero value is empty.
type conflictSketch struct {
	mu      sync.Mutex // guards the fields below
	total   ConflictCounts
	origin  time.Time // of the first conflict
	index   map[storage.OID]int
	objects []HotObject // Score is as of Last, and excludes the inherited count
	// ranks holds log2(count) + half-lives since origin for each object. This form does not change
	// as time passes, so finding the lowest count needs no arithmetic.
	ranks []float64
}

// conflictEvent is a conflict of a vote with the committed transaction other.
type conflictEvent struct {
	oid   storage.OID
	other storage.TID
}

func halfLives(from, to time.Time) float64 {
	return float64(max(to.Sub(from), 0)) / float64(conflictHalfLife)
}

func (s *conflictSketch) add(oid storage.OID, e ConflictExample) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.total.add(e.Outcome)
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
// a repeated outcome, so that frequent merges do not displace the only failure.
func withExample(examples []ConflictExample, e ConflictExample) []ConflictExample {
	examples = slices.DeleteFunc(examples, func(x ConflictExample) bool { return x.Outcome == e.Outcome && x.Description == e.Description })
	examples = slices.Insert(examples, 0, e)
	for i := len(examples) - 1; len(examples) > maxExamples; i-- { // there are only four outcomes
		if slices.ContainsFunc(examples[:i], func(x ConflictExample) bool { return x.Outcome == examples[i].Outcome }) {
			examples = slices.Delete(examples, i, i+1)
		}
	}
	return examples
}

func (s *conflictSketch) top(now time.Time, limit int) Conflicts {
	s.mu.Lock()
	defer s.mu.Unlock()
	if limit <= 0 {
		return Conflicts{Total: s.total}
	}
	objects := slices.Clone(s.objects)
	for i := range objects {
		objects[i].Score *= math.Exp2(-halfLives(objects[i].Last, now))
	}
	slices.SortFunc(objects, func(a, b HotObject) int { return cmp.Or(cmp.Compare(b.Score, a.Score), cmp.Compare(a.OID, b.OID)) })
	objects = objects[:min(limit, len(objects))]
	for i := range objects {
		objects[i].Examples = slices.Clone(objects[i].Examples)
	}
	return Conflicts{Total: s.total, Objects: objects}
}

// noteConflict records a conflict of t on oid with the committed transaction other.
func (t *txn) noteConflict(oid storage.OID, other storage.TID, outcome ConflictOutcome) {
	c := t.c
	if outcome == ConflictFailed || outcome == ConflictRead {
		c.activity.conflicts.Add(1)
	}
	client, _ := c.label.Load().(string)
	if client == "" {
		client = c.nc.RemoteAddr().String()
	}
	c.store.conflicts.add(oid, ConflictExample{
		Time: c.srv.cfg.Clock(), Outcome: outcome, Client: client,
		User: truncated(t.meta.User), Description: truncated(t.meta.Description), OtherTID: other,
	})
}

// noteReferred records that a conflict goes to the client. Its outcome is known when the client
// stores the object again, or gives up.
func (t *txn) noteReferred(conflict *storage.ConflictError) {
	if len(t.trace.referred) < maxReferred {
		t.trace.referred = append(t.trace.referred, conflictEvent{conflict.OID, conflict.Committed})
	}
}

// noteStore records that the client has resolved a conflict on oid, if there was one.
func (t *txn) noteStore(oid storage.OID) {
	if i := slices.IndexFunc(t.trace.referred, func(e conflictEvent) bool { return e.oid == oid }); i >= 0 {
		t.noteConflict(oid, t.trace.referred[i].other, ConflictResolved)
		t.trace.referred = slices.Delete(t.trace.referred, i, i+1)
	}
}

// noteUnresolved records the failure of a transaction that ended with conflicts left. A client
// resolves them in order and stops at the first that it cannot, so the others are not to blame.
func (t *txn) noteUnresolved() {
	if left := t.trace.referred; len(left) > 0 {
		t.noteConflict(left[0].oid, left[0].other, ConflictFailed)
	}
}
