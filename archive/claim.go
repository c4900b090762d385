package archive

// A server that has lost all its state cannot know whether it replaces the archive's owner or is a
// copy of it. An idle owner writes nothing, so the server asks: it stores a claim, and the owner
// stores an objection next to it. No two clocks are compared, and nothing has to be deleted (rule B14).

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/storage"
)

const (
	claimPrefix     = "claims/"
	claimSuffix     = ".claim"
	objectionSuffix = ".objection"
	// unrelatedSuffix follows the id of a run whose mirror has come back with another database.
	unrelatedSuffix = ".unrelated"
	// claimsMarker keeps the directory in existence, because NFS caches a failed lookup for a minute.
	claimsMarker = claimPrefix + "watched"

	maxClaimPoll = 10 * time.Second
	// maxClaimWait outlasts two polls, and a restart or a failover of the owner.
	maxClaimWait = 30 * time.Second
)

// claimPoll returns how often an archiver with the given interval looks for claims.
func claimPoll(interval time.Duration) time.Duration { return min(2*interval, maxClaimPoll) }

// Claim is a request to replace the owner of an archive.
type Claim struct {
	// Mounts is [Config.Mounts] of the owner's last run. It is nil after [Archive.Adopt].
	Mounts []string

	a     *Archive
	key   string // without a suffix
	scope string // an objection whose key starts with it counts
	owner *run
	poll  time.Duration // of the owner
	wait  time.Duration
	runs  []string    // the ids at the time of the claim
	last  storage.TID // the end of the current timeline at that time
}

// NewClaim prepares the replacement of a lost owner, and writes nothing. It returns nil if nothing has
// been archived. It returns [ErrForeign] if the owner's last run lacked [Config.Replaceable], unless
// [Archive.Adopt] has been called since and the owner has not objected to that.
//
// Call [Claim.Ask], restore the latest state, and call [Claim.Adopt] before serving it.
func (a *Archive) NewClaim(ctx context.Context) (*Claim, error) {
	sv, err := a.survey(ctx)
	if err != nil {
		return nil, fmt.Errorf("read archive %s: %w", a.Name(), err)
	}
	if len(sv.timelines) == 0 {
		return nil, nil
	}
	o, err := a.ownership(ctx, sv.runs)
	if err != nil {
		return nil, fmt.Errorf("read archive %s: %w", a.Name(), err)
	}
	var owner *run
	for _, r := range sv.runs {
		if !r.Adopt {
			owner = r
		}
	}
	c := a.newClaim(sv, owner)
	c.wait = min(100*min(c.poll, maxClaimPoll), maxClaimWait)
	if o.adoption == nil || o.adoption.Claimed || o.void {
		c.Mounts = owner.Mounts
		if owner.ClaimPoll <= 0 {
			hint := "if that server is lost for good, run this and start again: " + adoptCommand
			if o.void {
				hint = runningHint
			}
			return nil, newError(ErrForeign, hint, "archive %s was last written by %s, without restore-if-missing, so only an operator can replace that server",
				a.Name(), describeOwner(owner.Source, owner.Host))
		}
	}
	return c, nil
}

// AskOwner waits up to 30 seconds for a sign that the server that last wrote to the archive still runs,
// and returns [ErrForeign] if it does. It leaves the ownership unchanged.
func (a *Archive) AskOwner(ctx context.Context) error {
	_, err := a.askOwner(ctx)
	return err
}

// StakeClaim is like [Archive.AskOwner], but then leaves a claim that names the silent owner's run. Until that owner
// returns and objects, its replacement need not ask again (rule O7).
func (privateAPI) StakeClaim(ctx context.Context, a *Archive) error {
	owner, err := a.askOwner(ctx)
	if owner == nil || err != nil {
		return err
	}
	return a.putBytes(ctx, claimPrefix+owner.id+claimSuffix, []byte("\n"))
}

// askOwner implements AskOwner. It returns the run whose server it has asked, or nil.
func (a *Archive) askOwner(ctx context.Context) (*run, error) {
	sv, err := a.survey(ctx)
	if err != nil {
		return nil, fmt.Errorf("read archive %s: %w", a.Name(), err)
	}
	owner := findOwner(sv.runs).owner
	if owner == nil || len(sv.timelines) == 0 {
		return nil, nil
	}
	c := a.newClaim(sv, owner)
	c.wait = adoptionWait(c.poll)
	defer c.Withdraw(ctx)
	return owner, c.Ask(ctx)
}

// newClaim returns a claim with a random key that does not wait.
func (a *Archive) newClaim(sv *survey, owner *run) *Claim {
	c := &Claim{a: a, key: claimPrefix + randomName(), owner: owner, poll: owner.poll(), last: sv.last()}
	c.scope = c.key
	for _, r := range sv.runs {
		c.runs = append(c.runs, r.id)
	}
	return c
}

// Ask stores the claim, and waits up to 30 seconds for the owner. It returns [ErrForeign] as soon as
// the owner objects or the archive changes. An owner that cannot reach the store goes unnoticed.
func (c *Claim) Ask(ctx context.Context) error {
	if err := c.a.putBytes(ctx, c.key+claimSuffix, []byte("\n")); err != nil {
		return err
	}
	for until := time.Now().Add(c.wait); ; {
		over := !time.Now().Before(until) // the last look starts after the wait
		if err := c.checkObjection(ctx); err != nil {
			return err
		}
		if over {
			return c.checkUnchanged(ctx, "")
		}
		if err := backoff.Sleep(ctx, min(c.poll, time.Second)); err != nil {
			return err
		}
	}
}

// Adopt is like [Archive.Adopt] with an empty id. It returns [ErrForeign] if the owner has objected
// since [Claim.Ask], or if any server has added to the archive since [Archive.NewClaim].
func (c *Claim) Adopt(ctx context.Context) error {
	if err := cmp.Or(c.checkObjection(ctx), c.checkUnchanged(ctx, "")); err != nil {
		return err
	}
	runs, err := c.a.loadRuns(ctx)
	if err != nil {
		return err
	}
	adoption := &run{Adopt: true, Claimed: true}
	if err := c.a.putRun(ctx, adoption, runs); err != nil {
		return err
	}
	return c.checkUnchanged(ctx, adoption.id) // of two concurrent claimants, at least one sees the other
}

// Withdraw deletes the claim. Expiry removes what it cannot delete.
func (c *Claim) Withdraw(ctx context.Context) {
	_ = c.a.store.Delete(ctx, c.key+claimSuffix)
	_ = c.a.store.Delete(ctx, c.key+objectionSuffix)
}

const runningHint = "a copy of a server must not have its <backup> section; a replacement must not start until that server is gone"

// hasObjection reports whether the owner has objected to a claim whose key has the given prefix and,
// before the extension, the given suffix.
func hasObjection(objects []Object, prefix, suffix string) bool {
	return slices.ContainsFunc(objects, func(o Object) bool {
		return strings.HasPrefix(o.Key, prefix) && strings.HasSuffix(o.Key, suffix+objectionSuffix)
	})
}

func (c *Claim) checkObjection(ctx context.Context) error {
	objects, err := c.a.list(ctx, claimPrefix)
	if hasObjection(objects, c.scope, "") {
		return newError(ErrForeign, runningHint, "archive %s belongs to a server that still runs: %s",
			c.a.Name(), describeOwner(c.owner.Source, c.owner.Host))
	}
	return err
}

// checkUnchanged fails if the archive has a new transaction, or a new run other than own.
func (c *Claim) checkUnchanged(ctx context.Context, own string) error {
	sv, err := c.a.survey(ctx)
	if err != nil {
		return fmt.Errorf("read archive %s: %w", c.a.Name(), err)
	}
	if sv.last() != c.last || slices.ContainsFunc(sv.runs, func(r *run) bool { return r.id != own && !slices.Contains(c.runs, r.id) }) {
		return newError(ErrForeign, runningHint, "another server has written to archive %s meanwhile", c.a.Name())
	}
	return nil
}

// WatchClaims objects to each [Claim] until ctx is done, and needs no key. [Archiver.Run] does this
// itself. Call it while the source is in use but cannot be archived.
func (ar *Archiver) WatchClaims(ctx context.Context, source Source) {
	for failed := false; ctx.Err() == nil; _ = backoff.Sleep(ctx, ar.claimPoll) {
		attempt, cancel := deadline.WithTimeout(ctx, maxClaimPoll)
		err := ar.object(attempt, source)
		cancel()
		if err != nil && !failed && ctx.Err() == nil {
			ar.log.Warn("backup cannot answer claims of other servers", "err", err)
		}
		failed = err != nil
	}
}

// object stores an objection to each open claim, if source owns the archive.
func (ar *Archiver) object(ctx context.Context, source Source) error {
	a := &Archive{store: timedStore{ar.store}, documents: &ar.documents} // runs are not encrypted
	objects, err := a.list(ctx, claimPrefix)
	stored := make(map[string]bool)
	for _, o := range objects {
		stored[o.Key] = true
	}
	var open []string
	for _, o := range objects {
		if key, ok := strings.CutSuffix(o.Key, claimSuffix); ok && !stored[key+objectionSuffix] {
			open = append(open, key)
		}
	}
	if len(open) == 0 {
		return err
	}
	runs, err := a.loadRuns(ctx)
	o := findOwner(runs)
	if err != nil || !o.belongsTo(source.ID) {
		return err
	}
	if o.adoption != nil {
		defer signal(ar.contested) // a new run ends the adoption for servers of release 0.4.0 too, which do not ask
	}
	return parallel(ctx, open, func(ctx context.Context, key string) error {
		switch id := strings.TrimPrefix(key, claimPrefix); {
		case o.adoption != nil && id == o.adoption.id:
			ar.log.Warn("backup keeps an archive that was adopted while its owner runs")
		case runNumber(id) == 0 && !strings.HasSuffix(key, claimant(source.ID)): // not left from its own adoption
			ar.log.Warn("backup objects to a claim of another server", "claim", key)
		}
		return a.putBytes(ctx, key+objectionSuffix, []byte("\n"))
	})
}

// staleClaims returns the claims and objections that no restore can still be using, and that say
// nothing about a pending adoption or the current timeline.
func (a *Archive) staleClaims(ctx context.Context, sv *survey) ([]Object, error) {
	objects, err := a.list(ctx, claimPrefix)
	adoption := findOwner(sv.runs).adoption
	return slices.DeleteFunc(objects, func(o Object) bool {
		mayBeInUse := time.Since(o.Modified) < week
		concernsTimeline := o.Key == claimPrefix+sv.timelines[0].head.id+unrelatedSuffix
		concernsAdoption := adoption != nil && strings.HasPrefix(o.Key, claimPrefix+adoption.id)
		return o.Key == claimsMarker || mayBeInUse || concernsTimeline || concernsAdoption
	}), err
}
