package archive

// An adoption is only an offer: the operator may have pasted the command on a staging copy. The next
// mirror therefore asks the previous owner with a claim, which every archiver answers. The key of such
// a claim names the adoption and the mirror, so that the objection itself is the memory of both: the
// adoption is void, and the mirror is a copy (rules B4, O7).

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage/internal/replica/compare"
)

const (
	// maxFormer is how many earlier owners a run records.
	maxFormer = 16
	// claimedFor is how long an adoption that a [Claim] has made needs no further question.
	claimedFor = time.Minute
)

var errAwaitsOwner = errors.New("the archiver is waiting for the previous owner to object to the adoption")

// Ownership describes the mirrors that have written to an archive. Its strings are text from the archive.
type Ownership struct {
	ID, Host string   // the [Source] of the newest run
	Former   []string // the ids of the most recent earlier owners
	Adopted  bool     // an adoption is pending, and the owner has not objected to it
}

// Replaced reports whether the mirror with the given id has been succeeded by another.
func (o Ownership) Replaced(id string) bool { return o.ID != "" && slices.Contains(o.Former, id) }

// Ownership returns the owners of the archive. It lists no data, and writes nothing.
func (a *Archive) Ownership(ctx context.Context) (Ownership, error) {
	var o ownership
	runs, err := a.loadRuns(ctx)
	if err == nil {
		o, err = a.ownership(ctx, runs)
	}
	if err != nil {
		return Ownership{}, fmt.Errorf("read archive %s: %w", a.Name(), err)
	}
	result := Ownership{Adopted: o.adoption != nil && !o.void || o.owner != nil && o.owner.Adopt}
	for _, r := range runs {
		if !r.unknown && !r.Adopt {
			result.ID, result.Host = r.Source, r.Host
		}
	}
	result.Former = formerOwners(runs, result.ID)
	return result, nil
}

// ownership is what the runs and the claims say about the owner.
type ownership struct {
	owner    *run // the newest run or adoption for a given id; nil if there is none
	adoption *run // the newest adoption for any source, if it follows owner
	void     bool // the owner was running after that adoption
	claims   []Object
}

// findOwner returns the fields of an ownership that the runs determine.
func findOwner(runs []*run) (o ownership) {
	for _, r := range runs {
		switch {
		case r.unknown:
		case r.Adopt && r.Source == "":
			o.adoption = r
		default:
			o.owner, o.adoption = r, nil
		}
	}
	return o
}

func (o ownership) belongsTo(id string) bool { return o.owner == nil || o.owner.Source == id }

// isSilent reports whether the owner has left the claim of a restore unanswered; see StakeClaim.
func (o ownership) isSilent() bool {
	has := func(suffix string) bool {
		return slices.ContainsFunc(o.claims, func(c Object) bool { return c.Key == claimPrefix+o.owner.id+suffix })
	}
	return has(claimSuffix) && !has(objectionSuffix)
}

func (a *Archive) ownership(ctx context.Context, runs []*run) (o ownership, err error) {
	o = findOwner(runs)
	if o.claims, err = a.list(ctx, claimPrefix); err == nil && o.adoption != nil && o.owner != nil {
		// An owner of release 0.4.0 may answer no claims, but its uploads show it too.
		o.void = hasObjection(o.claims, claimPrefix+o.adoption.id, "") || o.owner.uploadedAfter(o.adoption)
	}
	return o, err
}

// formerOwners returns the ids other than id that have written runs, oldest first. Each run repeats
// them, because a replaced server can return after its own runs have expired.
func formerOwners(runs []*run, id string) (ids []string) {
	for _, r := range runs {
		if r.unknown || r.Adopt {
			continue
		}
		for _, other := range append(slices.Clip(r.Former), r.Source) {
			if other != id && other != "" {
				ids = append(slices.DeleteFunc(ids, func(s string) bool { return s == other }), other)
			}
		}
		ids = ids[max(0, len(ids)-maxFormer):]
	}
	return ids
}

// claimant returns the end of the keys of the claims of the source with the given id.
func claimant(id string) string {
	sum := sha256.Sum256([]byte(id))
	return fmt.Sprintf("-%x", sum[:8])
}

// adoptionWait returns how long a mirror waits for an owner that looks for claims every poll. It is
// less than a [Claim] waits if poll is short, because an operator has declared the owner lost.
func adoptionWait(poll time.Duration) time.Duration {
	poll = min(poll, maxClaimPoll)
	return min(100*poll, 10*time.Second+2*poll)
}

// checkOwner refuses another mirror's archive, and a leader that has been replaced (rule B4). Before
// it accepts an adoption, it waits for an objection of the previous owner (rule O7).
func (s *session) checkOwner(ctx context.Context, sv *survey) error {
	if o := findOwner(sv.runs); o.belongsTo(s.source.ID) {
		if r := o.owner; r != nil && o.adoption == nil && s.source.Term != 0 && r.Term > s.source.Term {
			if err := s.judgeEarlierTerm(ctx, sv); err != nil {
				return err
			}
			return newError(ErrForeign, "if the cluster's terms have been reset, run: "+adoptCommand,
				"archive %s has been written by host %q in term %d, which is later than term %d", s.a.Name(), r.Host, r.Term, s.source.Term)
		}
		return nil
	}
	o, err := s.a.ownership(ctx, sv.runs)
	if err != nil {
		return err
	}
	refuse := func(hint, detail string) error {
		s.refused = true
		return newError(ErrForeign, hint, "archive %s has another owner: it belongs to %s, and this is %s%s",
			s.a.Name(), describeOwner(o.owner.Source, o.owner.Host), describeOwner(s.source.ID, s.source.Host), detail)
	}
	last := sv.last()
	found, _, err := compare.FirstFrom(ctx, s.source.Storage, last, last)
	if err != nil {
		return err
	}
	current, offered := found == last, o.adoption != nil && !o.void
	former := slices.Contains(formerOwners(sv.runs, o.owner.Source), s.source.ID)
	// A copy that is left running must not take an adoption that is meant for the owner's replacement.
	ranBesideOwner := s.source.ID != "" && !former && hasObjection(o.claims, "", claimant(s.source.ID))
	mayBeReplacement := offered && current && !s.isCopy
	if ranBesideOwner && !mayBeReplacement {
		s.isCopy = true
		return refuse(copyHint, ", which has been running beside the owner")
	}
	if !offered && !former {
		s.announce(ctx, o)
	}
	relation := Current
	if offered || !current {
		if relation, err = s.checkLineage(ctx, sv); err != nil {
			return err
		}
	}
	if former {
		if err := s.judgeReplaced(ctx, sv, current); err != nil {
			return err
		}
	}
	switch {
	case offered:
		s.answered() // commits must not wait for the previous owner
		if err = s.askOwner(ctx, sv, o, current); err == nil && relation == Behind {
			s.log.Warn("backup adopts an archive that has later transactions", "archived", last, "run", sv.timelines[0].head.id,
				"hint", "they stay restorable from that run until it expires")
		}
		return err
	case former:
		return refuse(replacedHint, ", which it has replaced")
	case relation == Behind:
		return refuse(behindHint(last), "")
	}
	return refuse(lostOwnerHint, "")
}

// announce stores a claim for a refused mirror, and does not wait for the answer. If the owner objects,
// the mirror stops advising an adoption.
func (s *session) announce(ctx context.Context, o ownership) {
	own := claimant(s.source.ID) + claimSuffix
	isOwn := func(c Object) bool { return strings.HasSuffix(c.Key, own) }
	if s.source.ID != "" && !s.source.pipelined && !slices.ContainsFunc(o.claims, isOwn) {
		_ = s.a.putBytes(ctx, claimPrefix+o.owner.id+own, []byte("\n")) // the next attempt repeats it
	}
}

// askOwner returns nil if the previous owner does not object to the pending adoption.
func (s *session) askOwner(ctx context.Context, sv *survey, o ownership, current bool) error {
	poll := o.owner.poll()
	if poll == 0 && o.owner.Source != "" && !s.source.pipelined { // it may be a server of release 0.4.0, which uploads
		poll = s.claimPoll
	}
	// The restore has asked already, and its server has not been refused before.
	justClaimed := o.adoption.Claimed && time.Since(o.adoption.Started).Abs() < claimedFor
	asked := (justClaimed || o.isSilent()) && current && !s.refused
	if poll <= 0 || asked {
		return nil
	}
	c := s.a.newClaim(sv, o.owner)
	c.scope = claimPrefix + o.adoption.id
	c.key, c.poll, c.wait = c.scope+claimant(s.source.ID), poll, adoptionWait(poll)
	waiting := fmt.Errorf("%w; archiving begins %v after the first attempt, even across restarts", errAwaitsOwner, c.wait)
	if stored, ok := storedAt(o.claims, c.key); ok { // by an earlier start, which may never stay for the whole wait
		c.wait -= min(s.a.since(ctx, stored), c.wait)
	}
	s.log.Info("backup asks whether the archive's previous owner still runs", "host", cmp.Or(o.owner.Host, "unknown"), "wait", c.wait)
	s.state.update(func(st *state) { st.failures[taskLog], st.awaitsOwner = nil, waiting })
	defer s.state.update(func(st *state) { st.awaitsOwner = nil })
	err := c.Ask(ctx)
	if ctx.Err() != nil && errors.Is(err, ctx.Err()) {
		return fmt.Errorf("%w: %w", waiting, err)
	}
	return err
}

// storedAt returns when the claim with the given key was stored, by the store's clock.
func storedAt(claims []Object, key string) (time.Time, bool) {
	i := slices.IndexFunc(claims, func(c Object) bool { return c.Key == key+claimSuffix })
	if i < 0 {
		return time.Time{}, false
	}
	return claims[i].Modified, true
}

// since returns how long ago the store's clock showed stored, or 0 if that is unknown. The local clock
// may differ from the store's, so it reads the latter from a temporary claim.
func (a *Archive) since(ctx context.Context, stored time.Time) time.Duration {
	probe := &Claim{a: a, key: claimPrefix + randomName()}
	defer probe.Withdraw(ctx)
	if err := a.putBytes(ctx, probe.key+claimSuffix, []byte("\n")); err != nil {
		return 0
	}
	claims, err := a.list(ctx, claimPrefix)
	now, ok := storedAt(claims, probe.key)
	if err != nil || !ok {
		return 0
	}
	return max(0, now.Sub(stored))
}

func describeOwner(id, host string) string {
	if id == "" {
		return "a file or ZEO server"
	}
	if host == "" {
		return fmt.Sprintf("mirror %q", id)
	}
	return fmt.Sprintf("mirror %q on host %q", id, host)
}
