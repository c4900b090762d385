// Package readahead predicts which objects a ZODB client will load next. It only chooses oids, so
// a wrong prediction costs bytes but never correctness.
//
// Links lead from an object to those that may follow it: the objects that clients have loaded
// directly after it, its references, and its siblings, which are its neighbors among the references
// of its parent. Further links lead to the objects that have changed since the client got them.
// Each link has a kind, such as "second of three references of a Document". The [Model] counts for
// each kind how often a client that used the source went on to use the target.
// A [Client] follows links from a miss, the most probable first, while its credit lasts.
//
// Only records that are cheap to read are sent ahead: those of a local backend that are in the page
// cache. The references in encrypted records cannot be followed.
package readahead

import (
	"math/bits"
	"sync"
	"sync/atomic"

	"github.com/zeoraid/raidstorage/storage"
)

const (
	maxHistories = 1 << 17
	maxSiblings  = 1 << 15
	kinds        = 1 << 13

	// Counts are halved at these limits, so that the model follows changes of the application.
	maxVisits = 32
	maxTrials = 512

	maxPositions = 8 // up to this many references of a record have a kind each
	maxRun       = 8 // longer runs over siblings share a kind
)

// Model is what the clients of one storage have taught. It grows to about 7 MB, and is safe for
// concurrent use.
type Model struct {
	clients atomic.Uint32 // the last id
	changes changeLog

	mu        sync.Mutex // guards the fields below; never held during a load
	histories table[history]
	siblings  table[[2]storage.OID] // the following and the preceding one; 0, the root, means none
	rates     [kinds]rate
}

// NewModel returns a model that has learned nothing.
func NewModel() *Model {
	m := new(Model)
	m.histories.limit, m.siblings.limit = maxHistories, maxSiblings
	return m
}

// history counts the objects that were loaded directly after an object.
type history struct {
	next   [3]storage.OID
	counts [3]uint8
	visits uint8
}

func (h *history) add(oid storage.OID) {
	at := 0 // the entry of oid, or else the rarest
	for i, n := range h.counts {
		if n > 0 && h.next[i] == oid {
			at = i
			break
		}
		if n < h.counts[at] {
			at = i
		}
	}
	if h.next[at] != oid {
		h.next[at], h.counts[at] = oid, 0
	}
	h.counts[at]++
	if h.visits++; h.visits == maxVisits {
		h.visits /= 2
		for i := range h.counts {
			h.counts[i] /= 2
		}
	}
}

// kind is a hash of the features of a link. A collision only blurs two rates.
type kind uint16

// The first feature of a link.
const (
	successorLink = iota
	referenceLink
	siblingLink
	changeLink
)

func kindOf(features ...uint32) kind {
	var h uint32
	for _, f := range features {
		h = (bits.RotateLeft32(h, 13) ^ (f + 1)) * 0x9e3779b1
	}
	return kind(h >> 16 % kinds)
}

func magnitude(n int) uint32 { return uint32(bits.Len(uint(n))) }

// rate counts the links of a kind whose source was used, and those whose target was used afterwards.
type rate struct{ trials, hits float32 }

// estimate returns the probability of a hit. The prior counts as weight trials.
func (r rate) estimate(prior, weight float32) float32 {
	return min((r.hits+prior*weight)/(r.trials+weight), 1)
}

// link leads to an object that the client may need.
type link struct {
	to   storage.OID
	p    float32 // the probability that it does
	kind kind
	run  int8 // consecutive steps between siblings that end here; negative if backwards
}

// predictable reports whether the history of oid predicts enough, so that its record need not be
// scanned. A single visit may have come from a script that reads everything.
func (m *Model) predictable(oid storage.OID) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	h := m.histories.get(oid)
	return max(h.counts[0], h.counts[1], h.counts[2]) > 1
}

// links appends the links from the target of from. If s is nil, these are only its successors.
func (m *Model) links(dst []link, from link, s *shape) []link {
	m.mu.Lock()
	defer m.mu.Unlock()
	add := func(to storage.OID, k kind, prior, weight float32, run int8) {
		dst = append(dst, link{to, from.p * m.rates[k].estimate(prior, weight), k, run})
	}
	h := m.histories.get(from.to)
	for i, n := range h.counts {
		if n > 0 {
			k := kindOf(successorLink, magnitude(int(n)), magnitude(int(h.visits-n)))
			add(h.next[i], k, float32(n)/float32(h.visits), 8, 0)
		}
	}
	if s == nil {
		return dst
	}
	seen, n := uint32(min(h.visits, 1)), len(s.refs)
	for i, ref := range s.refs {
		if n <= maxPositions {
			add(ref, kindOf(referenceLink, seen, s.class, uint32(n), uint32(i)), 0.5, 2, 0)
		} else { // The last reference is special: in a BTree it is the first or the next bucket.
			k := kindOf(referenceLink, seen, s.class, maxPositions+magnitude(n), uint32(min(n-1-i, 1)))
			add(ref, k, 0.5*maxPositions/float32(n), float32(n)/2, 0)
		}
	}
	m.recordSiblingsLocked(s.refs)
	for i, to := range m.siblings.get(from.to) {
		step := int8(1 - 2*i)
		if run := min(from.run*step, maxRun); to != 0 && run >= 0 {
			prior := (0.5 + float32(run)) / (1 + float32(run)) / float32(1+i) // a run tends to continue
			add(to, kindOf(siblingLink, seen, s.class, uint32(i), magnitude(int(run))), prior, 2, (run+1)*step)
		}
	}
	return dst
}

func (m *Model) recordSiblingsLocked(refs []storage.OID) {
	if len(refs) < 2 {
		return
	}
	for i, ref := range refs {
		var s [2]storage.OID
		if i+1 < len(refs) {
			s[0] = refs[i+1]
		}
		if i > 0 {
			s[1] = refs[i-1]
		}
		*m.siblings.entry(ref) = s
	}
}

// recordSuccessor records that oid was loaded directly after previous.
func (m *Model) recordSuccessor(previous, oid storage.OID) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.histories.entry(previous).add(oid)
}

// recordUse counts hits for the links that led to a used object, and trials for those from it.
func (m *Model) recordUse(hits []kind, trials []link) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, k := range hits {
		m.rates[k].hits++
	}
	for _, l := range trials {
		r := &m.rates[l.kind]
		if r.trials++; r.trials > maxTrials {
			r.trials, r.hits = r.trials/2, r.hits/2
		}
	}
}
