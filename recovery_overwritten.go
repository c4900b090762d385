package raidstorage

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/zeoraid/raidstorage/internal/mirror/compare"
	"github.com/zeoraid/raidstorage/internal/text/cmdline"
)

// A backend is rewound if it holds an older state than it once had. Usually a backup or a snapshot
// was restored there. The mirror cannot know whether that is meant to replace the database or only
// to speed up a resync. It brings the backend up to date, which loses nothing, and warns until an
// operator acknowledges it (rule O9). The record stores the warning before anything is copied,
// because the copy destroys the evidence.

// warningOverwritten is the kind of that warning. It ends with the next [Mirror.Recover] of the
// backend, or with a forced start from it.
const warningOverwritten = "backend-overwritten"

// rewound reports whether a log that ends at end, and is packed up to horizon, is an older
// state of one that had reached a transaction. An empty log is a new disk. A pack outside the
// mirror may have dropped the last transactions as garbage.
func (m Membership) rewound(end, horizon, reached TID) bool {
	return end > 0 && end < reached && (horizon < end || horizon <= m.PackHorizon)
}

// warnIfRewound raises the warning if the recovery is about to overwrite a rewound target.
func (r *recovery) warnIfRewound(ctx context.Context, c compare.Fork) error {
	name, record := r.b.cfg.Name, r.record()
	if r.opts.Rollback || slices.Contains(record.New, name) || !record.rewound(c.End, c.TargetHorizon, record.Reached[name]) {
		return nil
	}
	if err := r.m.checkStoreWritable(ctx); err != nil {
		return err
	}
	err := r.b.amend(ctx, name+" has an older state", func(next *Membership) {
		next.setOverwritten(name, c.End)
		delete(next.Reached, name) // or an interrupted copy would look like another restore
	})
	if err == nil {
		r.b.warnOverwritten()
	}
	return err
}

// noteRestoredRecord marks the backends in all that end before keep as overwritten, if the record
// has been restored together with them. The record then calls them complete, and keep looks as if
// another program had written to it (rule S9). Only the checksums of a mirror's commits tell the two apart.
func (st *startup) noteRestoredRecord(ctx context.Context, next *Membership, all []candidate, keep candidate) {
	for _, c := range all {
		_, doubtful := st.m.ledger.doubtful[c.s.b]
		isBehind := c.end() != 0 && c.end() < keep.end()
		isNew := slices.Contains(next.New, c.name())
		if !isBehind || c.s.hold() != nil || doubtful || isNew {
			continue
		}
		horizon, err := onWorker(ctx, st.m, "inspect", c.s, func(ctx context.Context) (TID, error) { return compare.PackHorizon(ctx, c.s.storage) })
		if err == nil && next.rewound(c.end(), horizon, keep.end()) && !st.writtenWithoutChecksums(ctx, keep, c.end()) {
			next.setOverwritten(c.name(), c.end())
			delete(next.Reached, c.name())
		}
	}
}

// writtenWithoutChecksums reports whether c would store checksums, and has none for its last
// transaction and for the one that follows after.
func (st *startup) writtenWithoutChecksums(ctx context.Context, c candidate, after TID) bool {
	prover, err := Can[Prover](c.s.storage)
	if err != nil {
		return false
	}
	without, _ := onWorker(ctx, st.m, "inspect", c.s, func(ctx context.Context) (bool, error) {
		first, _, err := compare.FirstFrom(ctx, c.s.storage, after+1, c.end())
		for _, tid := range []TID{first, c.end()} {
			if proof, failed := prover.Prove(ctx, tid, nil); failed != nil || proof != ProofNone {
				return false, err
			}
		}
		return true, err
	})
	return without
}

// warnOverwritten raises the warning if the record has one for b.
func (b *backend) warnOverwritten() {
	record := b.m.ledger.current()
	end, ok := record.Overwritten[b.cfg.Name]
	if !ok {
		return
	}
	back := "preview a rewind with: " + cmdline.Build("rewind", "-to", end.String())
	if end < record.PackHorizon {
		back = "restore it again, " + b.forceHint()
	}
	b.m.SetWarning(Warning{
		Kind: warningOverwritten, Backend: b.cfg.Name,
		Message: fmt.Sprintf("found with an older state that ends on %s, as after restoring a backup; it is overwritten with the current database", formatTime(end)),
		Hint:    fmt.Sprintf("to go back to that state, %s; to clear this warning, run: %s", back, cmdline.OnBackend("recover", b.cfg.Name)),
	})
}

// acknowledgeOverwritten ends the warning about the named backend.
func (m *Mirror) acknowledgeOverwritten(ctx context.Context, name string) error {
	if b := m.backendNamed(name); b != nil && m.ledger.current().Overwritten[name] != 0 {
		if err := m.checkStoreWritable(ctx); err != nil {
			return err
		}
		if err := b.amend(ctx, "an operator has acknowledged that "+name+" was overwritten", func(next *Membership) { next.setOverwritten(name, 0) }); err != nil {
			return err
		}
	}
	m.ClearWarning(warningOverwritten, name)
	return nil
}

// resumeOverwritten raises the warnings that the record holds after a startup. A forced start has
// settled those of its backends.
func (m *Mirror) resumeOverwritten(ctx context.Context) {
	for _, b := range m.backends {
		if !m.ledger.forceApplied || b.notForced() || m.acknowledgeOverwritten(ctx, b.cfg.Name) != nil {
			b.warnOverwritten()
		}
	}
}

// setOverwritten sets or, if end is 0, deletes an entry. Records share the map, so it is copied on write.
func (m *Membership) setOverwritten(name string, end TID) {
	m.Overwritten = maps.Clone(m.Overwritten)
	ensureMap(&m.Overwritten)
	if m.Overwritten[name] = end; end == 0 {
		delete(m.Overwritten, name)
	}
	if len(m.Overwritten) == 0 {
		m.Overwritten = nil
	}
}
