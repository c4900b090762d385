package raidstorage

import (
	"context"
	"errors"
	"slices"

	"github.com/zeoraid/raidstorage/internal/format/checksum"
)

// A copy gets a new checksum, so a recovery that copied damaged data would hide the damage. It
// therefore has its sources verify their checksums, and takes a damaged transaction from the next
// source (rule V3). If all have the damage, redundancy matters more, and the transaction is copied.

// maxUnverifiable is the number of transactions without an intact copy after which a recovery stops
// verifying. Each costs a seek on every source.
const maxUnverifiable = 100

// sourceDamage tracks the checksum failures of one recovery.
type sourceDamage struct {
	after        TID        // the transaction after this one is damaged
	on           []*session // on these sources
	unverifiable int
}

// skipDamaged reports whether err is a checksum failure, and notes it. The source stays in sync,
// because it may have the only intact copy of another transaction.
func (r *recovery) skipDamaged(source *session, err error) bool {
	corrupt, ok := errors.AsType[*CorruptError](err)
	d := &r.sources.damage
	if !ok || corrupt.Reason != checksum.Mismatch || d.has(source, r.last) || d.unverifiable >= maxUnverifiable {
		return false
	}
	if d.after != r.last {
		d.after, d.on = r.last, nil
	}
	d.on = append(d.on, source)
	r.m.cfg.Logger.Warn("backend has a damaged transaction", "backend", source.b.cfg.Name, "err", err, "hint", `run "zeoraid verify -repair"`)
	return true
}

func (d *sourceDamage) has(source *session, after TID) bool {
	return d.after == after && slices.Contains(d.on, source)
}

// verifying returns the context for reading the next chunk from source. asItIs is set if the rotation
// has returned to a source on which the next transaction is damaged. Only that one is then copied.
func (r *recovery) verifying(ctx context.Context, source *session) (_ context.Context, asItIs bool) {
	d := &r.sources.damage
	switch {
	case d.has(source, r.last):
		d.unverifiable++
		r.m.cfg.Logger.Warn("copying a transaction that no source has intact", "backend", r.b.cfg.Name, "after", r.last)
		return ctx, true
	case d.unverifiable >= maxUnverifiable:
		return ctx, false
	}
	return checksum.Verifying(ctx), false
}
