package raidstorage

// The backends are opened at a start, all at once. One that makes progress takes as long as
// it takes. One that fails is opened again and again, for Timeouts.Open, as long as the start
// needs it: when a machine boots, disks and other servers may come later. After that time
// nobody is waited for whom the start can do without, such as one that reads a long file as
// its index is lost: its supervisor opens it later. But those in sync are waited for twice
// as long as the others took: after an upgrade all files may be read, and one copy must not have
// to begin anew, and be recovered, for a few seconds.

import (
	"context"
	"slices"
	"time"
)

// openPause is between two attempts to open backends that a start needs.
const openPause = 500 * time.Millisecond

// takesLong is the reason of those that the start did not wait for.
const takesLong = "backend is slow to open; startup did not wait for it"

// openers are the attempts to open backends that are under way.
type openers struct {
	m        *Mirror
	underWay map[*backend]bool
	failed   map[*backend]bool // who has failed at least once
	ended    chan opened
	over     bool // those that are under way are cancelled
}

// opened is how one attempt ended.
type opened struct {
	b       *backend
	session *session
	err     error
}

// open opens the full backends, and those that Force names; who cannot be opened keeps
// the reason. needed tells whom the start would be refused without. It returns those that
// it has not waited for.
func (st *starting) open(parent context.Context, needed func() []*backend) (left []*backend) {
	ctx, cancel := context.WithCancel(parent)
	defer cancel()
	o := &openers{m: st.m, underWay: make(map[*backend]bool), failed: make(map[*backend]bool), ended: make(chan opened)}
	o.begin(ctx)
	o.await(ctx, needed)
	cancel()
	o.over = true
	for b := range o.underWay {
		left = append(left, b)
	}
	for len(o.underWay) > 0 {
		a := <-o.ended
		o.end(a)
		if a.err != nil && parent.Err() == nil {
			st.m.cfg.Logger.Warn(takesLong, "backend", a.b.cfg.Name)
		}
	}
	return left
}

// await waits until all have ended, or only those are left that are not needed any more.
func (o *openers) await(ctx context.Context, needed func() []*backend) {
	timeout := o.m.tuned().Timeouts.Open
	long := time.NewTimer(timeout)
	defer long.Stop()
	isLong, told := false, false
	began, enough := time.Now(), time.Duration(-1) // after which none was away
	until := time.Now().Add(timeout)               // those that fail are opened again
	var again <-chan time.Time
	for {
		away := needed()
		coming := slices.ContainsFunc(away, func(b *backend) bool { return o.underWay[b] })
		switch {
		case len(away) == 0 && len(o.underWay) == 0:
			return
		case len(away) == 0:
			if enough < 0 {
				enough = time.Since(began)
			}
			rest := 2*enough - time.Since(began)
			if isLong && (rest <= 0 || !o.hasInSync()) {
				return
			}
			if isLong {
				isLong = false
				long.Reset(rest)
			}
		case len(away) > 0 && !coming && time.Until(until) <= 0:
			return
		}
		if again == nil && slices.ContainsFunc(away, func(b *backend) bool { return !o.underWay[b] }) {
			if !told {
				o.m.cfg.Logger.Warn("waiting for backends required for startup", "for", timeout, "err", o.m.reasons(away))
			}
			told, again = true, time.After(openPause)
		}
		select {
		case a := <-o.ended:
			if a.err != nil && !o.failed[a.b] {
				until = time.Now().Add(timeout) // it may have waited for what was not there yet
			}
			o.end(a)
		case <-again:
			again = nil
			o.begin(ctx)
		case <-long.C:
			isLong = true
		case <-ctx.Done():
			return
		}
	}
}

// hasInSync tells whether a backend that the record names is being opened.
func (o *openers) hasInSync() bool {
	for b := range o.underWay {
		if b.namedInSync() {
			return true
		}
	}
	return false
}

// begin opens those that are neither open nor being opened.
func (o *openers) begin(ctx context.Context) {
	m := o.m
	for _, snap := range m.snapshots() {
		b := snap.backend
		if snap.session != nil || o.underWay[b] || snap.role.Actual != RoleFull && !slices.Contains(m.cfg.Force, b.cfg.Name) {
			continue
		}
		o.underWay[b] = true
		expecting := m.ledger.current().expecting(ctx, b)
		go func() {
			s, err := b.open(expecting)
			o.ended <- opened{b, s, err}
		}()
	}
}

// end notes how an attempt ended.
func (o *openers) end(a opened) {
	delete(o.underWay, a.b)
	if a.err == nil {
		a.b.attach(a.session, notOpened) // the mirror cannot close before Open returns
		return
	}
	o.failed[a.b] = true
	if o.over {
		a.b.setReason(takesLong)
		return
	}
	a.b.setReason(a.err.Error())
	a.b.faults.Add(1)
}

// namedInSync tells whether the record names b.
func (b *backend) namedInSync() bool {
	return slices.Contains(b.m.ledger.current().InSync, b.cfg.Name) && b.snapshot().role.Actual == RoleFull
}

// awaited returns those that are not open yet, if fewer than enough of those in sync are.
func (st *starting) awaited(enough int) (away []*backend) {
	m := st.m
	there, forced := 0, m.ledger.current().Epoch > 0 && st.obeysForce()
	for _, snap := range m.snapshots() {
		b := snap.backend
		needed := m.ledger.current().Epoch == 0 && snap.role.Actual == RoleFull && !b.notForced() ||
			b.namedInSync()
		if forced {
			needed = !b.notForced()
		}
		switch {
		case !needed:
		case snap.session == nil:
			away = append(away, b)
		default:
			there++
		}
	}
	if m.ledger.current().Epoch > 0 && !forced && there >= enough {
		return nil
	}
	return away
}
