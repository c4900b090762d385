package restore

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/restoring/decision"
	"github.com/zeoraid/raidstorage/internal/server/restoring/examine"
	"github.com/zeoraid/raidstorage/internal/server/restoring/location"
	"github.com/zeoraid/raidstorage/internal/server/restoring/transfer"
	"github.com/zeoraid/raidstorage/storage"
)

const (
	// answerTimeout is how long a running server may leave a decision untouched. It outlasts a refounding.
	answerTimeout = time.Minute
	// goneTimeout outlasts the moment in which a server that reopens holds no lock.
	goneTimeout  = 10 * time.Second
	pollInterval = 100 * time.Millisecond
)

// Run stages the data, and stores and returns the decision. For an empty plan, it withdraws any earlier decision, and
// returns nil. job supplies the options and callbacks of the copies, and step announces what takes time.
func (p *Plan) Run(ctx context.Context, job transfer.Job, step func(string)) (*decision.Decision, error) {
	p.Close() // the copies need the memory
	lock, err := p.dir.Lock(ctx)
	if err != nil {
		return nil, err
	}
	defer lock.Close()
	if changed, err := p.hasDecisionChanged(); err != nil {
		return nil, err
	} else if changed {
		return nil, location.Refuse("repeat the command", "another restore has made progress since the preview")
	}
	if d, _ := p.dir.Load(); p.isTakenOut(d) { // hasDecisionChanged has reported any error
		return nil, p.checkTakenOut(d)
	}
	if !p.Running && p.continuesEarlier() && len(p.restored()) == 0 {
		// A new decision would also give up what other hosts have committed since (rule O2).
		p.Earlier.Problem = ""
		p.Earlier.User, p.Earlier.SudoUser = p.user, p.sudoUser
		return p.Earlier, p.dir.Save(p.Earlier)
	}
	if err := p.askOwners(ctx, step); err != nil {
		return nil, err
	}
	if p.Earlier.Active() && slices.ContainsFunc(p.restored(), func(m *Mirror) bool { return p.Earlier.Choice(m.Name) != nil }) {
		replaced := *p.Earlier // suspend it, so that it does not resume without its staged data
		replaced.State, replaced.Problem = decision.Suspended, "the command that was to replace it did not finish"
		if err := p.dir.Save(&replaced); err != nil {
			return nil, err
		}
	}
	d := &decision.Decision{ID: rand.Text(), State: decision.Pending, Command: p.With(), Refound: p.Refound, Choices: p.Carried}
	for _, m := range p.Mirrors {
		if d.Choice(m.Name) != nil {
			continue
		}
		if err := p.stage(ctx, m, job, step); err != nil {
			if others := p.offerOtherSites(m); others != "" && ctx.Err() == nil {
				job.Warn(others)
			}
			return nil, fmt.Errorf("mirror %s: %w", m.Name, err)
		}
		if m.Chosen != nil {
			d.Choices = append(d.Choices, m.Choice)
		}
	}
	if p.Empty() {
		return nil, p.dir.Save(nil)
	}
	if err := p.recheck(ctx, d); err != nil {
		return nil, err
	}
	d.Stored = time.Now()
	d.User, d.SudoUser = p.user, p.sudoUser
	d.Through = storage.TIDFromTime(d.Stored)
	for _, m := range p.Mirrors {
		d.Through = max(d.Through, m.newestTID(), m.record.Last.TID) // tids can be ahead of the clock
	}
	if err := p.resume(ctx, d); err != nil {
		return nil, err
	}
	return d, p.dir.Save(d)
}

// owns reports whether m is the mirror that has last written to a.
func (p *Plan) owns(ctx context.Context, m *Mirror, a *archive.Archive) bool {
	id := p.mirrorID(m)
	owner, err := examine.Ask(ctx, a.Ownership)
	return err == nil && owner.ID == id
}

// askOwners refuses to replace a server that still writes to an archive (rule O7).
func (p *Plan) askOwners(ctx context.Context, step func(string)) error {
	asked := make(map[*archive.Archive]*Mirror)
	for _, m := range p.restored() {
		for _, s := range m.adoptedBackups() {
			m.Choice.Adopt = append(m.Choice.Adopt, s.Name)
			if !p.owns(ctx, m, s.archive) {
				asked[s.archive] = m
			}
		}
	}
	if len(asked) > 0 {
		step("checking for up to 30 s that no other server uses the backups")
	}
	group, ctx := errgroup.WithContext(ctx)
	for a, m := range asked {
		group.Go(func() error {
			err := opening.Private[*archive.Archiver]().StakeClaim(ctx, a)
			// The mirror itself answers if it has completed an adoption meanwhile.
			if errors.Is(err, archive.ErrForeign) && !p.owns(ctx, m, a) {
				return err
			}
			return ctx.Err() // a full or read-only archive blocks no restore, and the mirror asks again
		})
	}
	err := group.Wait()
	if errors.Is(err, archive.ErrForeign) && slices.ContainsFunc(p.peers, func(v *peer) bool { return v.Quorum }) {
		return location.Refuse("if that is this cluster's new leader, repeat the command in a minute; to replace another server, stop it first; a copy of a cluster must not have its <backup> section", "%v", err)
	}
	if errors.Is(err, archive.ErrForeign) {
		return location.Refuse("a copy of a server must not have its <backup> section, and a rehearsal needs a read-only archive; only to replace that server, even on this machine, stop it and repeat the command", "%v", err)
	}
	return err
}

// Await waits while a server works on d, and returns its last state.
func (p *Plan) Await(ctx context.Context, d *decision.Decision) (*decision.Decision, error) {
	if !p.Running && p.lockedDir() == "" {
		return d, nil
	}
	lastBusy, lastAlive := time.Now(), time.Now()
	for time.Since(lastBusy) < answerTimeout && time.Since(lastAlive) < goneTimeout {
		if err := backoff.Sleep(ctx, pollInterval); err != nil {
			return d, err
		}
		lock, err := p.dir.Lock(ctx)
		if errors.Is(err, decision.ErrBusy) {
			lastBusy, lastAlive = time.Now(), time.Now()
			continue
		} else if err != nil {
			return d, err
		}
		stored, err := p.dir.Load()
		// Call lockedDir under the decision's lock. It takes the server's lock for a moment, and a standalone server needs
		// to take that lock only while it holds the decision's lock.
		if p.Config.Cluster != nil || p.lockedDir() != "" {
			lastAlive = time.Now()
		}
		lock.Close()
		switch {
		case err != nil:
			return d, err
		case stored == nil || stored.ID != d.ID:
			return d, errors.New("another restore has replaced this one")
		case stored.State == decision.Applied:
			p.awaitListeners(ctx)
			return stored, nil
		case !stored.Active() || stored.Problem != "":
			return stored, nil
		}
		d = stored
	}
	return d, nil
}

// awaitListeners waits until a standalone server listens again. The server records the restore as applied before it
// listens, and the operator's next command must reach it.
func (p *Plan) awaitListeners(ctx context.Context) {
	addresses := slices.Clone(p.Config.Server.Addresses)
	if admin := p.Config.Admin.Address; admin != nil {
		addresses = append(addresses, *admin)
	}
	isDone := func(a config.Address) bool {
		anyPort := a.Network() == "tcp" && a.Port == 0
		return anyPort || isListening(ctx, []config.Address{a})
	}
	for start := time.Now(); p.Config.Cluster == nil && time.Since(start) < goneTimeout; {
		if addresses = slices.DeleteFunc(addresses, isDone); len(addresses) == 0 {
			return
		}
		if backoff.Sleep(ctx, pollInterval) != nil {
			return
		}
	}
}
