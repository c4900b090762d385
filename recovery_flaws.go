package raidstorage

import (
	"context"
	"reflect"
	"slices"

	"github.com/zeoraid/raidstorage/internal/mirror/compare"
)

// Equal transactions do not make equal backends: a file also has a marker of its Python version, and pointers
// between its records. Only a full resync writes them again.

// holdsPython3 reports whether s, which is not empty, is known to hold a Python 3 database.
func holdsPython3(s Storage) bool {
	return Supports(s, reflect.TypeFor[Python2Holder]()) && !HoldsPython2(s)
}

// staysPython2 reports whether s holds a Python 2 database that no resync can convert, as a ZEO backend does. It
// gets transactions only from a source that is known to be of Python 2.
func staysPython2(s Storage) bool {
	return HoldsPython2(s) && !Supports(s, reflect.TypeFor[Truncater]())
}

// checkFlaws decides whether the target needs a full resync although it shares a prefix with the sources. That
// is automatic after a conversion to Python 3, and otherwise needs an operator's rollback.
func (r *recovery) checkFlaws(ctx context.Context, c compare.Fork, survey *compare.Survey[*session]) error {
	r.flawed = false
	sources := r.m.view.Load().sessions
	noPython2Source := len(sources) > 0 && !slices.ContainsFunc(sources, func(s *session) bool { return HoldsPython2(s.storage) })
	if noPython2Source && !c.Empty && staysPython2(r.target.storage) {
		return &DivergedError{Backend: r.b.cfg.Name, Common: c.Shared, First: c.Shared,
			Hint: "it holds a Python 2 database, and no in-sync backend is marked as one; after a conversion to Python 3, replace it with an empty storage"}
	}
	if c.Shared == 0 || !Supports(r.target.storage, reflect.TypeFor[Truncater]()) {
		return nil
	}
	diverged := &DivergedError{Backend: r.b.cfg.Name, Common: c.Shared, First: c.Shared, NeedsRollback: true}
	var python2, python3 bool // what the in-sync backends hold
	for _, s := range sources {
		python2, python3 = python2 || HoldsPython2(s.storage), python3 || holdsPython3(s.storage)
	}
	switch {
	case python3 && !python2 && HoldsPython2(r.target.storage):
		r.m.cfg.Logger.Warn("database was converted to Python 3; backend needs a full resync", "backend", r.b.cfg.Name)
		r.flawed = true
		return nil
	case python2 && !python3 && holdsPython3(r.target.storage):
		diverged.Hint = "it is marked as a Python 3 database, and the mirror as Python 2"
	case r.opts.Full:
		if err := survey.Scan(ctx, []*session{r.target}); err != nil {
			return err
		}
		flaws := survey.Flaws(r.target)
		if len(flaws) == 0 {
			return nil
		}
		diverged.Damaged, diverged.Hint = true, flaws[0].Reason
		if flaws[0].TID != 0 {
			diverged.First = flaws[0].TID
		}
	default:
		return nil
	}
	if r.opts.Rollback || c.End <= r.record().Overruled[r.b.cfg.Name] {
		r.flawed = true
		return nil
	}
	if c.Extra > 0 {
		if err := r.checkRollback(ctx, c, false); err != nil { // it says what a rollback would remove
			return err
		}
	}
	diverged.Hint += "; " + r.resyncHint()
	return diverged
}
