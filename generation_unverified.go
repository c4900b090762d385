package raidstorage

import (
	"context"
	"reflect"
	"slices"

	"github.com/zeoraid/raidstorage/internal/mirror/compare"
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

func (m Membership) isUnverified(name string) bool {
	return slices.Contains(m.Generation.Unverified, name)
}

func (m *Membership) setUnverified(name string, unverified bool) {
	setListed(&m.Generation.Unverified, name, unverified)
}

// withoutUnverified returns the sessions that are known to have the blobs of this generation.
func (m *Mirror) withoutUnverified(sessions []*session) []*session {
	record := m.ledger.current()
	return slices.DeleteFunc(slices.Clone(sessions), func(s *session) bool { return record.isUnverified(s.Name()) })
}

// recordBlobs durably sets whether the generation lists b as unverified, and as matched. It acquires the commit slot.
func (b *backend) recordBlobs(ctx context.Context, unverified, matched bool) error {
	record, name := b.m.ledger.current(), b.cfg.Name
	if record.isUnverified(name) == unverified && slices.Contains(record.Generation.Matched, name) == matched {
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
	return b.amend(ctx, reason, func(next *Membership) {
		next.setUnverified(name, unverified)
		setListed(&next.Generation.Matched, name, matched)
	})
}

func (b *backend) updateUnverifiedWarning() {
	snap := b.snapshot()
	if !snap.record.isUnverified(snap.name) {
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
	compared, unverified := report.Backends, m.ledger.current().Generation.Unverified
	if hasWitness := len(withoutNames(slices.Clone(compared), unverified...)) > 0; !hasWitness && len(report.LeftOut) > 0 {
		return
	}
	for _, name := range compared {
		if b := m.backendNamed(name); b != nil {
			_ = b.recordBlobs(ctx, false, false) // or the next verification does
		}
	}
}
