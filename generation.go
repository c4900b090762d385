package raidstorage

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"reflect"
	"slices"

	"github.com/zeoraid/raidstorage/internal/base/deadline"
	"github.com/zeoraid/raidstorage/internal/base/opening"
	"github.com/zeoraid/raidstorage/internal/mirror/compare"
	"github.com/zeoraid/raidstorage/internal/mirror/health"
	"github.com/zeoraid/raidstorage/internal/mirror/roster"
	"github.com/zeoraid/raidstorage/internal/mirror/verify"
	"github.com/zeoraid/raidstorage/internal/text/cmdline"
)

// A restore, or the acceptance of a rewritten log, can change data under the same tids. Each begins a generation (rule S16), in
// the same update of the membership record that chooses the log. The backups then write a new base, and the other
// backends have their blobs compared (recovery_compare.go, startup_generation.go).

// Generation implements [health.Generational].
func (h healthMonitor) Generation() health.Generation {
	g := h.m.membership().Generation
	return health.Generation{ID: g.ID, Blobs: g.Blobs}
}

// beginGeneration begins one for a log that ends at end.
func (m *membership) beginGeneration(origin opening.Origin, end TID) {
	g := &m.Generation
	g.ID = rand.Text()
	switch {
	case origin.Served:
	case origin.Archived && origin.Blobs == g.Blobs:
		g.Replaced = end // a released version may have archived other blobs than the backends have
	default:
		g.Blobs, g.Replaced, g.Foreign = g.ID, end, end
		m.Backends.EditAll(func(e *roster.Entry) { e.Matched = false })
	}
}

// generationNote names a copy of the generation. Versions up to 0.7 drop it from the record, but leave notes alone.
const generationNote = "generation"

type notedGeneration struct {
	Mirror     string                  `json:"mirror"`
	Generation health.GenerationRecord `json:"generation"`
}

// inheritGeneration gives a record without a generation the last one that its mirror had.
func (l *ledger) inheritGeneration(ctx context.Context, record *Membership) {
	book, ok := l.m.Notebook()
	if !ok || record.Epoch == 0 {
		return
	}
	text, err := deadline.Call(ctx, deadline.Policy{Timeout: l.m.tunables().Timeouts.Register}, func(ctx context.Context) (json.RawMessage, error) {
		return book.ReadNote(ctx, generationNote)
	})
	if err == nil && text != nil {
		err = json.Unmarshal(text, &l.noted)
	}
	switch {
	case record.Generation.ID != "":
	case err != nil:
		l.m.cfg.Logger.Warn("cannot read the copy of the mirror's generation", "err", err)
	case l.noted.Mirror == record.Mirror:
		record.Generation = l.noted.Generation
	}
}

// noteGeneration brings the copy up to date. After a failure, the next start does. The caller holds the commit slot.
func (l *ledger) noteGeneration(ctx context.Context) {
	record := l.m.membership().stored()
	note := notedGeneration{record.Mirror, record.Generation}
	book, ok := l.m.Notebook()
	if !ok || note.Generation.ID == "" || reflect.DeepEqual(note, l.noted) || l.unstored.Load() {
		return
	}
	text, _ := json.Marshal(note) // it has only strings and tids
	err := deadline.Do(ctx, deadline.Policy{Timeout: l.m.tunables().Timeouts.Register}, func(ctx context.Context) error {
		return book.WriteNote(ctx, generationNote, text)
	})
	if err != nil {
		l.m.cfg.Logger.Warn("cannot store the copy of the mirror's generation", "err", err)
	}
}

// A backend whose blobs could not be made equal to those of a new generation joins nevertheless. It has a warning until a
// verification or a full recovery has compared them.

const warningBlobsUncompared = "blobs-uncompared"

// noteIncomparable logs that s or source cannot describe its blobs, as a ZEO server cannot. It reports whether
// there are known to be any.
func (s *session) noteIncomparable(ctx context.Context, source *session, through TID) (hasBlobs bool) {
	hasBlobs = compare.HasBlobs(ctx, source.storage, through) || compare.HasBlobs(ctx, s.storage, through)
	isUnknown := !s.replica.KeepsSums() && !source.replica.KeepsSums() && s.replica.Supports(reflect.TypeFor[BlobLoader]())
	if hasBlobs || isUnknown {
		s.m.cfg.Logger.Warn("backend joins without a comparison of its blobs, which a restore may have changed", "backend", s.Name(), "hint", "run zeoraid verify -blobs")
	}
	return hasBlobs
}

// withoutUnverified returns the sessions that are known to have the blobs of this generation.
func (m *Mirror) withoutUnverified(sessions []*session) []*session {
	record := m.membership()
	return slices.DeleteFunc(slices.Clone(sessions), func(s *session) bool { return record.Backends.Get(s.Name()).Unverified })
}

// recordBlobs durably sets whether the generation lists b as unverified, and as matched. It acquires the commit slot.
func (b *backend) recordBlobs(ctx context.Context, unverified, matched bool) error {
	name := b.cfg.Name
	if e := b.entry(); e.Unverified == unverified && e.Matched == matched {
		return nil
	}
	if err := b.m.checkStoreWritable(ctx); err != nil {
		return err
	}
	defer b.updateUnverifiedWarning()
	reason := "compared the blobs of " + name
	if unverified {
		reason = name + " may have outdated blobs"
	}
	return b.updateEntry(ctx, reason, func(e *roster.Entry) { e.Unverified, e.Matched = unverified, matched })
}

func (b *backend) updateUnverifiedWarning() {
	snap := b.snapshot()
	if !snap.entry().Unverified {
		b.m.ClearWarning(warningBlobsUncompared, snap.name)
		return
	}
	command := cmdline.Build("verify", "-blobs")
	if snap.role.Actual != RoleFull { // no verification reads it
		command = cmdline.OnBackend("recover", snap.name, "-full")
	}
	b.m.SetWarning(Warning{Kind: warningBlobsUncompared, Backend: snap.name,
		Message: "the mirror's files were replaced, and this backend may still have other blobs",
		Hint:    "if it has, replace it with an empty storage; to compare them, run: " + command})
}

// noteBlobsVerified clears the warnings of the backends whose blobs a verification has found equal.
func (m *Mirror) noteBlobsVerified(ctx context.Context, opts verify.Options, report VerifyReport) {
	differences := report.Findings - report.Repaired - report.Archives.Findings
	if report.LostBlobs != nil {
		differences -= report.LostBlobs.Count
	}
	isComplete := opts.Blobs && !opts.Resumed && len(report.Unread) == 0 // an earlier part may precede the generation
	if !isComplete || differences > 0 || opts.KeepAll {
		return
	}
	isWitness := func(name string) bool { return !m.membership().Backends.Get(name).Unverified }
	if !slices.ContainsFunc(report.Backends, isWitness) && len(report.LeftOut) > 0 {
		return
	}
	for _, name := range report.Backends {
		if b := m.backendNamed(name); b != nil {
			_ = b.recordBlobs(ctx, false, false) // or the next verification does
		}
	}
}
