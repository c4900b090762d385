package raidstorage

import (
	"cmp"
	"context"
	"errors"
	"iter"
	"log/slog"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/inspect/objgraph"
	"github.com/zeoraid/raidstorage/internal/mirror/guard"
	"github.com/zeoraid/raidstorage/internal/mirror/roster"
	"github.com/zeoraid/raidstorage/internal/mirror/verify"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/text/legacy"
)

// VerifyOptions configures [Mirror.Verify].
type VerifyOptions struct {
	// Blobs also compares the contents of blobs.
	Blobs bool
	// BytesPerSecond limits the average read rate on each backend, including blobs. A value
	// of 0 means no limit.
	BytesPerSecond int64
	// Repair repairs data that is known to be wrong in place, on backends that implement
	// [storage.Mender]. The old contents are saved. The correct replica is determined by transaction
	// checksums, by majority or, with two full backends, by which record is a valid pickle.
	// If none of these decides, nothing is changed.
	Repair bool
	// AcceptDamage implies Repair. It also gives a new checksum to each transaction that fails its
	// checksum and is intact in no in-sync backend or archive, so that it is no longer reported.
	// With Blobs, it does the same for each such blob whose copies are equal, and the archives then take
	// every blob on which the backends agree against them.
	AcceptDamage bool
	// KeepAll only reports differences and failed checksums. No backend is degraded or repaired.
	KeepAll bool
	// NoReferences skips the search for dangling references, which needs about 20 bytes of
	// memory per object, and stops at 100 million objects.
	NoReferences bool
	// MaxFindings is the maximum number of findings that the report lists. The default is
	// 1000. All findings are counted.
	MaxFindings int
	// NoWait makes the verification fail with a [*BusyError] instead of waiting for a pack.
	NoWait bool
	// Progress, if not nil, is called periodically from the verifying goroutine.
	Progress func(VerifyProgress)
}

// VerifyPhase is a phase of a verification. Its underlying type is string.
type VerifyPhase = verify.VerifyPhase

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
	// Done estimates the fraction of the work that is done, and Left the time left. Each is 0 if unknown.
	Done float64  `json:"done,omitempty"`
	Left Duration `json:"left_ns,omitempty"`
}

// FindingKind describes how a backend differs. Its underlying type is string.
type FindingKind = verify.FindingKind

// The kinds of findings.
const (
	FindingTransaction FindingKind = "transaction missing" // the entire transaction is missing
	FindingMetadata    FindingKind = "metadata differs"    // the user or description differs
	FindingMissing     FindingKind = "record missing"      // the transaction exists, but lacks the record
	FindingRecord      FindingKind = "record differs"      // the record's data or blob differs
	FindingBlob        FindingKind = "blob missing"        // the record exists, but its blob file is missing
	FindingObject      FindingKind = "object differs"      // the object's current revision differs
	FindingUnreadable  FindingKind = "cannot be read"      // one file or, with Wrong, the backend is damaged; the comparison continued without it
	FindingChecksum    FindingKind = "checksum fails"      // the transaction fails its checksum, or is a copy of one that did
	FindingArchive     FindingKind = "backup differs"      // an archive's copy of the blob matches that of no backend
)

// Finding is one difference found on one backend.
type Finding struct {
	Backend string      `json:"backend"`
	Kind    FindingKind `json:"kind"`
	OID     OID         `json:"oid"` // set if the finding concerns a record
	TID     TID         `json:"tid"`
	Detail  string      `json:"detail,omitempty"`
	// File is the path of a damaged auxiliary file, such as an index. It is empty for other findings.
	File string `json:"file,omitempty"`
	// Wrong is true if the other backends show that this backend is wrong. It is false if
	// the correct replica cannot be determined; each differing backend then has its own
	// finding.
	Wrong bool `json:"wrong"`
	// Repaired is true if the difference was repaired.
	Repaired bool `json:"repaired,omitempty"`
	// Outvoted is true if a checksum or a backup shows that another copy is correct, but the backend
	// stays in service until a repair.
	Outvoted bool `json:"outvoted,omitempty"`
	// Lost is true if the finding concerns a blob that no in-sync backend has.
	Lost bool `json:"lost,omitempty"`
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
	// References is nil after a scrub, and with [VerifyOptions.NoReferences].
	References *ReferenceReport `json:"references,omitempty"`
	Archives   ArchiveReport    `json:"archives,omitzero"`
}

// ArchiveReport is the part of a [VerifyReport] that concerns [Config.Archives].
type ArchiveReport struct {
	Findings   int64 `json:"findings,omitempty"`   // the findings of the kind [FindingArchive]
	Restorable int64 `json:"restorable,omitempty"` // the blobs in [VerifyReport.LostBlobs] that an archive has
	// Unread holds the first error of each archive that could not be read. Such an error is
	// not a finding.
	Unread map[string]string `json:"unread,omitempty"`
}

// ReferenceReport describes the strong references of the objects that were reachable from the
// root object when the verification started. On a server with several storages, it includes the
// references to the others, and the objects that they reach. A dangling reference is a defect of
// the database, not of a backend, so it is not a finding.
type ReferenceReport struct {
	Dangling int64               `json:"dangling"` // references to objects that do not exist
	Listed   []DanglingReference `json:"listed"`   // the 100 of them that are nearest to the root
	// Unreadable counts the objects whose references cannot be parsed, and so were not followed.
	Unreadable      int64  `json:"unreadable"`
	FirstUnreadable OID    `json:"first_unreadable"`
	Error           string `json:"error,omitempty"` // why the search is incomplete
	// Unresolved counts the cross-database references whose object no other storage has, and whose
	// database is neither declared nor the name of a storage. They dangle unless that database is on another server.
	Unresolved       int64               `json:"unresolved,omitempty"`
	ListedUnresolved []DanglingReference `json:"listed_unresolved,omitempty"` // the first 100 of them
}

// DanglingReference is a reference that raises POSKeyError when an application follows it.
type DanglingReference struct {
	OID       OID    `json:"oid"` // the missing object
	From      OID    `json:"from"`
	FromClass string `json:"from_class"`
	Database  string `json:"database,omitempty"` // the name in a cross-database reference
}

// Verify compares the logs and current objects of all in-sync backends, and reports the
// differences and any dangling references. Reads and commits continue meanwhile. Verify holds
// one transaction per backend in memory, and the references of all objects.
//
// Where backends differ, the majority is taken to be correct. Without a majority, a backend
// that lacks data that others have is wrong. Wrong backends are degraded, provided that
// enough backends stay in sync; see [VerifyOptions] for alternatives.
//
// The archives in [Config.Archives] together have one vote on a blob that differs, but never
// overrule two backends that agree. With [VerifyOptions.Repair], a blob that all backends have
// lost is restored from an archive.
//
// A file backend reads from its disk, not from the page cache. A blob that cannot be read is a finding.
//
// Unless [VerifyOptions.KeepAll] is set, a file backend repairs what fails its own checksums, as in any
// read, and then records checksums for the verified data that has none.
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
	// A scrub would compare the changed blobs with what it has learned before, and report the difference.
	share, changesBlobs := m.exclusion.Share, !opts.KeepAll && (opts.AcceptDamage || opts.Repair && opts.Blobs)
	if changesBlobs {
		share = m.exclusion.ShareWithoutBackground
	}
	release, err := share(ctx, "verify", "verification", opts.NoWait)
	if err != nil {
		return report, err
	}
	defer release()
	run := verify.Options{
		Blobs: opts.Blobs, BytesPerSecond: opts.BytesPerSecond, Repair: opts.Repair || opts.AcceptDamage, KeepAll: opts.KeepAll,
		MaxFindings: cmp.Or(opts.MaxFindings, 1000), AcceptDamage: opts.AcceptDamage,
	}
	if !opts.NoReferences {
		run.MaxObjects, run.Others = objgraph.LinksLimit, m.siblings.Others(ctx)
	}
	if opts.Progress != nil {
		run.Progress = func(r verify.Report) { opts.Progress(VerifyProgress(r.Progress)) }
	}
	report, err = m.runVerification(ctx, run, report)
	report.Ended = m.now()
	if changesBlobs && report.Repaired > 0 {
		m.scrubbing.overtaken.Store(true)
	}
	if m.closing() {
		err = ErrClosed
	}
	return report, err
}

// runVerification continues the verification that report describes. The caller excludes packs.
func (m *Mirror) runVerification(ctx context.Context, opts verify.Options, report VerifyReport) (VerifyReport, error) {
	ctx = heal.Direct(ctx)
	if opts.KeepAll {
		ctx = heal.WithMode(ctx, heal.Reporting)
	}
	opts.Resumed = report.TID != 0
	result, err := m.verifier.Run(ctx, opts, report.internal())
	report = publicReport(result)
	if opts.AcceptDamage {
		m.archived.ForgetBlobs()
	}
	if err == nil {
		m.damage.recheck(ctx)
		m.noteBlobsVerified(ctx, opts, report)
	}
	if err == nil && !opts.KeepAll {
		m.settleChecks(ctx, opts, report)
		m.confirmVerified(ctx, opts, report)
	}
	return report, err
}

// An alias would hide the documentation of the fields, so package verify has its own report types.
// TestReportSurvivesConversion checks the conversions.

func (r VerifyReport) internal() verify.Report {
	return verify.Report{
		Progress:   verify.Progress(r.VerifyProgress),
		Started:    r.Started,
		Ended:      r.Ended,
		Backends:   r.Backends,
		LeftOut:    r.LeftOut,
		Listed:     convertAll(r.Listed, Finding.internal),
		Wrong:      r.Wrong,
		Degraded:   r.Degraded,
		Kept:       r.Kept,
		Unread:     r.Unread,
		LostBlobs:  r.LostBlobs.internal(),
		References: r.References.internal(),
		Archives:   verify.ArchiveReport(r.Archives),
	}
}

func publicReport(r verify.Report) VerifyReport {
	return VerifyReport{
		VerifyProgress: VerifyProgress(r.Progress),
		Started:        r.Started,
		Ended:          r.Ended,
		Backends:       r.Backends,
		LeftOut:        r.LeftOut,
		Listed:         convertAll(r.Listed, publicFinding),
		Wrong:          r.Wrong,
		Degraded:       r.Degraded,
		Kept:           r.Kept,
		Unread:         r.Unread,
		LostBlobs:      publicLostBlobs(r.LostBlobs),
		References:     publicReferences(r.References),
		Archives:       ArchiveReport(r.Archives),
	}
}

func (r *ReferenceReport) internal() *verify.References {
	if r == nil {
		return nil
	}
	convert := func(d DanglingReference) objgraph.Dangling { return objgraph.Dangling(d) }
	return &verify.References{Error: r.Error, References: objgraph.References{
		Dangling: r.Dangling, Listed: convertAll(r.Listed, convert), Unreadable: r.Unreadable, FirstUnreadable: r.FirstUnreadable,
		Unresolved: r.Unresolved, ListedUnresolved: convertAll(r.ListedUnresolved, convert),
	}}
}

func publicReferences(r *verify.References) *ReferenceReport {
	if r == nil {
		return nil
	}
	convert := func(d objgraph.Dangling) DanglingReference { return DanglingReference(d) }
	return &ReferenceReport{
		Dangling:         r.Dangling,
		Listed:           convertAll(r.Listed, convert),
		Unreadable:       r.Unreadable,
		FirstUnreadable:  r.FirstUnreadable,
		Error:            r.Error,
		Unresolved:       r.Unresolved,
		ListedUnresolved: convertAll(r.ListedUnresolved, convert),
	}
}

func (f Finding) internal() verify.Finding {
	f.Outvoted = f.Outvoted || legacy.Outvoted(f.Detail)
	f.Lost = f.Lost || legacy.BlobLost(f.Detail)
	return verify.Finding{Difference: verify.Difference(f)}
}

func publicFinding(f verify.Finding) Finding { return Finding(f.Difference) }

// convertAll converts each element of from. The result is nil if from is empty.
func convertAll[A, B any](from []A, convert func(A) B) (to []B) {
	for _, a := range from {
		to = append(to, convert(a))
	}
	return to
}

// The adapters below present the mirror to the packages compare and verify. They are separate,
// unexported types, because methods on Mirror would become public API.

var (
	_ compare.Env    = mirrorEnv{}
	_ verify.Mirror  = mirrorEnv{}
	_ verify.Locked  = lockedMirror{}
	_ verify.Replica = (*session)(nil)
)

func newVerifier(m *Mirror) *verify.Verifier {
	return verify.New(m.env(), verify.Config{
		Clock:            m.now,
		ProgressInterval: progressInterval,
		RetryDelay:       m.cfg.RetryMin,
		CopyBlobs:        m.cfg.AutoRecover == AutoRecoverOn,
		Damage:           m.damage.List,
		CheckFiles:       m.checkFiles,
		Archives:         m.archives,
		TempFile:         func() (verify.TempFile, error) { return m.cfg.tempFile() },
	})
}

// checkFiles verifies the auxiliary files of the named backends and of the state directory (rule Q14). The faults
// are reported as those of reads are. No error here fails a backend: its health check judges the disk.
func (m *Mirror) checkFiles(ctx context.Context, compared []string) {
	ctx = heal.Direct(ctx)
	warn := func(err error, attrs ...any) {
		if err != nil && ctx.Err() == nil && !errors.Is(err, errors.ErrUnsupported) {
			m.cfg.Logger.Warn("cannot verify auxiliary files", append(attrs, "err", err)...)
		}
	}
	for _, s := range m.view.Load().sessions {
		if slices.Contains(compared, s.Name()) {
			warn(s.replica.For(guard.Maintain).CheckFiles(ctx), "backend", s.Name())
		}
	}
	if r, ok := m.ledger.register.(*FileRegister); ok {
		warn(r.checkFiles(ctx, m.tunables().Timeouts.Register, func(f heal.Fault) { m.reportFault("", f) }), "directory", r.dir)
	}
}

// archives converts Config.Archives for the packages verify and archived.
func (m *Mirror) archives() []verify.Archive {
	if m.cfg.Archives == nil {
		return nil
	}
	return convertAll(m.cfg.Archives(), func(a Archive) verify.Archive {
		converted := verify.Archive{Name: a.Name, Recheck: a.Recheck, Iterate: a.Iterate}
		if a.Blobs != nil {
			converted.Blobs = func(ctx context.Context) (verify.ArchivedBlobs, error) { return a.Blobs(ctx) }
		}
		return converted
	})
}

// mirrorEnv implements compare.Env and verify.Mirror, which document its methods.
type mirrorEnv struct{ m *Mirror }

func (m *Mirror) env() mirrorEnv { return mirrorEnv{m} }

func (e mirrorEnv) ReadTimeout() time.Duration               { return e.m.readTimeout() }
func (e mirrorEnv) PackTimeout() time.Duration               { return e.m.tunables().Timeouts.Pack }
func (e mirrorEnv) Detached(d time.Duration) deadline.Policy { return e.m.detached(d) }
func (e mirrorEnv) LastTID() TID                             { return e.m.view.Load().last }
func (e mirrorEnv) Logger() *slog.Logger                     { return e.m.cfg.Logger }
func (e mirrorEnv) PartialBlobsChanged()                     { e.m.updateBlobWarning() }

func (e mirrorEnv) View() verify.View {
	v := e.m.view.Load()
	return verify.View{Last: v.last, Serving: asReplicas(v.sessions), LeftOut: e.m.notIn(v)}
}

func (e mirrorEnv) Membership() verify.Membership {
	record := e.m.membership()
	names := record.Backends.Names
	return verify.Membership{
		InSync: record.Backends.InSync(), PackHorizon: record.PackHorizon, MayBePackedDifferently: record.mayBePackedDifferently(),
		FullBackends: len(names(func(b roster.Entry) bool { return b.IsFull() || b.Role.Configured == RoleFull })),
		Unpacked:     names(func(b roster.Entry) bool { return b.Unpacked }),
		Unconfirmed:  names(func(b roster.Entry) bool { return b.UnconfirmedCopy }),
	}
}

func (e mirrorEnv) Lock(ctx context.Context) (verify.Locked, error) {
	if err := e.m.pipeline.lockResolved(checked(ctx)); err != nil {
		return nil, err
	}
	return lockedMirror(e), nil
}

func (e mirrorEnv) Iterate(ctx context.Context, from, through TID) iter.Seq2[*Transaction, error] {
	return e.m.Iterate(ctx, from, through)
}

func (e mirrorEnv) Background(ctx context.Context, operation string, yield func()) (done func(), err error) {
	return e.m.exclusion.BeginBackground(ctx, operation, yield, func(string) {})
}

func (e mirrorEnv) BlobReplicas(serving []verify.Replica, tid TID) (replicas []verify.Replica, complete bool) {
	replicas, complete = slices.Clone(serving), true
	for _, s := range e.m.snapshots() {
		switch {
		case s.role.Actual == RoleSpare || slices.Contains(serving, verify.Replica(s.session)):
		case s.state == StateFollowing && s.session != nil && s.lastTID >= tid:
			replicas = append(replicas, s.session)
		default:
			complete = false
		}
	}
	return replicas, complete
}

func (e mirrorEnv) LostBlobs() *verify.BlobList { return e.m.membership().LostBlobs.internal() }

func (e mirrorEnv) UpdateLostBlobs(ctx context.Context, edit func(*verify.BlobList) *verify.BlobList) error {
	return e.m.ledger.setLost(checked(ctx), edit)
}

// checked returns the context for work that may copy an in-doubt transaction, which [VerifyOptions.KeepAll] must not affect.
func checked(ctx context.Context) context.Context { return heal.WithMode(ctx, heal.Repairing) }

// notIn returns the names of the backends that do not serve v.
func (m *Mirror) notIn(v *view) (names []string) {
	for _, snap := range m.snapshots() {
		if !slices.ContainsFunc(v.sessions, func(s *session) bool { return s.b == snap.backend }) {
			names = append(names, snap.name)
		}
	}
	return names
}

// lockedMirror implements verify.Locked. It exists only while the commit slot is held.
type lockedMirror struct{ m *Mirror }

func (l lockedMirror) Unlock() { l.m.pipeline.unlock() }

func (l lockedMirror) Live() []verify.Replica {
	live, _ := l.m.inSyncSessions()
	return asReplicas(live)
}

func (l lockedMirror) Read(
	ctx context.Context, replicas []verify.Replica, read func(context.Context, verify.Replica) (any, error),
) []verify.Result {
	sessions := convertAll(replicas, func(r verify.Replica) *session { return r.(*session) })
	results := round(ctx, l.m, "compare", sessions, l.m.readTimeout(),
		func(ctx context.Context, i int, _ guard.Direct) (any, error) { return read(ctx, sessions[i]) })
	return convertAll(results, func(r result[any]) verify.Result { return verify.Result{Value: r.Value, Err: r.Err} })
}

func (l lockedMirror) Write(ctx context.Context, target verify.Replica, write func(context.Context) (string, error)) (string, error) {
	r := round(context.WithoutCancel(ctx), l.m, "mend", []*session{target.(*session)}, l.m.tunables().Timeouts.Vote,
		func(ctx context.Context, _ int, _ guard.Direct) (string, error) { return write(ctx) })[0]
	return r.Value, r.Err
}

func (l lockedMirror) Degrade(ctx context.Context, names []string, reason func(name string) string) (kept string, err error) {
	m := l.m
	wrong := slices.DeleteFunc(slices.Clone(m.backends), func(b *backend) bool { return !slices.Contains(names, b.cfg.Name) })
	if err := m.checkRemaining(ctx, wrong, max(1, m.tunables().WriteQuorum, m.tunables().StartQuorum)); err != nil {
		if ctx.Err() != nil {
			return "", err
		}
		return err.Error(), nil
	}
	if err := m.ledger.dropDamaged(ctx, wrong, reason); err != nil {
		return "", unavailable(err)
	}
	return "", nil
}

func (l lockedMirror) MarkDamaged(ctx context.Context, name, reason string) error {
	if l.m.membership().Backends.Get(name).Damaged {
		return nil
	}
	return l.m.ledger.update(ctx, "verification found damage; "+reason, func(next *membership) { next.Backends.Edit(name).Damaged = true })
}

func (l lockedMirror) Repaired(name, reason string) {
	m := l.m
	if b := m.backendNamed(name); b != nil {
		b.repairs.Add(1)
		m.emit(Event{Kind: EventRepair, Backend: name, Reason: reason})
	}
}

// A session is a compare.Replica and a verify.Replica.

func (s *session) Name() string                      { return s.b.cfg.Name }
func (s *session) Storage() Storage                  { return s.storage }
func (s *session) Failed() bool                      { return s.dead.Load() }
func (s *session) Fail(reason error)                 { s.fault(reason) }
func (s *session) AwaitReleases(ctx context.Context) { s.awaitReleases(ctx) }
func (s *session) CountRepair()                      { s.b.repairs.Add(1) }

func asReplicas(sessions []*session) []verify.Replica {
	return convertAll(sessions, func(s *session) verify.Replica { return s })
}
