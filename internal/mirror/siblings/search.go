package siblings

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/zeoraid/raidstorage/internal/base/progress"
	"github.com/zeoraid/raidstorage/storage"
)

// Search is the state of one search for references to the garbage of a storage. It is not safe for
// concurrent use, and is useless after an error.
type Search struct {
	logs           []*log // the storage itself, and then its siblings
	skipUnreadable bool
	graph
}

// Search finds out which objects of garbage, the result of FindGarbage at through, the siblings reach.
// It returns a [*storage.UnavailableError] if one of them cannot be read (rule K18).
//
// It first assumes that the siblings use all their objects, which takes one pass over each related log.
// Only if that reaches some garbage does it find their candidates, and read the logs again.
func (s *Siblings) Search(ctx context.Context, through storage.TID, garbage []storage.OID) (*Search, error) {
	ctx = progress.WithStep(ctx, nil) // the siblings' finders must not report on the caller's step
	shallow, err := s.trace(ctx, through, garbage, nil)
	if err != nil || !shallow.reachedAny() || shallow.opaque != "" {
		return shallow, err
	}
	return s.trace(ctx, through, garbage, shallow)
}

// MayCollect reports whether a storage that finds and removes its garbage in one step can do so at through,
// which is not after its last transaction. Otherwise it names a sibling that refers to that garbage.
func (s *Siblings) MayCollect(ctx context.Context, finder storage.GarbageFinder, through storage.TID) (ok bool, referrer string, err error) {
	ctx = progress.WithStep(ctx, nil)
	search, err := s.trace(ctx, through, nil, nil)
	if err != nil || !search.related() {
		return err == nil, "", err
	}
	garbage, err := finder.FindGarbage(ctx, through, decideAtOnce)
	if err == nil && len(garbage) > 0 {
		search, err = s.trace(ctx, through, garbage, nil) // without the siblings' candidates, no undo matters
	}
	if err != nil {
		return false, "", err
	}
	for referrer = range search.Kept() {
		return false, referrer, nil
	}
	return search.Unreadable() == "", search.Unreadable(), nil
}

func decideAtOnce(context.Context) error { return nil }

// trace makes one search. The siblings that an earlier one has found to be related get their candidates.
func (s *Siblings) trace(ctx context.Context, through storage.TID, garbage []storage.OID, earlier *Search) (*Search, error) {
	members, err := s.members(ctx)
	if err != nil {
		return nil, err
	}
	search := &Search{skipUnreadable: s.skipUnreadable.Load(), logs: []*log{{member: members[0], floor: through, candidates: garbage}}}
	anyCandidates := false
	for i, m := range members[1:] {
		l := &log{member: m}
		if l.floor, err = m.packHorizon(ctx); err != nil {
			return nil, m.unavailable(ctx, err)
		}
		if earlier != nil && earlier.logs[i+1].related {
			l.candidates = m.findGarbage(ctx, l.floor)
		}
		if len(l.candidates) == 0 { // only its cross-database references matter
			l.read = storage.TID(m.unrelated.Load())
		}
		search.logs, anyCandidates = append(search.logs, l), anyCandidates || len(l.candidates) > 0
	}
	if earlier != nil && !anyCandidates {
		return earlier, ctx.Err()
	}
	search.number(search.logs)
	return search, search.readUntilStable(ctx)
}

// findGarbage returns the candidates of a sibling. It has none if it keeps its garbage, or cannot find it,
// and all its objects then count as used (rule K14).
func (m *member) findGarbage(ctx context.Context, floor storage.TID) []storage.OID {
	finder, err := storage.Can[storage.GarbageFinder](m.storage)
	if err != nil || floor == 0 {
		return nil
	}
	garbage, err := finder.FindGarbage(ctx, floor, decideAtOnce)
	if err != nil {
		return nil
	}
	return garbage
}

// maxRounds bounds readUntilStable. Each round reads only what was committed during the one before.
const maxRounds = 16

// readUntilStable reads the logs, and then their new transactions, until no sibling was packed during a
// round. A reference may move to a log that has been read, and a pack erase its old place (rule K16).
func (s *Search) readUntilStable(ctx context.Context) error {
	before, err := s.horizons(ctx)
	for round := 0; err == nil; round++ {
		if round == maxRounds {
			return &storage.UnavailableError{Err: errors.New("other storages were packed during each search for their references; pack again")}
		}
		if err := s.awaitVotes(ctx); err != nil {
			return err
		}
		if err := s.Update(ctx); err != nil {
			return err
		}
		var after []storage.TID
		if after, err = s.horizons(ctx); err == nil && slices.Equal(before, after) {
			return nil
		}
		before = after
	}
	return err
}

func (s *Search) horizons(ctx context.Context) (all []storage.TID, err error) {
	for _, l := range s.logs[1:] {
		horizon, err := l.packHorizon(ctx)
		if err != nil {
			return nil, l.unavailable(ctx, err)
		}
		all = append(all, horizon)
	}
	return all, nil
}

// Update continues the search with the transactions that were committed since.
func (s *Search) Update(ctx context.Context) error {
	for _, l := range s.logs[1:] {
		if err := s.readLog(ctx, l); err != nil {
			return l.unavailable(ctx, err)
		}
	}
	return s.UpdateOwn(ctx)
}

// UpdateOwn is like [Search.Update] for the transactions of the storage itself.
func (s *Search) UpdateOwn(ctx context.Context) error {
	if s.tracesOwn() {
		if err := s.readLog(ctx, s.logs[0]); err != nil {
			return err
		}
	}
	s.follow(s.logs)
	return nil
}

// Lacks reports whether a transaction of the storage itself may change the result.
func (s *Search) Lacks(tid storage.TID) bool { return s.tracesOwn() && tid > s.logs[0].read }

// tracesOwn reports whether the storage's own references matter. Even those of its other objects do: its
// finder keeps an object that an undo has repeated, without following its revision at the floor.
func (s *Search) tracesOwn() bool {
	return len(s.logs[0].candidates) > 0 && s.related() && s.opaque == ""
}

func (s *Search) related() bool {
	return s.opaque != "" || slices.ContainsFunc(s.logs[1:], func(l *log) bool { return l.related })
}

func (s *Search) reachedAny() bool { return len(s.Kept()) > 0 || s.Unreadable() != "" }

// Garbage returns, in ascending order, the objects that no storage reaches.
func (s *Search) Garbage() (garbage []storage.OID) {
	if s.Unreadable() != "" {
		return nil
	}
	for i, oid := range s.logs[0].candidates {
		if s.referrers[i] == unreached {
			garbage = append(garbage, oid)
		}
	}
	return garbage
}

// Kept counts the objects that were reached, by the storage from which the path to them comes.
func (s *Search) Kept() map[string]int64 {
	counts := make([]int64, len(s.logs)+1)
	for _, r := range s.referrers[:len(s.logs[0].candidates)] {
		counts[r]++
	}
	var kept map[string]int64
	for _, l := range s.logs {
		if n := counts[l.id]; n > 0 {
			if kept == nil {
				kept = make(map[string]int64)
			}
			kept[l.name] = n
		}
	}
	return kept
}

// Unreadable names a storage that uses a record whose references cannot be read, and which may therefore
// refer to anything (rule K18). It returns "" if there is none.
func (s *Search) Unreadable() string {
	for _, l := range s.logs {
		if s.referrers[l.anything()] != unreached {
			return l.name
		}
	}
	return s.opaque
}

// unavailable returns the error for a storage that cannot be searched. It names the way out in its text,
// because a ZEO client can be sent no separate hint.
func (m *member) unavailable(ctx context.Context, cause error) error {
	if ctx.Err() != nil {
		return ctx.Err()
	}
	return &storage.UnavailableError{Err: fmt.Errorf("cannot collect garbage without the references of storage %s: %v; "+
		"repair that storage, or remove only old revisions with zeoraid pack -no-gc", m.name, cause)}
}
