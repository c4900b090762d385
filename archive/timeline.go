package archive

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage/storage"
)

// Range is a span of restorable transactions, including both ends.
type Range struct {
	From    storage.TID `json:"from"`
	Through storage.TID `json:"through"`
}

// Timeline describes one history in an archive. Source and Host are text from the archive.
type Timeline struct {
	Run     string      `json:"run"`    // its last run, for [Target.Run]
	Source  string      `json:"source"` // the [Source.ID] of that run
	Host    string      `json:"host,omitempty"`
	Started time.Time   `json:"started"` // the start of its first retained run
	Last    storage.TID `json:"last"`    // its last archived transaction
	// Ranges is ascending. It is empty until the first base is complete, and has gaps or ends
	// before Last if segments are missing, or a verification has found them corrupt.
	Ranges   []Range   `json:"ranges"`
	Bases    int       `json:"bases"`
	Bytes    int64     `json:"bytes"`             // stored in bases and segments, without blobs
	Verified time.Time `json:"verified,omitzero"` // the last successful verification
	// Damage is why the newest base does not restore Last: a missing segment, or the recorded failure of
	// its latest verification. It is text from the archive. An earlier base may still cover Last.
	Damage string `json:"damage,omitempty"`
	Clone  bool   `json:"clone,omitempty"` // another server has been writing another timeline at the same time
	// Undecided means that the database has lost transactions of this timeline, and no operator has chosen
	// that. It does not expire until the database has them again, or [Archive.Adopt] is called.
	Undecided bool `json:"undecided,omitempty"`
}

// survey is a catalog whose runs have been grouped into timelines.
type survey struct {
	*catalog
	timelines []*history        // the most recently started first
	of        map[*run]*history // the timeline that contains all transactions of a run
	clashes   []clash
}

// clash is a period in which two servers wrote different timelines.
type clash struct {
	a, b  *history
	since time.Time
	until time.Time // the adoption that ended it, or zero if no server has used one
}

// Timelines returns the timelines of the archive, the current one first.
func (a *Archive) Timelines(ctx context.Context) ([]Timeline, error) {
	s, err := a.survey(ctx)
	if err != nil {
		return nil, fmt.Errorf("read archive %s: %w", a.Name(), err)
	}
	var all []Timeline
	undecided := s.undecidedTimelines(nil)
	for _, h := range s.timelines {
		t := Timeline{Run: h.head.id, Source: h.head.Source, Host: h.head.Host, Started: h.runs[0].Started, Last: h.head.last,
			Ranges: h.ranges(), Bases: len(h.bases), Verified: h.verified(), Undecided: slices.Contains(undecided, h)}
		if err := h.damage(); err != nil {
			t.Damage = err.Error()
		}
		t.Clone = slices.ContainsFunc(s.clashes, func(c clash) bool { return c.until.IsZero() && (c.a == h || c.b == h) })
		for _, p := range h.log {
			t.Bytes += p.segment.Size
		}
		for _, b := range h.bases {
			for _, o := range b.objects {
				t.Bytes += o.Size
			}
		}
		all = append(all, t)
	}
	return all, nil
}

// verified returns the time of the last successful verification.
func (h *history) verified() (at time.Time) {
	for _, b := range h.bases {
		if checked := b.checkedAt(); b.verified && checked.After(at) && !inFuture(checked) {
			at = checked
		}
	}
	return at
}

// survey finds the timelines. A run ends a timeline unless another run's history contains its
// last transaction.
func (a *Archive) survey(ctx context.Context) (*survey, error) {
	c, err := a.loadCatalog(ctx)
	if err != nil {
		return nil, err
	}
	s := &survey{catalog: c, of: make(map[*run]*history)}
	var heads []*history
	for _, r := range slices.Backward(c.runs) {
		if !r.hasHistory() {
			continue
		}
		if s.of[r] == nil {
			s.of[r] = c.history(r)
			heads = append(heads, s.of[r])
		}
		if parent := c.byID[r.Parent]; parent != nil && s.of[parent] == nil && parent.last <= r.After.tid() {
			s.of[parent] = s.of[r]
		}
	}
	// A fenced leader may have archived transactions after its successor started.
	into := make(map[*history]*history)
	for _, h := range slices.Backward(heads) {
		for _, other := range heads {
			if other == h || into[other] != nil || into[h] != nil {
				continue
			}
			if ok, err := a.subsumes(ctx, other, h); err != nil {
				return nil, err
			} else if ok {
				into[h] = other
			}
		}
	}
	for _, r := range slices.Backward(c.runs) {
		for into[s.of[r]] != nil {
			s.of[r] = into[s.of[r]]
		}
		if h := s.of[r]; h != nil && !slices.Contains(s.timelines, h) {
			s.timelines = append(s.timelines, h)
		}
	}
	s.findClashes()
	return s, nil
}

// last returns the last transaction of the current timeline, or 0.
func (s *survey) last() storage.TID {
	if len(s.timelines) == 0 {
		return 0
	}
	return s.timelines[0].head.last
}

// sinceAdoption returns the timelines that the present owner has written to.
func (s *survey) sinceAdoption() []*history {
	return slices.DeleteFunc(slices.Clone(s.timelines), func(h *history) bool {
		return slices.ContainsFunc(s.runs, func(r *run) bool { return r.Adopt && compareRuns(r, h.head) > 0 })
	})
}

// subsumes reports whether h has the last transaction of other, and so its whole history. Tids
// suffice, because the servers of one mirror never reuse one (rules C2, H15).
func (a *Archive) subsumes(ctx context.Context, h, other *history) (bool, error) {
	tid := other.head.last
	if h.head.root() != other.head.root() || tid > h.head.last {
		return false, nil
	}
	if n := len(other.bases); n > 0 && compareRuns(h.head, other.head) < 0 && !slices.Contains(h.bases, other.bases[n-1]) {
		return false, nil // the newer run has a base of its own, which must stay reachable
	}
	if tid == h.head.last || slices.ContainsFunc(h.runs, func(r *run) bool { return r.After.tid() == tid }) {
		return true, nil
	}
	p, ok := h.pieceOf(tid)
	if !ok {
		return false, nil
	}
	found, err := a.lastIn(ctx, p, tid)
	if errors.Is(err, ErrDamaged) || errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	return found == tid, err
}

// lastIn returns the last transaction up to tid that p holds or follows.
func (a *Archive) lastIn(ctx context.Context, p piece, tid storage.TID) (storage.TID, error) {
	if p.through <= tid {
		return p.through, nil
	}
	c, err := a.readSegment(ctx, p.segment, false)
	if err != nil {
		return 0, err
	}
	found := p.segment.after
	for _, e := range c.entries {
		if e.TID.tid() <= tid {
			found = max(found, e.TID.tid())
		}
	}
	return found, nil
}

// findClashes finds runs that committed and archived transactions after a run of another timeline
// had started.
func (s *survey) findClashes() {
	for i, r := range s.runs {
		for j, later := range s.runs[i+1:] {
			if later.Adopt || r.unknown || !r.committedAfter(later) {
				break
			}
			if s.of[r] == s.of[later] || later.unknown {
				continue
			}
			c := clash{a: s.of[r], b: s.of[later], since: later.Started}
			// An adoption does not say which history is the right one. The run that follows it does.
			rest := s.runs[i+1+j:]
			isAdopted := func(r *run) bool { return r.Adopt }
			if k := slices.IndexFunc(rest, isAdopted); k >= 0 && slices.ContainsFunc(rest[k:], (*run).hasHistory) {
				c.until = rest[k].Started
			}
			s.clashes = append(s.clashes, c)
		}
	}
}

// cloned returns an error if two servers were writing at tid, or may still be.
func (s *survey) cloned(tid storage.TID) error {
	for _, c := range s.clashes {
		if c.until.IsZero() || !tid.Time().Before(c.since) && tid.Time().Before(c.until) {
			return newError(ErrClones, `choose a history with -run; to end the conflict, remove the <backup> section from the copy of the server, and run "zeoraid backup adopt"`,
				"two servers have archived different histories since %s: run %s on host %q and run %s on host %q",
				c.since.Format(time.RFC3339), c.a.head.id, c.a.head.Host, c.b.head.id, c.b.head.Host)
		}
	}
	return nil
}

// describe lists the restorable ranges for an error message.
func (s *survey) describe() string {
	var ranges []string
	for _, h := range s.timelines {
		for _, r := range h.ranges() {
			ranges = append(ranges, fmt.Sprintf("%s to %s in run %s", when(r.From), when(r.Through), h.head.id))
		}
	}
	if len(ranges) == 0 {
		return "the archive has no restorable range yet"
	}
	return "restorable: " + strings.Join(ranges, "; ")
}
