package raidstorage

import (
	"context"
	"slices"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/mirror/transform"
)

// checkCodec returns an error if s, which has just been opened, was filled through a codec that its backend now lacks
// (rule V23). The mirror would serve the stored records, and write plain ones among them. It also fails for a storage that
// was written to without its codec, if the mirror can do without it: that log would be the longest, and could not be copied.
func (s *session) checkCodec(ctx context.Context, opened Storage) error {
	m, b := s.m, s.b
	if err := transform.CheckLastWrite(opened); err != nil && !b.isOnlySource() {
		return err
	}
	e := b.entry()
	// A codec is part of the identity. Another host would send many records for the check, at each takeover (rule N2).
	trustsIdentity := e.Identity != "" || s.remote != nil
	isAsRecorded := e.InSync && trustsIdentity && e.Identity == b.cfg.Identity
	if isAsRecorded || m.belowCodec || b.codecChecked.Load() {
		b.codecChecked.Store(true)
		return nil
	}
	err := transform.CheckUnencoded(ctx, s.storage)
	switch {
	case err == nil:
		b.codecChecked.Store(true)
	case !lacksCodec(err):
		return ctx.Err() // a later read reports the failure, if it persists
	case !m.servesEncoded(ctx):
		return err
	}
	return nil
}

// isOnlySource reports whether the operator has chosen b, or no other backend can hold every acknowledged transaction.
func (b *backend) isOnlySource() bool {
	m := b.m
	if slices.Contains(m.cfg.Force, b.cfg.Name) && !m.wasForced(m.cfg.Force) {
		return true
	}
	isFirstStart := m.membership().Epoch == 0
	return !slices.ContainsFunc(m.full(), func(other *backend) bool {
		return other != b && (isFirstStart || other.entry().InSync)
	})
}

// servesEncoded reports whether the mirror's own records are encoded, because its clients have a codec.
func (m *Mirror) servesEncoded(ctx context.Context) bool {
	needsCodec := func(s *session) bool { return lacksCodec(transform.CheckUnencoded(ctx, s.storage)) }
	return slices.ContainsFunc(m.view.Load().sessions, needsCodec)
}

// lacksCodec reports whether err says that a storage was opened without the codec that it was filled with.
func lacksCodec(err error) bool { return errtype.Is[*transform.MismatchError](err) }
