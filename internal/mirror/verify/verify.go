package verify

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/inspect/objgraph"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/storage"
)

// Options configures one verification.
type Options struct {
	Blobs          bool  // also compare the contents of blobs
	BytesPerSecond int64 // the limit of the average read rate on each replica; 0 means no limit
	Repair         bool  // overwrite copies that are known to be wrong
	KeepAll        bool  // only report; overrides Repair, and degrades nothing
	MaxFindings    int   // the maximum length of [Report.Listed]
	// MaxObjects, if not 0, adds a search for dangling references in a database of up to this many objects.
	MaxObjects int
	// AcceptDamage makes Repair declare a damaged transaction or blob intact if there is no better version.
	AcceptDamage bool
	// Missed names the backends that an earlier part of a resumed verification has not compared.
	Missed []string
	// Resumed means that an earlier call has read a part of the data.
	Resumed bool
	// Others, if not nil, extends that search to the references from and to other databases.
	Others objgraph.Others
	// Unattended logs each listed finding and degrades a wrong replica immediately, instead of at
	// the end. It suits a verification that runs for days with no caller waiting for its report.
	// Even without Repair, it repairs what the checksums of transactions prove.
	Unattended bool
	// Progress, if not nil, is called periodically and at the end. It must not modify the report.
	Progress func(Report)
}

// Run verifies the in-sync replicas, starting at the position in report, and returns the updated
// report. Differences are not errors. After an error, another call with the returned report resumes
// the verification.
func (vr *Verifier) Run(ctx context.Context, opts Options, report Report) (Report, error) {
	ctx = loadhint.Background(ctx)
	v := vr.newVerification(opts, report)
	for _, a := range v.unlisted {
		if a.Recheck != nil {
			defer a.Recheck()
		}
	}
	v.beginFaults()
	err := v.run(ctx)
	before := v.report.Findings
	v.endFaults(ctx, err == nil)
	if v.report.Findings != before {
		v.progress(true)
	}
	return v.report, err
}

func (vr *Verifier) newVerification(opts Options, report Report) *verification {
	v := &verification{
		Verifier: vr, opts: opts, report: report, began: time.Now(), disputes: disputesOf(report),
		wrong: make(map[string]bool), repairFailed: make(map[string]bool),
		damage: damageState{unseen: except(vr.cfg.Damage.Transactions().TIDs(), func(tid storage.TID) bool { return tid <= report.TID })},
	}
	switch {
	case opts.MaxObjects > 0 && opts.Others != nil:
		v.graph = objgraph.NewLinksAcross()
	case opts.MaxObjects > 0:
		v.graph = objgraph.NewLinks()
	}
	if vr.cfg.Archives != nil {
		v.unlisted = vr.cfg.Archives()
	}
	return v
}

// verification is the state of one call of Run. Only one goroutine uses it at a time.
type verification struct {
	*Verifier
	opts   Options
	report Report
	sides  []*side
	survey compare.Survey[*side]
	graph  *objgraph.Links // the objects as of report.Through; nil without Options.MaxObjects
	mapped *side           // the side whose log is read into graph, or nil
	skip   skipping

	unlisted []Archive      // the archives, until their blobs are first needed
	archives []*openArchive // from then on, those that could be listed

	found      []Finding // about the current transaction or object; not yet in the report
	unreadable []Finding // about corrupt replicas; not yet in the report

	wrong        map[string]bool // the backends that this call has found to be wrong
	repairFailed map[string]bool // the backends to degrade at once, because a repair failed
	kept         bool            // degrading was refused, because too few backends would remain
	futile       int             // the number of records that were reread without result

	damage   damageState
	disputes disputes
	faults   *faultLog
	known    knownState
	deferred map[compare.BlobID][]Finding // see deferToAcceptance

	lastLost     compare.BlobID // the last blob that was found to be lost on every replica
	partialBlobs bool           // a blob is still missing on some of the replicas
	localErr     error          // a failure of this process for which a replica was excluded

	counting     sync.Mutex // guards the fields below and report.Progress during advanceAll
	began        time.Time
	bytesRead    int64 // from all sides, since began
	lastProgress time.Time
	gauge        gauge
}

// side is one replica that is being compared.
type side struct {
	Replica
	excluded bool // it could not be read or was degraded, and is no longer compared
	flawed   bool // its scan has found a flaw
	gaps     gaps

	horizon  storage.TID // its last packed transaction
	unpacked bool        // the mirror's last pack skipped it, so it may hold what the others removed
	// packedAlone is the time to which it may have been packed outside the mirror, or 0. collected
	// lists the garbage that it lacks as a result, once collectedKnown is set.
	packedAlone    storage.TID
	collected      []storage.OID
	collectedKnown bool

	digests      digestQueue
	inBackground bool            // another goroutine is reading it, which must not call Options.Progress
	positioned   bool            // txn and more describe the first transaction after report.TID
	cursor       *compare.Cursor // nil if the log must be reopened after report.TID
	txn          compare.Summary // the transaction at the cursor, if more is set
	more         bool
	missingBlob  map[storage.OID]bool  // the records of txn whose blob file is missing
	unreadBlob   map[storage.OID]error // or cannot be read
	encoded      map[storage.OID]bool  // the records of txn that may hide a blob, and whether they have one here
}

// at reports whether the side's cursor is at transaction tid.
func (x *side) at(tid storage.TID) bool { return x.more && x.txn.TID == tid }

func (x *side) exclude() { x.excluded, x.more = true, false }

func replicasOf(sides []*side) []Replica {
	replicas := make([]Replica, len(sides))
	for i, x := range sides {
		replicas[i] = x.Replica
	}
	return replicas
}

func (v *verification) run(ctx context.Context) error {
	if err := v.start(ctx); err != nil {
		return err
	}
	if v.opts.Progress != nil {
		v.gauge.objects, v.gauge.bytes = compare.SizeOf(ctx, v.sides[0].Replica)
	}
	v.beginSurvey(ctx)
	var err error
	if v.report.Phase != PhaseObjects {
		err = v.compareLogs(ctx)
	}
	if err == nil {
		err = v.settleKnownDamage(ctx)
	}
	if err == nil {
		err = v.acceptBlobs(ctx)
	}
	if err == nil {
		v.repairFollowers(ctx)
	}
	v.archives = nil // their lists are large, and the other phases ignore blobs
	if err == nil {
		err = v.compareObjects(ctx)
	}
	if err == nil {
		v.compareMarkers()
	} else {
		v.found, v.unreadable = nil, nil // a resumed verification finds them again, but does not scan for flaws
	}
	v.reportFlaws()
	v.survey.Close()
	if flushErr := v.flushFindings(ctx); err == nil {
		err = flushErr
	}
	v.gauge.Reset() // the rest cannot be estimated
	v.progress(true)
	if err == nil {
		err = v.saveLostBlobs(ctx)
	}
	if err == nil && !v.opts.KeepAll {
		err = v.degrade(ctx, v.wrong)
	}
	if err == nil { // before the adoption, after which the replicas count as compared (rule R9)
		v.settleDifferences(ctx)
	}
	if err == nil && !v.opts.KeepAll {
		err = v.adopt(ctx)
	}
	if err == nil && v.cfg.CheckFiles != nil {
		v.cfg.CheckFiles(ctx, v.report.Backends)
	}
	if err == nil { // last, so that it cannot delay the removal of a wrong replica
		err = v.checkReferences(ctx)
	}
	return err
}

// start selects the replicas to compare and determines how far each was packed.
func (v *verification) start(ctx context.Context) error {
	locked, err := v.mirror.Lock(ctx) // resolves in-doubt transactions
	if err != nil {
		return err
	}
	locked.Unlock()
	view, membership := v.mirror.View(), v.mirror.Membership()
	if len(view.Serving) == 0 {
		return &storage.UnavailableError{Need: 1}
	}
	v.report.Through, v.report.Backends, v.report.LeftOut = view.Last, nil, view.LeftOut
	if v.report.Wrong == nil {
		v.report.Wrong = make(map[string]int64)
	}
	if v.report.Unread == nil {
		v.report.Unread = make(map[string]string)
	}
	for _, r := range view.Serving {
		v.report.Backends = append(v.report.Backends, r.Name())
		x := &side{Replica: r, unpacked: slices.Contains(membership.Unpacked, r.Name())}
		v.sides = append(v.sides, x)
		horizon, err := retry(ctx, v, x, func() (storage.TID, error) { return compare.PackHorizon(ctx, x.Storage()) })
		if err != nil {
			v.readFailed(ctx, x, err)
		}
		x.horizon = max(horizon, membership.PackHorizon)
		if horizon > membership.PackHorizon || x.unpacked {
			x.packedAlone = x.horizon
		}
	}
	return nil
}

// active returns the sides that are still being compared, and can read the current transaction.
func (v *verification) active() []*side {
	return except(v.sides, func(x *side) bool { return x.excluded || x.gaps.blocked })
}

// sideNamed returns the side of a backend, or nil if the backend is not being compared.
func (v *verification) sideNamed(name string) *side {
	if i := slices.IndexFunc(v.sides, func(x *side) bool { return x.Name() == name }); i >= 0 {
		return v.sides[i]
	}
	return nil
}

func (v *verification) progress(always bool) {
	if v.opts.Progress == nil {
		return
	}
	if now := v.cfg.Clock(); always || now.Sub(v.lastProgress) >= v.cfg.ProgressInterval {
		v.lastProgress = now
		v.gauge.update(&v.report.Progress)
		v.opts.Progress(v.report)
	}
}

// flushFindings moves the pending findings to the report, and degrades the replicas that must not
// wait for the end of the verification.
func (v *verification) flushFindings(ctx context.Context) error {
	wrong := false
	for _, f := range slices.Concat(v.unreadable, v.found) {
		if !f.Repaired && f.concernsLog() && slices.Contains(v.damage.outvoted, f.Backend) {
			f.Wrong = false // it may hold the only intact copy of a transaction
		}
		v.report.Findings++
		v.countMissingBlob(f)
		v.disputes.add(f)
		if f.Kind == ArchiveDiffers && !f.Repaired {
			v.report.Archives.Findings++
		}
		if f.Wrong {
			v.report.Wrong[f.Backend]++
		}
		if f.Repaired {
			v.report.Repaired++
		}
		if f.Wrong && !f.Repaired && !v.tolerates(f) {
			v.wrong[f.Backend], wrong = true, true
		}
		v.remember(f)
		if v.list(f) && v.opts.Unattended && !f.Repaired { // a repair has its own event
			v.mirror.Logger().Warn("backend differs", "backend", f.Backend, "oid", f.OID, "tid", f.TID, "reason", f.String())
		}
	}
	v.found, v.unreadable = v.found[:0], nil
	switch {
	case !wrong || v.opts.KeepAll || v.kept:
		return nil
	case v.opts.Unattended:
		return v.degrade(ctx, v.wrong)
	}
	return v.degrade(ctx, v.repairFailed)
}

// list adds f to the listed findings, and reports whether there was room. One that needs an operator displaces one that does not.
func (v *verification) list(f Finding) bool {
	r, isSettled := &v.report, func(f Finding) bool { return f.Repaired || f.Lost } // LostBlobs lists those too
	if len(r.Listed) >= v.opts.MaxFindings {
		i := slices.IndexFunc(r.Listed, isSettled)
		if i < 0 || isSettled(f) {
			return false
		}
		r.Listed = slices.Delete(slices.Clone(r.Listed), i, i+1) // a caller may hold the previous report
	}
	r.Listed = append(r.Listed, f)
	return true
}

// tolerates reports whether f is a missing blob on a replica that cannot be given the file. The
// other replicas serve that blob, so it is no reason to give up a copy of everything else.
func (v *verification) tolerates(f Finding) bool {
	x := v.sideNamed(f.Backend)
	return f.Kind == BlobMissing && x != nil && repairerOf(x) == nil
}

// degrade removes the named backends from the in-sync set, provided that enough others remain.
func (v *verification) degrade(ctx context.Context, names map[string]bool) error {
	if len(names) == 0 {
		return nil
	}
	locked, err := v.mirror.Lock(ctx)
	if err != nil {
		return err
	}
	defer locked.Unlock()
	live, inSync := locked.Live(), v.mirror.Membership().InSync
	var wrong []string
	for name := range names {
		// A backend that was reopened since it was compared may have different data by now, unless
		// its repair failed.
		x := v.sideNamed(name)
		if x != nil && slices.Contains(live, x.Replica) || v.repairFailed[name] && slices.Contains(inSync, name) {
			wrong = append(wrong, name)
		}
	}
	if len(wrong) > 0 {
		kept, err := locked.Degrade(ctx, wrong, v.degradeReason)
		if err != nil {
			return err
		}
		if kept != "" {
			v.report.Kept, v.kept, wrong = kept, true, nil
		}
	}
	for _, x := range v.sides {
		if slices.Contains(wrong, x.Name()) {
			v.report.Degraded = append(v.report.Degraded, x.Name())
			x.exclude()
		}
	}
	clear(v.repairFailed)
	return nil
}

func (v *verification) degradeReason(name string) string {
	reason := fmt.Sprintf("verification found %d differences", v.report.Wrong[name])
	i := slices.IndexFunc(v.report.Listed, func(f Finding) bool { return f.Backend == name && f.Wrong && !f.Repaired })
	if i >= 0 {
		reason += ", first: " + v.report.Listed[i].String()
	}
	return reason
}

// countMissingBlob tracks an unrepaired finding about a missing blob. A blob that is lost on every
// replica has one finding for each, and is counted once. A blob that some replicas have is left to
// RetryMissingBlobs.
func (v *verification) countMissingBlob(f Finding) {
	b := compare.BlobID{OID: f.OID, TID: f.TID}
	switch {
	case f.Kind != BlobMissing || f.Repaired:
	case !f.Lost:
		v.partialBlobs = true
		v.SuspectBlob(b)
	case v.lastLost != b:
		v.lastLost = b
		v.report.LostBlobs = v.report.LostBlobs.Append(b)
		if f.archived {
			v.report.Archives.Restorable++
		}
	}
}

// saveLostBlobs stores the lost blobs of a completed verification in the membership record,
// provided that the verification was able to detect them.
func (v *verification) saveLostBlobs(ctx context.Context) error {
	detectable := v.opts.Blobs || slices.ContainsFunc(v.sides, func(x *side) bool { return repairerOf(x) != nil })
	if !detectable || len(v.active()) == 0 {
		return nil
	}
	lost := v.report.LostBlobs
	sawAllFiles := v.opts.Blobs || !slices.ContainsFunc(v.sides, func(x *side) bool { return repairerOf(x) == nil })
	mayBePartial := v.partialBlobs || !sawAllFiles && v.PartialBlobs() != nil
	if mayBePartial || len(v.report.LeftOut) > 0 || len(v.report.Unread) > 0 {
		// A blob that has appeared may not be on every backend yet, so it must stay on record.
		return v.mirror.UpdateLostBlobs(ctx, func(old *BlobList) *BlobList { return old.Union(lost) })
	}
	v.setPartialBlobs(nil)
	return v.mirror.UpdateLostBlobs(ctx, func(*BlobList) *BlobList { return lost })
}
