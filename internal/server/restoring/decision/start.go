package decision

// A decision is applied in these steps, while no client of its mirrors is served:
//
//  1. Check it against the backends, and suspend it if clients have committed since (rule O2).
//  2. Raise the barrier. From now on, no host begins to serve until step 6 (rule O3).
//  3. Bring each chosen backend to the chosen history, and save what that removes.
//  4. Open the mirrors by a forced start.
//  5. Record that the decision is applied (rule O1).
//  6. Remove the barrier.
//
// A crash before step 2 leaves the old state. After it, the next start repeats the steps, which is harmless
// because no client can have committed. While none of its mirrors is configured, the barrier stays up, and the
// other mirrors are served.

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
)

// Barriers stores the barrier where every host that could serve finds it.
type Barriers interface {
	Barrier(context.Context) (Barrier, error)
	SetBarrier(context.Context, Barrier) error
}

// Site is a server that has the exclusive use of its mirrors. The mirrors of the decision are closed.
type Site interface {
	Barriers
	Save(*Decision) error
	// Has reports whether the configuration has the named mirror, even under a new name.
	Has(mirror string) bool
	// Check returns an [*Objection] if d must not be applied. resumed means that its barrier is up, so the
	// backends may have been changed for it. Check may raise d.Through and Choice.Seen.
	Check(ctx context.Context, d *Decision, resumed bool) error
	// Prepare is step 3 for one mirror. It is repeatable.
	Prepare(context.Context, *Decision, Choice) error
	// Open opens all closed mirrors, those of d by force. d may be nil.
	Open(ctx context.Context, d *Decision) error
}

// Objection is a reason to suspend a decision.
type Objection struct{ Reason string }

func (o *Objection) Error() string { return o.Reason }

// UnfinishedError reports a start that has failed while the barrier of Mirrors is up.
type UnfinishedError struct {
	Mirrors []string
	cause   error
}

func (e *UnfinishedError) Error() string { return e.cause.Error() }
func (e *UnfinishedError) Unwrap() error { return e.cause }

// Start opens the mirrors of a host, and first applies d if that is active. Clients may be served only if it
// returns nil. host is empty outside a cluster.
func Start(ctx context.Context, site Site, host string, d *Decision) error {
	barrier, err := site.Barrier(ctx)
	if err != nil {
		return fmt.Errorf("look for an unfinished restore: %w", err)
	}
	ownsBarrier := d != nil && barrier.ID == d.ID
	isTakenOut := len(barrier.Mirrors) > 0 && !slices.ContainsFunc(barrier.Mirrors, site.Has)
	// A standalone server keeps the decision until its mirrors are configured again. A host of a cluster must suspend the
	// decision instead, because an active decision keeps the other hosts from leading.
	awaitsMirrors := isTakenOut && ownsBarrier && host == ""
	if d.Active() && !awaitsMirrors {
		err := site.Check(ctx, d, ownsBarrier)
		if err == nil {
			err = barrier.checkSuccessor(host, d)
		}
		objection, objected := errors.AsType[*Objection](err)
		if err == nil {
			return apply(ctx, site, host, d)
		} else if !objected {
			return err
		}
		d.State, d.Problem = Suspended, objection.Reason
		if err := site.Save(d); err != nil {
			return err
		}
	}
	if ownsBarrier && d.State == Applied {
		err = site.SetBarrier(ctx, Barrier{})
	} else if barrier.ID != "" && !isTakenOut {
		err = &UnfinishedError{barrier.Mirrors, barrier.refusal(host)}
	}
	if err != nil {
		return err
	}
	return site.Open(ctx, nil)
}

func apply(ctx context.Context, site Site, host string, d *Decision) error {
	d.State, d.Problem = Begun, ""
	if err := site.Save(d); err != nil {
		return err
	}
	barrier := Barrier{ID: d.ID, Host: host, Command: d.Command, Newest: d.wantsNewest()}
	for _, c := range d.Choices {
		barrier.Mirrors = append(barrier.Mirrors, c.Mirror)
	}
	err := site.SetBarrier(ctx, barrier)
	for i := 0; err == nil && i < len(d.Choices); i++ {
		err = site.Prepare(ctx, d, d.Choices[i])
	}
	if err == nil {
		err = site.Open(ctx, d)
	}
	if err != nil {
		d.Problem = err.Error()
		err = fmt.Errorf("%w\nThe restore is unfinished. Correct the cause, or choose other data with: %s", err, d.Command)
		return &UnfinishedError{barrier.Mirrors, errors.Join(err, site.Save(d))}
	}
	d.State = Applied
	if err := site.Save(d); err != nil {
		return err
	}
	return site.SetBarrier(ctx, Barrier{})
}

// checkSuccessor returns an [*Objection] if d cannot complete or replace the unfinished restore that has raised b.
func (b Barrier) checkSuccessor(host string, d *Decision) error {
	isOmitted := func(mirror string) bool { return d.Choice(mirror) == nil }
	if slices.ContainsFunc(b.Mirrors, isOmitted) {
		return &Objection{"it omits a mirror of an unfinished restore, which covers " + strings.Join(b.Mirrors, ", ")}
	}
	restoresSelectedData := b.ID != "" && !b.Newest
	if restoresSelectedData && d.wantsNewest() {
		return &Objection{"the newest history may be half restored; " + b.refusal(host).Error()}
	}
	return nil
}

func (b Barrier) refusal(host string) error {
	if b.Host == host {
		return fmt.Errorf("a restore is unfinished; %s", Advice("to preview its completion", host, b.Command))
	}
	command := strings.Replace(b.Command, " -host "+b.Host, " -host "+host, 1)
	return fmt.Errorf("host %s has not finished a restore; start it or, if it is lost, run on host %s: %s", b.Host, host, command)
}
