package raidstorage

// A backend is rewound if its log ends before a transaction that it is known to have held.
// Usually a backup was restored there. The mirror cannot know whether the backup is meant to
// replace the database or only to speed up a resync. It brings the backend up to date, which
// loses nothing, and raises a warning.

import (
	"context"
	"fmt"
	"slices"

	"github.com/zeoraid/raidstorage/internal/compare"
)

// warningOverwritten is the kind of that warning. It ends with the next [Mirror.Recover] of
// the backend, or with the mirror.
const warningOverwritten = "backend-overwritten"

// rewound reports whether a log that ends at end, and is packed up to horizon, is an older
// state of one that had reached a transaction. An empty log is a new disk. A pack outside the
// mirror may have dropped the last transactions as garbage.
func (m Membership) rewound(end, horizon, reached TID) bool {
	return end > 0 && end < reached && (horizon < end || horizon <= m.PackHorizon)
}

// endsEarly returns why c is incomplete if it ends before closedAt, the end of the log at a
// clean shutdown. Membership.Last alone does not show that, because large transactions, undos
// and resolved conflicts are not noted there.
func (m Membership) endsEarly(ctx context.Context, c copyOf, closedAt TID) (reason string, err error) {
	if c.end() >= closedAt || closedAt <= m.PackHorizon { // a later pack may drop what an earlier one emptied
		return "", nil
	}
	horizon, err := compare.PackHorizon(ctx, c.s.timely)
	if err != nil || !m.rewound(c.end(), horizon, closedAt) {
		return "", err
	}
	return fmt.Sprintf("backend is missing the transaction from %s and ends with the transaction from %s", when(closedAt), when(c.end())), nil
}

// reached returns Membership.Reached for next, a record that is about to be written.
func (l *ledger) reached(next *Membership) map[string]TID {
	var all map[string]TID
	for _, b := range l.m.backends {
		name := b.cfg.Name
		tid := next.Reached[name]
		if slices.Contains(l.current().InSync, name) {
			tid = l.acknowledged(next)
		}
		if tid > 0 && !slices.Contains(next.InSync, name) && next.Overruled[name] == 0 {
			made(&all)
			all[name] = tid
		}
	}
	return all
}

// acknowledged returns the last transaction that is known to have been acknowledged. Every
// backend that the current record calls in sync has held it.
func (l *ledger) acknowledged(next *Membership) TID {
	tid := l.m.view.Load().last
	if last := l.current().Last; last != nil {
		tid = max(tid, last.TID)
	}
	if !l.m.started && next.GivenUp == nil { // a forced start may have given it up
		tid = max(tid, l.closedAt)
	}
	return tid
}

// warnIfRewound raises the warning if the recovery is about to overwrite a rewound target.
func (r *recovery) warnIfRewound(c compare.Fork) {
	name, record := r.b.cfg.Name, r.record()
	if r.opts.Rollback || slices.Contains(record.New, name) || !record.rewound(c.End, c.TargetHorizon, record.Reached[name]) {
		return
	}
	restore := "stop the server, restore the backup again and start once with -force " + name
	if _, cluster := termOf(r.m.ledger.register); cluster {
		restore = "stop all hosts, restore the backup again and start its host first, once with -force " + name
	}
	if len(r.m.cfg.Force) > 0 && !r.m.ledger.obeyedForce {
		restore = "restart the server without -force, which applies only once; then " + restore
	}
	r.m.SetWarning(Warning{
		Kind: warningOverwritten, Backend: name,
		Message: fmt.Sprintf("found with an older state that ends on %s, as after restoring a backup; it is overwritten with the current database", when(c.End)),
		Hint:    fmt.Sprintf("to go back to that backup: %s. To keep the current database and clear this warning: zeoraid recover %s", restore, name),
	})
}
