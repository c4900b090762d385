package raidstorage

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage/internal/verify"
)

// VerifyOptions configures [Mirror.Verify].
type VerifyOptions struct {
	// Blobs also compares the contents of blobs.
	Blobs bool
	// BytesPerSecond limits the average read rate on each backend, including blobs. A value
	// of 0 means no limit.
	BytesPerSecond int64
	// Repair repairs data that is known to be wrong in place, on backends that implement
	// [Mender]. The old contents are saved. The correct replica is determined by transaction
	// checksums, by majority or, with two full backends, by which record is a valid pickle.
	// If none of these decides, nothing is changed.
	Repair bool
	// KeepAll only reports differences. No backend is degraded or repaired.
	KeepAll bool
	// MaxFindings is the maximum number of findings that the report lists. The default is
	// 1000. All findings are counted.
	MaxFindings int
	// NoWait makes the verification fail with a [*BusyError] instead of waiting for a pack.
	NoWait bool
	// Progress, if not nil, is called periodically from the verifying goroutine.
	Progress func(VerifyProgress)
}

// VerifyPhase is a phase of a verification.
type VerifyPhase string

// The phases of a verification, in order.
const (
	VerifyLog     VerifyPhase = "log"
	VerifyObjects VerifyPhase = "objects"
)

// VerifyProgress describes the progress of a verification.
type VerifyProgress struct {
	Phase        VerifyPhase `json:"phase"`
	TID          TID         `json:"tid"`     // the last transaction compared
	Through      TID         `json:"through"` // the last transaction to compare
	OID          OID         `json:"oid"`     // the last object compared
	Transactions int64       `json:"transactions"`
	Objects      int64       `json:"objects"`
	Bytes        int64       `json:"bytes"`
	Findings     int64       `json:"findings"`
	Repaired     int64       `json:"repaired"` // findings that were repaired
}

// FindingKind describes how a backend differs.
type FindingKind string

// The kinds of findings.
const (
	FindingTransaction FindingKind = "transaction missing" // the entire transaction is missing
	FindingMetadata    FindingKind = "metadata differs"    // the user or description differs
	FindingMissing     FindingKind = "record missing"      // the transaction exists, but lacks the record
	FindingRecord      FindingKind = "record differs"      // the record's data or blob differs
	FindingBlob        FindingKind = "blob missing"        // the record exists, but its blob file is missing
	FindingObject      FindingKind = "object differs"      // the object's current revision differs
	FindingUnreadable  FindingKind = "cannot be read"      // the backend is damaged; the comparison continued without it
)

// Finding is one difference found on one backend.
type Finding struct {
	Backend string      `json:"backend"`
	Kind    FindingKind `json:"kind"`
	OID     OID         `json:"oid"` // set if the finding concerns a record
	TID     TID         `json:"tid"`
	Detail  string      `json:"detail,omitempty"`
	// Wrong is true if the other backends show that this backend is wrong. It is false if
	// the correct replica cannot be determined; each differing backend then has its own
	// finding.
	Wrong bool `json:"wrong"`
	// Repaired is true if the difference was repaired.
	Repaired bool `json:"repaired,omitempty"`
}

// String describes the finding in one line.
func (f Finding) String() string { return f.internal().String() }

// VerifyReport is the result of a verification.
type VerifyReport struct {
	VerifyProgress
	Started  time.Time `json:"started"`
	Ended    time.Time `json:"ended"`
	Backends []string  `json:"backends"` // the backends that were compared
	// LeftOut names the backends that were not compared, because they are not in sync or are
	// not full backends.
	LeftOut []string `json:"left_out,omitempty"`
	// Listed holds the first findings. [VerifyProgress.Findings] counts all of them.
	Listed []Finding `json:"listed"`
	// Wrong counts, for each backend, the findings that show it to be wrong.
	Wrong    map[string]int64 `json:"wrong,omitempty"`
	Degraded []string         `json:"degraded,omitempty"`
	// Kept explains why wrong backends were not degraded: too few would have stayed in sync.
	Kept string `json:"kept,omitempty"`
	// Unread explains, for each backend that was not compared completely, why its reads
	// failed repeatedly. Such failures do not imply that its data is wrong.
	Unread map[string]string `json:"unread,omitempty"`
	// LostBlobs lists the blobs that no in-sync backend has. Each also has a finding.
	LostBlobs *LostBlobs `json:"lost_blobs,omitempty"`
}

// Verify compares the logs and current objects of all in-sync backends, and reports the
// differences. Reads and commits continue meanwhile. Verify holds one transaction per
// backend in memory.
//
// Where backends differ, the majority is taken to be correct. Without a majority, a backend
// that lacks data that others have is wrong. Wrong backends are degraded, provided that
// enough backends stay in sync; see [VerifyOptions] for alternatives.
//
// Differences are not errors. An error means that the verification did not complete, and the
// report then shows how far it got.
func (m *Mirror) Verify(ctx context.Context, opts VerifyOptions) (VerifyReport, error) {
	report := VerifyReport{Started: m.now()}
	if m.view.Load().closed {
		return report, ErrClosed
	}
	if err := ctx.Err(); err != nil {
		return report, err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(m.ctx, cancel)()
	shared, err := m.exclusion.share(ctx, "verify", sharer{what: "verification"}, opts.NoWait)
	if err != nil {
		return report, err
	}
	defer m.exclusion.leave(shared)
	run := verify.Options{
		Blobs: opts.Blobs, BytesPerSecond: opts.BytesPerSecond, Repair: opts.Repair, KeepAll: opts.KeepAll,
		MaxFindings: cmp.Or(opts.MaxFindings, 1000),
	}
	if opts.Progress != nil {
		run.Progress = func(r verify.Report) { opts.Progress(publicProgress(r.Progress)) }
	}
	report, err = m.runVerification(ctx, run, report)
	report.Ended = m.now()
	if m.closing() {
		err = ErrClosed
	}
	return report, err
}

// runVerification continues the verification that report describes. The caller excludes packs.
func (m *Mirror) runVerification(ctx context.Context, opts verify.Options, report VerifyReport) (VerifyReport, error) {
	result, err := m.verifier.Run(ctx, opts, report.internal())
	report = publicReport(result)
	if err == nil {
		m.updateDamageWarning(report)
	}
	return report, err
}

// updateDamageWarning raises or clears WarningDamage after a verification has completed. Missing
// blobs have their own warning, and a degraded backend shows in the mirror's condition.
func (m *Mirror) updateDamageWarning(r VerifyReport) {
	i := slices.IndexFunc(r.Listed, func(f Finding) bool {
		return !f.Repaired && f.Kind != FindingBlob && !slices.Contains(r.Degraded, f.Backend)
	})
	switch {
	case i >= 0:
		m.SetWarning(Warning{
			Kind:    WarningDamage,
			Message: "verification found a problem that was not repaired: " + r.Listed[i].String(),
			Hint:    "run zeoraid verify -repair, or disable and recover the damaged backend",
		})
	case len(r.Unread) == 0:
		m.ClearWarning(WarningDamage, "")
	}
}

// Package verify cannot import the public report types, and an alias would hide the documentation
// of their fields, so it declares its own. TestReportSurvivesConversion checks the conversions.

func (r VerifyReport) internal() verify.Report {
	return verify.Report{
		Progress: verify.Progress{
			Phase: verify.Phase(r.Phase), TID: r.TID, Through: r.Through, OID: r.OID,
			Transactions: r.Transactions, Objects: r.Objects, Bytes: r.Bytes, Findings: r.Findings, Repaired: r.Repaired,
		},
		Started: r.Started, Ended: r.Ended, Backends: r.Backends, LeftOut: r.LeftOut, Listed: convertAll(r.Listed, Finding.internal),
		Wrong: r.Wrong, Degraded: r.Degraded, Kept: r.Kept, Unread: r.Unread, LostBlobs: r.LostBlobs.internal(),
	}
}

func publicReport(r verify.Report) VerifyReport {
	return VerifyReport{
		VerifyProgress: publicProgress(r.Progress),
		Started:        r.Started, Ended: r.Ended, Backends: r.Backends, LeftOut: r.LeftOut, Listed: convertAll(r.Listed, publicFinding),
		Wrong: r.Wrong, Degraded: r.Degraded, Kept: r.Kept, Unread: r.Unread, LostBlobs: publicLostBlobs(r.LostBlobs),
	}
}

func publicProgress(p verify.Progress) VerifyProgress {
	return VerifyProgress{
		Phase: VerifyPhase(p.Phase), TID: p.TID, Through: p.Through, OID: p.OID,
		Transactions: p.Transactions, Objects: p.Objects, Bytes: p.Bytes, Findings: p.Findings, Repaired: p.Repaired,
	}
}

func (f Finding) internal() verify.Finding {
	return verify.Finding{Backend: f.Backend, Kind: verify.Kind(f.Kind), OID: f.OID, TID: f.TID, Detail: f.Detail, Wrong: f.Wrong, Repaired: f.Repaired}
}

func publicFinding(f verify.Finding) Finding {
	return Finding{Backend: f.Backend, Kind: FindingKind(f.Kind), OID: f.OID, TID: f.TID, Detail: f.Detail, Wrong: f.Wrong, Repaired: f.Repaired}
}

// convertAll converts each element of from. The result is nil if from is empty.
func convertAll[A, B any](from []A, convert func(A) B) (to []B) {
	for _, a := range from {
		to = append(to, convert(a))
	}
	return to
}
