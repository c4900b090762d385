package admin

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/inspect/objgraph"
	"github.com/zeoraid/raidstorage/internal/server/reports/usage"
	"github.com/zeoraid/raidstorage/internal/state/damage"
	"github.com/zeoraid/raidstorage/internal/text/cmdline"
	"github.com/zeoraid/raidstorage/storage"
)

// Verify is the progress of a verification, the JSON form of [raidstorage.VerifyProgress].
type Verify struct {
	Phase        string `json:"phase"`
	TID          TID    `json:"tid"`
	Through      TID    `json:"through"`
	OID          OID    `json:"oid"`
	Transactions int64  `json:"transactions"`
	Objects      int64  `json:"objects"`
	Bytes        int64  `json:"bytes"`
	Findings     int64  `json:"findings"`
	Repaired     int64  `json:"repaired"`
	// Done estimates the fraction of the work that is done, and Left the time left. Each is 0 if unknown.
	Done float64          `json:"done,omitempty"`
	Left storage.Duration `json:"left_ns,omitempty"`
}

// Report is the result of a verification, the JSON form of [raidstorage.VerifyReport].
type Report struct {
	Verify
	Started  time.Time        `json:"started"`
	Ended    time.Time        `json:"ended"`
	Backends []string         `json:"backends"`
	LeftOut  []string         `json:"left_out,omitempty"` // backends skipped because they are asynchronous or not in sync
	Listed   []Finding        `json:"listed"`             // the first findings; Findings counts all
	Wrong    map[string]int64 `json:"wrong,omitempty"`
	Degraded []string         `json:"degraded,omitempty"`
	// LostBlobs describes the blobs whose files are missing on every backend. Each such blob counts as
	// one finding per backend.
	LostBlobs *LostBlobs `json:"lost_blobs,omitempty"`
	// Kept is the reason why faulty backends were not degraded. Unread maps each backend that could not
	// be compared completely to the cause.
	Kept   string            `json:"kept,omitempty"`
	Unread map[string]string `json:"unread,omitempty"`
	// References lists the dangling references, which are not findings. It is nil if they were not checked.
	References *References `json:"references,omitempty"`
	// Archives describes the use of the mirror's backups.
	Archives raidstorage.ArchiveReport `json:"archives,omitzero"`
	// BlobsSkipped is true if the mirror supports blobs, but their contents were not compared.
	BlobsSkipped bool `json:"blobs_skipped,omitempty"`
}

// Finding is one difference found on a backend, the JSON form of [raidstorage.Finding].
type Finding struct {
	Backend  string `json:"backend"`
	Kind     string `json:"kind"`
	OID      OID    `json:"oid"`
	TID      TID    `json:"tid"`
	Detail   string `json:"detail,omitempty"`
	File     string `json:"file,omitempty"` // a damaged auxiliary file, such as an index
	Wrong    bool   `json:"wrong"`
	Repaired bool   `json:"repaired,omitempty"`
	Text     string `json:"text"` // a human-readable description of the finding
}

// OID is an object id that is encoded in JSON as 16 hex digits.
type OID storage.OID

// String returns the 16 hex digits.
func (o OID) String() string { return storage.OID(o).String() }

// MarshalText encodes o as 16 hex digits.
func (o OID) MarshalText() ([]byte, error) { return []byte(o.String()), nil }

// UnmarshalText decodes the output of [OID.MarshalText]. It returns a [*storage.InvalidError]
// for invalid input.
func (o *OID) UnmarshalText(b []byte) error {
	v, err := storage.ParseOID(string(b))
	*o = OID(v)
	return err
}

// verifier is the type of verifyMirror, which tests replace.
type verifier func(ctx context.Context, m *raidstorage.Mirror, q Request, progress func(Verify)) (*Report, error)

// errVerifyCanceled is the result of a verification that a request has canceled.
var errVerifyCanceled = errors.New("the verification was canceled")

// verify starts or cancels a verification.
func (s *Server) verify(q *request) {
	if q.body.Cancel {
		s.cancelVerification(q)
		return
	}
	owner := q.ctx
	if q.body.Detach {
		owner = s.ctx
	}
	q.run(owner, nil, "verified", func(ctx context.Context, j *job) {
		j.report, j.err = s.verifier(ctx, q.mirror, q.body, func(v Verify) {
			j.publish(Message{Type: TypeProgress, Verify: &v, Time: s.cfg.Clock().UTC(), Text: fmt.Sprintf(
				"%s: %d transactions, %d objects, %d bytes compared, %d findings, %d repaired", v.Phase, v.Transactions, v.Objects, v.Bytes, v.Findings, v.Repaired)})
		})
		if j.err != nil && j.stopped.Load() {
			j.err = errVerifyCanceled
		}
	})
}

func (s *Server) cancelVerification(q *request) {
	text := "no detached verification is running"
	if j := s.runningJob(OpVerify, q.name); j != nil && j.request.Detach {
		j.stopped.Store(true)
		j.cancel()
		text = errVerifyCanceled.Error()
	}
	q.answer("cancel the verification of mirror "+q.name, text)
}

// Scrub is the JSON form of [raidstorage.ScrubStatus].
type Scrub struct {
	Interval       storage.Duration `json:"interval_ns"`
	BytesPerSecond int64            `json:"bytes_per_second"`
	Repair         bool             `json:"repair"`
	Running        *Verify          `json:"running,omitempty"` // nil between runs
	Started        time.Time        `json:"started,omitzero"`
	Waits          string           `json:"waits,omitempty"` // what the scrub is waiting for, if anything
	Next           time.Time        `json:"next,omitzero"`
	Last           *Report          `json:"last,omitempty"` // the result of the last completed run
	Runs           int64            `json:"runs"`
	Bytes          int64            `json:"bytes"`
	Findings       int64            `json:"findings"`
	Repaired       int64            `json:"repaired"`
}

func scrubOf(st *raidstorage.ScrubStatus) *Scrub {
	if st == nil {
		return nil
	}
	s := &Scrub{
		Interval: st.Interval, BytesPerSecond: st.BytesPerSecond, Repair: st.Repair, Started: st.Started, Waits: st.Waits, Next: st.Next,
		Runs: st.Runs, Bytes: st.Bytes, Findings: st.Findings, Repaired: st.Repaired,
	}
	if st.Running != nil {
		running := verifyOf(*st.Running)
		s.Running = &running
	}
	if st.Last != nil {
		s.Last = reportOf(*st.Last)
	}
	return s
}

// Alone reports whether fewer than two backends were compared. Such a report does not show that any
// backend is correct.
func (r *Report) Alone() bool { return len(r.Backends) < 2 }

// checkDisks follows the number of repairs, unless they include an operator's acceptances.
const checkDisks = ": check the disks"

// verdict summarizes a verification that has left no differences.
func (r *Report) verdict() string { return r.verdictWith(checkDisks) }

func (r *Report) verdictWith(advice string) string {
	text := "the backends are identical: " + strings.Join(r.Backends, ", ") + r.blobCaveat()
	switch {
	case r.Alone():
		text = fmt.Sprintf("only %s is in sync and readable: nothing to compare it with", strings.Join(r.Backends, ", "))
	case r.Transactions == 0 && r.Objects == 0:
		text = "the backends are empty: " + strings.Join(r.Backends, ", ")
	}
	if len(r.LeftOut) > 0 {
		text += "; skipped: " + strings.Join(r.LeftOut, ", ")
	}
	if r.Repaired > 0 {
		text += fmt.Sprintf("; %d findings were repaired%s", r.Repaired, advice)
	}
	return text + r.unreadArchives()
}

// blobCaveat returns the clause that qualifies "identical" if the blobs were skipped.
func (r *Report) blobCaveat() string {
	if r.BlobsSkipped {
		return "; blobs were not compared"
	}
	return ""
}

// unreadArchives returns a clause for each backup that could not be read.
func (r *Report) unreadArchives() (text string) {
	for _, name := range slices.Sorted(maps.Keys(r.Archives.Unread)) {
		text += fmt.Sprintf("; backup %s could not be read: %s", name, oneLine(r.Archives.Unread[name]))
	}
	return text
}

// identical reports whether the backends are equal after the repairs: all other findings are blobs that are
// missing on every backend, or that differ from a backup.
func (r *Report) identical() bool {
	left := r.Findings - r.Repaired - r.Archives.Findings
	return left == 0 || r.LostBlobs != nil && r.LostBlobs.Count*int64(len(r.Backends)) >= left
}

// isFault reports whether f is about data that fails its checksum or cannot be read, rather than about a difference.
func (f Finding) isFault() bool {
	return f.Kind == string(raidstorage.FindingChecksum) || f.Kind == string(raidstorage.FindingUnreadable) && !f.Wrong
}

// faults describes the listed findings that remain, if all are faults. Otherwise subject is empty.
func (r *Report) faults() (subject, hint string) {
	left := slices.DeleteFunc(slices.Clone(r.Listed), func(f Finding) bool { return f.Repaired })
	all := func(is func(Finding) bool) bool {
		return !slices.ContainsFunc(left, func(f Finding) bool { return !is(f) })
	}
	isBlob := func(f Finding) bool { return f.OID != 0 } // only a blob's fault belongs to one object
	const blobHint = "run: zeoraid verify -repair -blobs; check each blob that this leaves: to keep it as it is, " +
		"run: zeoraid verify -accept-damage -blobs; for the way back to its previous contents, run: zeoraid details"
	switch {
	case len(left) == 0 || !all(Finding.isFault):
		return "", ""
	case all(func(f Finding) bool { return damage.FileRemedy(f.File) != "" }):
		return "auxiliary files are damaged", damage.FileRemedy(left[0].File)
	case all(func(f Finding) bool { return f.Kind == string(raidstorage.FindingUnreadable) }):
		return "files cannot be read", "check the disk and the permissions; to replace the data with an intact copy, run: zeoraid verify -repair -blobs"
	case all(isBlob):
		return "blobs are damaged", blobHint
	case slices.ContainsFunc(left, isBlob):
		return "transactions and blobs are damaged", blobHint
	}
	return "transactions are damaged", "run: zeoraid verify -repair; if that finds no intact copy, check the objects, then run: zeoraid verify -accept-damage"
}

// result summarizes the verification, whatever it has found.
func (r *Report) result() string { return r.resultWith(checkDisks) }

func (r *Report) resultWith(advice string) string {
	if f := r.differences(); f != nil {
		return f.Text
	}
	return r.verdictWith(advice)
}

// sharedDamage returns the failure of a verification whose backends are identical.
func (r *Report) sharedDamage() *Failure {
	var texts, hints []string
	if lost := r.LostBlobs; lost != nil {
		texts = append(texts, lost.Text)
		if n := r.Archives.Restorable; n > 0 {
			texts = append(texts, fmt.Sprintf("a backup has %d of %d", n, lost.Count))
			hints = append(hints, "to restore blobs from a backup to file backends, run: zeoraid verify -repair")
		} else {
			hints = append(hints, "a backup may have the files: copy them to the same paths in the blob directory of every backend, then verify again")
		}
	}
	if n := r.Archives.Findings; n > 0 {
		texts = append(texts, fmt.Sprintf("their blobs differ from a backup: %d findings", n))
		hint := "restore the backup elsewhere, and check which copy is intact"
		isArchiveFault := func(f Finding) bool { return f.Kind == string(raidstorage.FindingArchive) && !f.Repaired }
		if i := slices.IndexFunc(r.Listed, isArchiveFault); i >= 0 {
			hint += "; " + damage.ArchiveChoice(raidstorage.OID(r.Listed[i].OID), raidstorage.TID(r.Listed[i].TID))
		}
		hints = append(hints, hint)
	}
	text := "the backends are identical, but " + strings.Join(texts, "; ") + r.blobCaveat() + r.unreadArchives()
	return &Failure{Kind: KindDifferent, Text: text, Hint: strings.Join(hints, "; ")}
}

// differences returns a failure if the verification has left differences or was incomplete, and nil
// otherwise.
func (r *Report) differences() *Failure {
	if r.Findings == r.Repaired && len(r.Unread) > 0 {
		f := &Failure{Kind: KindFailed, Text: "not all backends could be compared"}
		for _, name := range slices.Sorted(maps.Keys(r.Unread)) {
			f.Text += fmt.Sprintf("; %s: %s", name, r.Unread[name])
		}
		return f
	}
	if r.Findings == r.Repaired {
		return nil
	}
	if r.identical() {
		return r.sharedDamage()
	}
	f := &Failure{Kind: KindDifferent, Text: fmt.Sprintf("the backends differ: %d findings", r.Findings)}
	if subject, hint := r.faults(); subject != "" {
		f.Text, f.Hint = fmt.Sprintf("%s: %d findings", subject, r.Findings), hint
	}
	if r.Repaired > 0 {
		f.Text += fmt.Sprintf(", %d repaired", r.Repaired)
	}
	if len(r.Degraded) > 0 {
		f.Text += fmt.Sprintf(", degraded %v", r.Degraded)
		f.Hint = "check or replace its disk, then run: " + cmdline.OnBackend("recover", r.Degraded[0], "-rollback", "-wait")
	}
	if hint := r.unreadableHint(); hint != "" {
		f.Hint = hint
	}
	if r.Kept != "" {
		f.Text += "; the faulty backends were not degraded: " + r.Kept
	}
	f.Text += r.unreadArchives()
	return f
}

// verifyMirror runs Mirror.Verify. The report is nil if the verification did not complete.
func verifyMirror(ctx context.Context, m *raidstorage.Mirror, q Request, progress func(Verify)) (*Report, error) {
	r, err := m.Verify(ctx, raidstorage.VerifyOptions{
		Blobs: q.Blobs, Repair: q.Repair, KeepAll: q.KeepAll, NoReferences: q.NoReferences, BytesPerSecond: q.BytesPerSecond,
		AcceptDamage: q.AcceptDamage,
		Progress:     func(p raidstorage.VerifyProgress) { progress(verifyOf(p)) },
	})
	if err != nil {
		return nil, err
	}
	report := reportOf(r)
	_, unsupported := storage.Can[storage.BlobLoader](m)
	report.BlobsSkipped = !q.Blobs && unsupported == nil
	return report, nil
}

func reportOf(r raidstorage.VerifyReport) *Report {
	report := &Report{
		Verify: verifyOf(r.VerifyProgress), Started: r.Started, Ended: r.Ended, Backends: r.Backends, LeftOut: r.LeftOut,
		Listed: []Finding{}, Wrong: r.Wrong, Degraded: r.Degraded, LostBlobs: lostBlobsOf(r.LostBlobs), Kept: oneLine(r.Kept),
		References: referencesOf(r.References), Archives: r.Archives,
	}
	size := 0
	for _, f := range r.Listed {
		finding := Finding{
			Backend:  f.Backend,
			Kind:     string(f.Kind),
			OID:      OID(f.OID),
			TID:      TID(f.TID),
			Detail:   f.Detail,
			Wrong:    f.Wrong,
			Repaired: f.Repaired,
			Text:     oneLine(f.String()),
			File:     f.File,
		}
		b, err := encode(finding)
		if size += len(b); err != nil || size > maxLine/2 {
			break // a response line is limited to maxLine; Findings still counts all
		}
		report.Listed = append(report.Listed, finding)
	}
	for name, why := range r.Unread {
		if report.Unread == nil {
			report.Unread = make(map[string]string)
		}
		report.Unread[name] = oneLine(why)
	}
	return report
}

func referencesOf(r *raidstorage.ReferenceReport) *References {
	if r == nil {
		return nil
	}
	found := objgraph.References{
		Dangling:        r.Dangling,
		Unreadable:      r.Unreadable,
		FirstUnreadable: r.FirstUnreadable,
		Unresolved:      r.Unresolved,
	}
	for _, d := range r.ListedUnresolved {
		found.ListedUnresolved = append(found.ListedUnresolved, objgraph.Dangling(d))
	}
	for _, d := range r.Listed {
		found.Listed = append(found.Listed, objgraph.Dangling(d))
	}
	refs := usage.ReferencesOf(found)
	refs.Error = oneLine(r.Error)
	return &refs
}

func verifyOf(p raidstorage.VerifyProgress) Verify {
	return Verify{
		Phase:        string(p.Phase),
		TID:          TID(p.TID),
		Through:      TID(p.Through),
		OID:          OID(p.OID),
		Transactions: p.Transactions,
		Objects:      p.Objects,
		Bytes:        p.Bytes,
		Findings:     p.Findings,
		Repaired:     p.Repaired,
		Done:         p.Done,
		Left:         p.Left,
	}
}
