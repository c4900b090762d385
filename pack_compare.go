package raidstorage

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"

	"github.com/hashicorp/go-multierror"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/base/multi"
	"github.com/zeoraid/raidstorage/internal/mirror/packcheck"
	"github.com/zeoraid/raidstorage/internal/mirror/verify"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/text/cmdline"
)

// A pack compares the backends twice: before it removes anything (rule K22), and afterwards (rule K4).
// Package packcheck finds the differences. This file decides which backend is to blame, and what follows.

// packAgreement is the comparison before a pack. All attempts of a run share it, unless a backend joins.
type packAgreement struct {
	scans     compare.Survey[*session] // keeps the first passes of the files
	sessions  []*session               // in sync at the comparison
	failures  []error                  // of the backends that failed during the comparison
	identical bool                     // all backends are native, and differ in no object
	// lacking are the backends that lack an object in use, which other backends still have because they missed a pack.
	// The lacking backends must not find the garbage, and are degraded after the pack (rule K4).
	lacking []*session
	lackErr error // describes the last such difference
}

// check returns an error unless the backends of p agree on what stays.
func (a *packAgreement) check(ctx context.Context, p *packPlan) error {
	sessions := p.view.sessions
	if !a.covers(sessions...) && len(sessions) > 1 {
		a.scans.Close()
		*a = packAgreement{failures: a.failures}
		p.status.note(func(pp *PackProgress) { pp.Reason = "differences between the backends" })
		defer p.status.note(func(pp *PackProgress) { pp.Reason = "" })
		a.identical = a.haveEqualSums(ctx, p)
		if !a.identical {
			if err := a.compareObjects(ctx, p); err != nil {
				return err
			}
		}
		if a.identical {
			p.status.meter.SkipComparison()
		}
	}
	a.sessions = sessions
	return nil
}

// covers reports whether all of sessions were compared.
func (a *packAgreement) covers(sessions ...*session) bool {
	return !slices.ContainsFunc(sessions, func(s *session) bool { return !slices.Contains(a.sessions, s) })
}

// withoutLacking returns the finders that have all objects in use, or an error if every finder lacks such an object.
func (a *packAgreement) withoutLacking(finders []*session) ([]*session, error) {
	complete := slices.DeleteFunc(slices.Clone(finders), func(s *session) bool { return slices.Contains(a.lacking, s) })
	if len(complete) == 0 && len(finders) > 0 {
		return nil, a.lackErr
	}
	return complete, nil
}

// firstCheck returns the comparison of the backends before the pack.
func (p *packPlan) firstCheck() packcheck.Before[*session] {
	return packcheck.Before[*session]{
		Env: p.m.env(), Through: p.through, Last: p.view.last, Rate: p.compareRate(), Meter: &p.status.meter,
		IgnoreGarbage: p.req.GC && !p.m.siblings.Any(), // another storage may keep the garbage alive
		IgnoreOpaque:  !p.hasNatives(),                 // each backend finds its own garbage, and the pack makes them equal again
	}
}

// haveEqualSums reports whether all backends are files with the same records. It leaves errors to compareObjects.
func (a *packAgreement) haveEqualSums(ctx context.Context, p *packPlan) bool {
	if slices.ContainsFunc(p.view.sessions, nonNative) {
		return false
	}
	equal, errs := p.firstCheck().EqualSums(ctx, &a.scans, p.view.sessions)
	for i, err := range errs {
		if isTimeout(err) && ctx.Err() == nil { // compareObjects would wait for this backend again
			a.leaveUncompared(p, p.view.sessions[i], err)
		}
	}
	return equal
}

// compareObjects compares the objects of the backends, and starts over without any that fails.
func (a *packAgreement) compareObjects(ctx context.Context, p *packPlan) error {
	sessions := slices.Clone(p.view.sessions)
	for {
		sessions = slices.DeleteFunc(sessions, func(s *session) bool {
			return s.dead.Load() || !Supports(s.storage, reflect.TypeFor[RecordIterator]())
		})
		if len(sessions) < 2 {
			return ctx.Err()
		}
		found, identical, err := p.firstCheck().Mismatches(ctx, sessions, p.m.earlierPacks())
		if err == nil {
			a.identical = identical && p.allNative() && len(sessions) == len(p.view.sessions)
			err = a.judge(ctx, p, sessions, found)
		}
		i := indexOfBlamed(sessions, err)
		switch {
		case i < 0 || ctx.Err() != nil || Classify(err) != ClassFailure:
			return err
		case errtype.Is[*CorruptError](err): // it may have the only intact copy of other data
			sessions[i].notePackError(ctx, err)
			return fmt.Errorf("%w; %s", err, packRefusedHint())
		}
		a.leaveUncompared(p, sessions[i], err)
		sessions = slices.Delete(sessions, i, i+1)
	}
}

// indexOfBlamed returns the index of the backend whose failure err reports, or -1.
func indexOfBlamed(sessions []*session, err error) int {
	return slices.IndexFunc(sessions, func(s *session) bool { return compare.Blames(err, s.Name()) })
}

// judge returns the error for the first mismatch that no missed pack explains. It adds the backends of the
// explained mismatches to a.lacking.
func (a *packAgreement) judge(ctx context.Context, p *packPlan, sessions []*session, found []compare.Mismatch[*session]) error {
	for _, m := range found {
		serials, err := compare.SerialsAt(ctx, sessions, m.OIDs[0], m.At+1)
		if err != nil {
			return err
		}
		e := &DifferenceError{OID: m.OIDs[0], Count: int64(len(m.OIDs)), Others: slices.Max(serials), Hint: packRefusedHint()}
		i := slices.IndexFunc(sessions, func(s *session) bool { return s.confirmDamage(ctx, e.Others) })
		if i < 0 {
			i = slices.Index(serials, slices.Min(serials))
		}
		e.Backend, e.Serial = sessions[i].Name(), serials[i]
		wasMissingAtPackTime := m.At < p.view.last && e.Serial == 0
		looksCollected := m.Missed || wasMissingAtPackTime
		if looksCollected { // a verification would not report it
			e.Hint = missingObjectsHint
		}
		if !m.Missed {
			p.m.scrubbing.scheduleEarly() // clients may read the wrong copy meanwhile
			return e
		}
		a.lacking = append(a.lacking, m.Behind...)
		a.lackErr = e
	}
	return nil
}

func packRefusedHint() string {
	return "the pack has removed nothing; before you pack again, run: " + cmdline.Build("verify", "-repair")
}

// leaveUncompared faults s, which has failed during the comparison. It is compared when it catches up.
func (a *packAgreement) leaveUncompared(p *packPlan, s *session, err error) {
	p.results.record(s, err)
	s.fault(err)
	a.failures = append(a.failures, p.results.failure(s))
}

// withFailures adds the errors of the backends that failed during the comparison to err, the result of the pack.
func (a *packAgreement) withFailures(err error) error {
	for _, failure := range a.failures {
		if !errors.Is(err, failure) {
			err = errors.Join(failure, err)
		}
	}
	return err
}

// packComparison is the result of the comparison after a pack.
type packComparison struct {
	lacks   map[*session]*DifferenceError // backends that lack objects which others have
	keeps   map[*session]*DifferenceError // backends that differ but stay in sync, as when they have kept garbage
	older   map[*session]bool             // backends that still hold garbage from an earlier pack
	lost    map[*session]error            // backends that failed during the comparison
	err     error                         // why the comparison did not complete
	yielded *BusyError                    // the recovery that has interrupted the comparison; nil if a difference was already found
}

// isEqual reports whether the comparison was completed, and found no difference in s.
func (c *packComparison) isEqual(s *session) bool {
	differs := c.lacks[s] != nil || c.keeps[s] != nil || c.older[s]
	return c.err == nil && !differs
}

// compareAfterPack compares the backends' objects as of the cut. A recovery may interrupt it if all are native.
func compareAfterPack(ctx context.Context, cut *packCut, agreement *packAgreement) *packComparison {
	m := cut.m
	c := &packComparison{lost: make(map[*session]error)}
	if cut.allNative() {
		m.exclusion.UnpinPack()
	}
	if objects, ok := agreement.stillHolds(ctx, cut); ok {
		cut.status.announce(func(pp *PackProgress) { pp.Phase, pp.Compared = PackComparing, objects })
	} else {
		c.compareObjects(ctx, cut)
	}
	if yielded := m.exclusion.PinPack(); yielded != nil && errors.Is(c.err, context.Canceled) {
		c.err = yielded
		if len(c.lacks)+len(c.keeps) == 0 {
			c.yielded = yielded
		}
	}
	return c
}

// stillHolds reports whether the backends need no comparison after the pack: they had the same objects, have all
// removed the same set, and now count the same number of objects.
func (a *packAgreement) stillHolds(ctx context.Context, cut *packCut) (objects int64, _ bool) {
	if !a.identical || !a.covers(cut.sessions...) || slices.ContainsFunc(cut.sessions, cut.results.isOut) {
		return 0, false
	}
	return packcheck.SameCount(ctx, cut.sessions)
}

// compareObjects compares the objects of the backends, and starts over without any that fails.
func (c *packComparison) compareObjects(ctx context.Context, cut *packCut) {
	m, status := cut.m, cut.status
	var sessions []*session
	for _, s := range cut.sessions {
		if _, err := Can[RecordIterator](s.storage); err != nil {
			m.cfg.Logger.Warn("cannot compare backend after pack", "backend", s.Name(), "err", err)
		} else if !s.dead.Load() {
			sessions = append(sessions, s)
		}
	}
	check := packcheck.After[*session]{
		Env: m.env(), Rate: cut.compareRate(), Through: cut.through, Cut: cut.tid, Earlier: cut.earlier,
		GC: cut.req.GC, Decided: cut.knowsGarbage(), Garbage: cut.garbage, Finder: cut.finder,
		Failed: func(s *session) bool { return cut.results.failure(s) != nil },
	}
	for len(sessions) >= 2 {
		status.announce(func(pp *PackProgress) { pp.Phase = PackComparing })
		found, err := check.Compare(ctx, sessions, status.meter.Compare(), func(compared int64) {
			status.note(func(pp *PackProgress) { pp.Compared = compared })
		})
		status.announce(func(pp *PackProgress) { pp.Compared = found.Compared })
		i := indexOfBlamed(sessions, err)
		if i < 0 || ctx.Err() != nil {
			c.lacks = differenceErrors(found.Lacks, missingObjectsHint)
			c.keeps = differenceErrors(found.Keeps, "")
			c.older = found.Older
			c.err = err
			c.keepIntactInSync(ctx, sessions)
			return
		}
		c.lost[sessions[i]] = err
		sessions[i].fault(err)
		sessions = slices.Delete(sessions, i, i+1)
	}
}

// missingObjectsHint advises an operator about a backend that lacks objects.
const missingObjectsHint = "backend was packed at a different time or is damaged: replace it with an empty storage and recover it" +
	verify.KeepOldHint

// leftOverHint describes an object that an earlier pack removed from other backends, but that is
// not garbage on this one.
const leftOverHint = "the object was referenced again before an earlier pack removed it from this backend; " +
	"replace the other backends with empty storages and recover them, one at a time" + verify.KeepOldHint

// differenceErrors returns the error of each backend that differs.
func differenceErrors(found packcheck.Differences[*session], hint string) map[*session]*DifferenceError {
	errs := make(map[*session]*DifferenceError)
	for s, d := range found {
		errs[s] = &DifferenceError{Backend: s.Name(), OID: d.OID, Count: d.Count, Serial: d.Serial, Others: d.Others, Hint: hint}
		if d.LeftOver {
			errs[s].Hint = leftOverHint
		}
	}
	return errs
}

// keepIntactInSync keeps a backend in sync if the revision that it lacks is in a transaction that is damaged on
// another backend. A flipped bit in an oid makes the damaged backend show a revision that never existed.
func (c *packComparison) keepIntactInSync(ctx context.Context, sessions []*session) {
	for s, lack := range c.lacks {
		if slices.ContainsFunc(sessions, func(other *session) bool { return other != s && other.confirmDamage(ctx, lack.Others) }) {
			lack.Hint = `the transaction is damaged on another backend: run "zeoraid verify -repair"`
			c.keeps[s] = lack
			delete(c.lacks, s)
		}
	}
}

// packedExternally returns the backends that lack objects because they were packed outside the
// mirror to a later time than through, and adds a hint to their errors.
//
// Such a backend is not damaged and is not degraded (rule K7). Instead, all backends stay marked
// unpacked, so that reads and comparisons tolerate the difference, until the mirror is packed to
// that time or later.
func (c *packComparison) packedExternally(ctx context.Context, through TID) map[*session]bool {
	external := make(map[*session]bool)
	for s, lack := range c.lacks {
		if isNative(s) { // no other process can open it
			continue
		}
		horizon, err := s.storage.PackHorizon(ctx)
		if err != nil || horizon <= through {
			continue
		}
		external[s] = true
		lack.Hint = fmt.Sprintf("backend was packed to %v outside the mirror, and the mirror is now packed to %v: "+
			"replace it with an empty storage and recover it, or, only if all backends may lose the history before that time, "+
			"pack the mirror again to that time or later", horizon, through)
	}
	return external
}

// faultLacking degrades the backends that lack the kept objects, which prevent repeating an interrupted pack.
// These backends completed that pack before the objects were referenced again. faultLacking
// returns nil if there are no such backends, or if the quorums need them. No pack runs meanwhile.
func (m *Mirror) faultLacking(ctx context.Context, kept []OID) error {
	if m.unfinished() == nil {
		return nil
	}
	v := m.view.Load()
	lacks, err := packcheck.Lacking(ctx, v.sessions, kept, v.last)
	if err != nil || !m.meetsBothQuorums(len(v.sessions)-len(lacks)) {
		return err
	}
	var errs *multierror.Error
	for s, lack := range differenceErrors(lacks, missingObjectsHint) {
		errs = multi.Append(errs, &BackendError{Backend: s.Name(), Op: "compare after interrupted pack", Err: lack})
		s.fault(lack)
	}
	return errs.ErrorOrNil()
}

// meetsBothQuorums reports whether the mirror can commit and start with n backends in sync.
func (m *Mirror) meetsBothQuorums(n int) bool {
	t := m.tunables()
	return n >= max(t.WriteQuorum, t.StartQuorum)
}

// confirmDamage rereads transaction tid of s, and reports whether it is damaged. The status then shows it.
func (s *session) confirmDamage(ctx context.Context, tid TID) bool {
	for _, err := range s.verified(ctx, tid, tid) {
		if errtype.Is[*CorruptError](err) {
			s.noteDamage(tid, err)
			return true
		}
	}
	return false
}

// isProvenDamage reports whether transaction tid fails its checksum on one of sessions. A backend that differs in
// that transaction must then be able to join, because the repair needs its copy.
func isProvenDamage(ctx context.Context, sessions []*session, tid TID) bool {
	return slices.ContainsFunc(sessions, func(s *session) bool { return s.confirmDamage(ctx, tid) })
}
