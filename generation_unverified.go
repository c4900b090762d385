package raidstorage

import (
	"context"
	"reflect"
	"slices"

	"github.com/zeoraid/raidstorage/internal/mirror/compare"
	"github.com/zeoraid/raidstorage/internal/mirror/roster"
	"github.com/zeoraid/raidstorage/internal/mirror/verify"
	"github.com/zeoraid/raidstorage/internal/text/cmdline"
)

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
