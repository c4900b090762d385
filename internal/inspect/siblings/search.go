package siblings

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/base/progress"
	"github.com/zeoraid/raidstorage/storage"
)

// unreadableAdvice is [Unknown.Advice] for a storage with a record whose references cannot be parsed.
const unreadableAdvice = "its records are encrypted, damaged or not pickles; if it belongs to another site, declare both in <site> sections; " +
	"otherwise, if it does not refer to this storage, set pack-gc true on all files of this storage"

// Unknown is a storage that may refer to anything, because it cannot be searched (rule K18).
type Unknown struct {
	Storage string
	Advice  string // the cause and the remedy
	failed  bool   // it has returned an error, and is neither encrypted nor absent
	absent  bool   // it has left the configuration, or has lost its history
}

func (u *Unknown) Error() string { return describeUnknown(u.Storage, u.Advice) }

// Search is the state of one search for references to the garbage of a storage. It is not safe for
// concurrent use, and is useless after an error.
type Search struct {
	round          *round
	logs           []*log // the storage itself, and then its siblings
	skipUnreadable bool
	unknown        *Unknown // it ends the search
	doubt          string   // the advice about an uncertain reference to a candidate
	referrer       string   // a sibling with a reference that can mean the storage
	graph
}

// Search finds out which objects of garbage, the result of FindGarbage at through, the siblings reach.
// If one of them is [Unknown], it reaches all.
//
// It first assumes that the siblings use all their objects, which takes one pass over each related log.
// Only if that reaches some garbage does it find their candidates, and read the logs again.
func (s *Siblings) Search(ctx context.Context, through storage.TID, garbage []storage.OID) (*Search, error) {
	return s.search(ctx, through, garbage, func(r *round, ctx context.Context) error {
		if err := r.prepare(ctx); err != nil {
			return err
		}
		return r.checkNoneElsewhere(ctx)
	})
}

// search implements Search. It begins with prepare, whose [*Unknown] ends it.
func (s *Siblings) search(
	ctx context.Context, through storage.TID, garbage []storage.OID, prepare func(*round, context.Context) error,
) (*Search, error) {
	ctx = progress.WithStep(ctx, nil) // the siblings' finders must not report on the caller's step
	r, err := s.newRound(ctx)
	if err != nil {
		return nil, err
	}
	if err := prepare(r, ctx); err != nil {
		search := new(Search)
		return search, search.absorb(err)
	}
	shallow, err := r.trace(ctx, through, garbage, nil)
	if err != nil || shallow.Outcome().IsComplete() || shallow.unknown != nil {
		return shallow, err
	}
	return r.trace(ctx, through, garbage, shallow)
}

// SearchAtOnce serves a storage that finds and removes its garbage in one step. It may do so at through, which
// is not after its last transaction, if the outcome is complete.
func (s *Siblings) SearchAtOnce(ctx context.Context, finder storage.GarbageFinder, through storage.TID) (Outcome, error) {
	ctx = progress.WithStep(ctx, nil)
	search, err := s.Search(ctx, through, nil)
	if err != nil {
		return Outcome{}, err
	}
	if search.unknown != nil || !search.related() {
		return search.Outcome(), nil
	}
	garbage, err := finder.FindGarbage(ctx, through, decideAtOnce)
	if err == nil && len(garbage) > 0 {
		search, err = search.round.trace(ctx, through, garbage, nil) // without the siblings' candidates, no undo matters
	}
	if err != nil {
		return Outcome{}, err
	}
	return search.Outcome(), nil
}

// AnyReferrer serves a mirror none of whose in-sync backends can list its garbage. It names a storage that may
// refer to the mirror, or returns "" if there is none. It fails if a storage has failed or is absent. s may be nil.
func (s *Siblings) AnyReferrer(ctx context.Context) (string, error) {
	if !s.Any() {
		return "", nil
	}
	search, err := s.search(ctx, 0, nil, (*round).prepare) // only packs in files heed other servers
	if err != nil {
		return "", err
	}
	if u := search.Unknown(); u != nil && (u.failed || u.absent) {
		return "", &storage.UnavailableError{Err: u}
	}
	return cmp.Or(search.Outcome().Unreadable, search.referrer), nil
}

func decideAtOnce(context.Context) error { return nil }

// prepare completes the surveys, and checks that no referrer is absent. The storages of other sites are surveyed
// too, because a line may be in the wrong section, but their failures are ignored.
func (r *round) prepare(ctx context.Context) error {
	for _, m := range r.members {
		if isIrrelevant := m == r.own && !r.sites.Declared(m.name); isIrrelevant || len(r.members) == 1 {
			continue
		}
		if isEssential := r.needs(m) && len(r.siblingsOf(r.own)) > 0; !isEssential {
			_ = r.tryUpdate(ctx, m)
			continue
		}
		if r.sites.Declared(m.name) { // the first reference under a name may be in flight
			if err := awaitVotes(ctx, m); err != nil {
				return err
			}
		}
		if err := r.update(ctx, m); err != nil {
			return m.unavailable(ctx, err)
		}
	}
	r.updateWitnesses(ctx)
	r.reportMistakes()
	for _, m := range r.members {
		if r.needs(m) {
			r.saveSurveys(ctx, m)
		}
	}
	for _, m := range r.siblingsOf(r.own) {
		if m.notebook() == nil {
			continue
		}
		// This must precede the pack, after which m could no longer see that the storage has lost its history.
		if absent, err := r.remember(ctx, m); absent != nil || err != nil {
			r.lacking = append(r.lacking, m)
		}
	}
	absent, err := r.remember(ctx, r.own)
	switch {
	case errtype.Is[*Unknown](err), ctx.Err() != nil:
		return cmp.Or(ctx.Err(), err)
	case err != nil:
		return &Unknown{Storage: r.own.name, failed: true, Advice: fmt.Sprintf("the list of its referrers is unavailable: %v; "+
			"if that file is damaged, delete it while all storages are present", err)}
	case absent != nil:
		return absent
	}
	return nil
}

// absorb ends the search without an error if err is an [*Unknown].
func (s *Search) absorb(err error) error {
	if unknown, ok := errors.AsType[*Unknown](err); ok {
		s.unknown, err = unknown, nil
	}
	return err
}

// trace makes one search. The siblings that an earlier one has found to be related get their candidates.
func (r *round) trace(ctx context.Context, through storage.TID, garbage []storage.OID, earlier *Search) (_ *Search, err error) {
	own, siblings := &log{member: r.own, resolve: r.resolver(r.own), floor: through, candidates: garbage}, r.siblingsOf(r.own)
	search := &Search{round: r, skipUnreadable: r.own.view.skipUnreadable.Load(), logs: []*log{own}}
	isUnread := func(m *member) bool { return m != r.own && !slices.Contains(siblings, m) }
	anyCandidates := false
	for i, m := range siblings {
		l := &log{member: m, resolve: r.resolver(m)}
		if l.floor, err = m.packHorizon(ctx); err != nil {
			return search, search.absorb(m.unavailable(ctx, err))
		}
		// A storage that is absent, not read or on another server may use any object of a sibling.
		knowsAllUses := !slices.Contains(r.lacking, m) && !r.mayReferElsewhere(m) && !slices.ContainsFunc(r.siblingsOf(m), isUnread)
		if earlier != nil && earlier.logs[i+1].related && knowsAllUses {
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
	if len(siblings) == 0 {
		return search, nil
	}
	return search, search.absorb(search.readUntilStable(ctx, append(siblings, r.own)))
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
func (s *Search) readUntilStable(ctx context.Context, members []*member) error {
	before, err := s.horizons(ctx)
	for round := 0; err == nil; round++ {
		if round == maxRounds {
			return &storage.UnavailableError{Err: errors.New("other storages were packed during each search for their references; pack again")}
		}
		if err := awaitVotes(ctx, members...); err != nil {
			return err
		}
		if err := s.Update(ctx); err != nil || s.unknown != nil {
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
	for i := 1; i < len(s.logs) && s.unknown == nil; i++ {
		if err := s.readLog(ctx, s.logs[i]); err != nil {
			return s.absorb(s.logs[i].unavailable(ctx, err))
		}
	}
	return s.UpdateOwn(ctx)
}

// UpdateOwn is like [Search.Update] for the transactions of the storage itself.
func (s *Search) UpdateOwn(ctx context.Context) error {
	if s.unknown != nil {
		return nil
	}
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
	return s.unknown == nil && len(s.logs[0].candidates) > 0 && s.related()
}

func (s *Search) related() bool {
	return slices.ContainsFunc(s.logs[1:], func(l *log) bool { return l.related })
}

// Garbage returns, in ascending order, the objects that no storage reaches.
func (s *Search) Garbage() (garbage []storage.OID) {
	if s.Unknown() != nil {
		return nil
	}
	for i, oid := range s.logs[0].candidates {
		if s.referrers[i] == unreached {
			garbage = append(garbage, oid)
		}
	}
	return garbage
}

// kept counts the objects that were reached, by the storage from which the path to them comes.
func (s *Search) kept() map[string]int64 {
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

// Unknown returns a storage that cannot be searched, or that uses a record whose references cannot be parsed.
// It returns nil if there is none.
func (s *Search) Unknown() *Unknown {
	if s.unknown != nil {
		return s.unknown
	}
	for _, l := range s.logs {
		if s.referrers[l.anything()] != unreached {
			return &Unknown{Storage: l.name, Advice: unreadableAdvice}
		}
	}
	return nil
}

// Outcome describes what the search has reached so far.
func (s *Search) Outcome() (o Outcome) {
	if s.unknown == nil {
		o.Kept = s.kept()
	}
	if u := s.Unknown(); u != nil {
		o.Unreadable, o.Advice = u.Storage, u.Advice
	} else if len(o.Kept) > 0 {
		o.Advice = s.doubt
	}
	return o
}

// unavailable returns the [*Unknown] for a storage that has failed, or the error of ctx.
func (m *member) unavailable(ctx context.Context, cause error) error {
	if ctx.Err() != nil {
		return ctx.Err()
	}
	return &Unknown{
		Storage: m.name,
		failed:  true,
		Advice:  fmt.Sprintf("it cannot be searched: %v; repair it, or, if it belongs to another site, declare both in <site> sections", cause),
	}
}
