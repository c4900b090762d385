package raidstorage

// Spares. A full backend that is out of sync for longer than Config.SpareAfter is
// replaced by a spare (the spare's supervisor does this):
//
//	claim    the full one that is out for longest, and that no other spare has claimed
//	recover  the spare, as any backend; it is given up when the full one comes back
//	swap     with the commit slot held, and if the full one is still out: one change of
//	         the record makes the spare full and in sync, and the other one a spare
//
// One that an operator has disabled is not replaced, nor one that is being recovered.
// Crash points: before the change of the record the spare is a spare, with a beginning of
// the log; after it the roles are exchanged. Either way they stay over a restart.

import (
	"context"
	"errors"
	"time"
)

// errNotNeeded ends the recovery of a spare whose full one is back.
var errNotNeeded = errors.New("spare is no longer needed")

// spare makes one step for b. again is when to look next, 0 if something has to happen
// first.
func (b *backend) spare() (again time.Duration, err error) {
	m := b.m
	out, again := b.claim()
	if out == nil {
		b.becomeStandby()
		return again, b.close()
	}
	defer func() { b.unclaim(err) }()
	m.cfg.Logger.Warn("activating spare", "backend", b.cfg.Name, "instead", out.cfg.Name)
	err = b.recover(m.ctx, RecoverOptions{}, entry{promotes: true, instead: out})
	if errors.Is(err, errNotNeeded) {
		m.cfg.Logger.Info("spare is no longer needed", "backend", b.cfg.Name, "instead", out.cfg.Name)
		b.becomeStandby()
		return 0, nil
	}
	if err != nil && !m.closing() {
		m.cfg.Logger.Warn("cannot activate spare", "backend", b.cfg.Name, "instead", out.cfg.Name, "err", err)
	}
	return 0, err
}

// stillNeeded returns errNotNeeded if the recovery is a spare's whose full one is back, or
// is to stay out.
func (r *recovery) stillNeeded() error {
	if r.as.instead == nil {
		return nil
	}
	return r.b.checkClaim(r.as.instead)
}

// standBy makes a spare that was disabled, or that failed, ready again.
func (b *backend) standBy(ctx context.Context, r *recoverRequest) error {
	if b.snapshot().state == StateDisabled {
		return b.enable(ctx, r, func() { b.resetSpare(true) })
	}
	b.resetSpare(false)
	return nil
}
