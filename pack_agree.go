package raidstorage

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"sync"

	"github.com/zeoraid/raidstorage/internal/base/deadline"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/base/progress"
	"github.com/zeoraid/raidstorage/internal/mirror/compare"
	"github.com/zeoraid/raidstorage/internal/mirror/inventory"
	"github.com/zeoraid/raidstorage/internal/text/cmdline"
)

// One backend finds the garbage for all, so a reference that it alone has lost would cost every backend the objects
// behind it. A pack therefore compares the backends first (rule K22). Files sum their records in the first pass of their
// packs. Only if the sums differ, or a backend has none, are the objects compared.

// packAgreement is the result of that comparison.
type packAgreement struct {
	scans     compare.Survey[*session] // keeps the first passes of the files
	sessions  []*session               // in sync at the comparison
	failures  []error                  // of those that left during it
	identical bool                     // they are native, and differ in no object
	// lacking are the backends that lack an object in use, which others have kept by missing a pack. They cannot find the
	// garbage, and leave after the pack (rule K4).
	lacking []*session
	lack    error
}

// agree returns an error unless the backends of v agree on what stays. Later attempts of a run use the first result.
func (p *packRun) agree(ctx context.Context, v *view) error {
	a := &p.agreement
	if !isSubset(v.sessions, a.sessions) && len(v.sessions) > 1 {
		a.scans.Close()
		*a = packAgreement{failures: a.failures}
		p.status.note(func(pp *PackProgress) { pp.Reason = "differences between the backends" })
		defer p.status.note(func(pp *PackProgress) { pp.Reason = "" })
		if a.identical = p.haveEqualSums(ctx, v); !a.identical {
			if err := p.compareFirst(ctx, v); err != nil {
				return err
			}
		}
		if a.identical {
			p.status.meter.SkipComparison()
		}
	}
	a.sessions = v.sessions
	if !p.needsGarbage() || len(p.eligible) == 0 {
		return nil
	}
	isLacking := func(s *session) bool { return slices.Contains(a.lacking, s) }
	if p.eligible = slices.DeleteFunc(slices.Clone(p.eligible), isLacking); len(p.eligible) == 0 {
		return a.lack
	}
	return nil
}

func isSubset(some, all []*session) bool {
	return !slices.ContainsFunc(some, func(s *session) bool { return !slices.Contains(all, s) })
}

// haveEqualSums makes the first pass of the pack on all backends, if they are files. It leaves errors to compareFirst.
func (p *packRun) haveEqualSums(ctx context.Context, v *view) bool {
	scans := &p.agreement.scans
	*scans = compare.Survey[*session]{Env: p.m.env(), Then: p.through}
	if slices.ContainsFunc(v.sessions, func(s *session) bool { return !native(s) || !scans.Sequential(s) }) {
		return false
	}
	scans.Begin(ctx, v.sessions)
	req := inventory.PackScanRequest{Through: p.through, Last: v.last, BytesPerSecond: p.compareRate()}
	sums, errs := make([]inventory.LogSum, len(v.sessions)), make([]error, len(v.sessions))
	var calls sync.WaitGroup
	for i, s := range v.sessions {
		ctx := progress.WithStep(ctx, nil)
		if i == 0 {
			ctx = p.status.meter.Agree(ctx, p.compareRate() > 0)
		}
		if scanner := scans.PackScanner(s); scanner != nil {
			calls.Go(func() { sums[i], errs[i] = scanner.ScanForPack(ctx, req) })
		}
	}
	calls.Wait()
	for i, s := range v.sessions {
		if isTimeout(errs[i]) && ctx.Err() == nil { // compareFirst would wait for it again
			p.leaveUncompared(s, errs[i])
		}
	}
	return sums[0].Records > 0 && len(slices.Compact(sums)) == 1
}

// leaveUncompared faults s, which has failed during the comparison. It is compared when it catches up.
func (p *packRun) leaveUncompared(s *session, err error) {
	p.recordResult(s, err)
	s.fault(err)
	p.agreement.failures = append(p.agreement.failures, p.failed[s])
}

// withFailures adds the errors of those backends to err, the result of the pack.
func (a *packAgreement) withFailures(err error) error {
	for _, failure := range a.failures {
		if !errors.Is(err, failure) {
			err = errors.Join(failure, err)
		}
	}
	return err
}

// compareFirst compares the objects of the backends.
func (p *packRun) compareFirst(ctx context.Context, v *view) error {
	sessions := slices.Clone(v.sessions)
	for {
		sessions = slices.DeleteFunc(sessions, func(s *session) bool {
			return s.dead.Load() || !Supports(s.storage, reflect.TypeFor[RecordIterator]())
		})
		if len(sessions) < 2 {
			return ctx.Err()
		}
		found, identical, err := p.mismatches(ctx, sessions, v.last)
		if err == nil {
			p.agreement.identical = identical && p.natives && !p.mixed && len(sessions) == len(v.sessions)
			err = p.judge(ctx, sessions, found, v.last)
		}
		i := slices.IndexFunc(sessions, func(s *session) bool { return compare.Blames(err, s.Name()) })
		switch {
		case i < 0 || ctx.Err() != nil || Classify(err) != ClassFailure:
			return err
		case errtype.Is[*CorruptError](err): // it may have the only intact copy of other data
			sessions[i].notePackError(ctx, err)
			return fmt.Errorf("%w; %s", err, packRefusedHint())
		}
		p.leaveUncompared(sessions[i], err)
		sessions = slices.Delete(sessions, i, i+1)
	}
}

func (p *packRun) mismatches(ctx context.Context, sessions []*session, last TID) (_ []compare.Mismatch[*session], identical bool, _ error) {
	record, pace := p.m.ledger.current(), deadline.Limiter{Rate: p.compareRate()}
	survey, step := &compare.Survey[*session]{Env: p.m.env(), Rate: pace.Rate}, progress.StepOf(p.status.meter.Agree(ctx, p.compareRate() > 0))
	defer survey.Close()
	visited := int64(0)
	objects, _, err := sessions[0].storage.Size(ctx)
	if isTimeout(err) { // each later step would wait for it again
		return nil, false, &BackendError{Backend: sessions[0].Name(), Op: "compare", Err: err}
	}
	survey.Scanned = func(bytes int64) error {
		step.Report(survey.Work(visited, objects))
		return pace.Wait(ctx, bytes)
	}
	a := compare.Agreement[*session]{
		Survey: survey, Replicas: sessions, Last: last, Unpacked: record.Unpacked, MissedHorizon: record.PackHorizon,
		IgnoreGarbage: p.opts.GC && !p.m.cfg.Siblings.Any(), // another storage may keep it
		IgnoreOpaque:  !p.natives,                           // each backend finds its own garbage, and the pack makes them equal again
		Visit:         func(row compare.Row) error { visited++; return survey.Scanned(row.Read()) },
	}
	horizons, err := compare.LatestPackTimes(ctx, sessions, last)
	if err != nil {
		return nil, false, err
	}
	for _, horizon := range horizons {
		a.Horizons = append(a.Horizons, min(last, max(horizon, record.PackHorizon)))
	}
	survey.Then = max(p.through, slices.Max(a.Horizons))
	found, err := a.Check(progress.WithStep(ctx, nil))
	return found, a.Identical(), err
}

// judge returns the error for the first mismatch that no missed pack explains, and records the others.
func (p *packRun) judge(ctx context.Context, sessions []*session, found []compare.Mismatch[*session], last TID) error {
	a := &p.agreement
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
		if looksCollected := m.Missed || m.At < last && e.Serial == 0; looksCollected { // a verification would not report it
			e.Hint = missingObjectsHint
		}
		if !m.Missed {
			p.m.scrubbing.hurry() // clients may read the wrong copy meanwhile
			return e
		}
		a.lacking, a.lack = append(a.lacking, m.Behind...), e
	}
	return nil
}

func packRefusedHint() string {
	return "the pack has removed nothing; before you pack again, run: " + cmdline.Build("verify", "-repair")
}

// errNotCompared is why a pack skips a backend.
var errNotCompared = errors.New("backend rejoined during the pack and was not compared")

// countAttempts is how often staysIdentical reads the counts, which concurrent commits change.
const countAttempts = 8

// staysIdentical reports whether the backends need no comparison after the pack: they had the same objects, have all
// removed the same set, and now count the same number of objects.
func (p *packRun) staysIdentical(ctx context.Context) (objects int64, _ bool) {
	if a := &p.agreement; !a.identical || !isSubset(p.sessions, a.sessions) || slices.ContainsFunc(p.sessions, p.hasFailed) {
		return 0, false
	}
	for range countAttempts {
		counts := convertAll(p.sessions, func(s *session) int64 {
			n, _ := compare.SizeOf(ctx, s)
			return n
		})
		if least := slices.Min(counts); least == 0 || least == slices.Max(counts) {
			return least, least > 0
		}
	}
	return 0, false
}

// isOwnGarbage reports whether a follower, which was not compared, itself finds the objects that a pack has removed
// to be garbage. Otherwise it must be aligned, which compares it.
func (s *session) isOwnGarbage(ctx context.Context, opts PackOptions) bool {
	if len(opts.Garbage) == 0 {
		return true
	}
	own, err := s.storage.FindGarbage(ctx, opts.Through, func(context.Context) error { return nil })
	return err == nil && len(compare.Except(opts.Garbage, own)) == 0
}
