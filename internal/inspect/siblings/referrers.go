package siblings

// A storage remembers the storages that have referred to it, because one that is absent or starts empty would
// otherwise look like one without references (rule K21).

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/replica/health"
	"github.com/zeoraid/raidstorage/internal/state/statekinds"
	"github.com/zeoraid/raidstorage/internal/text/cmdline"
	"github.com/zeoraid/raidstorage/internal/text/plaintext"
	"github.com/zeoraid/raidstorage/storage"
)

const (
	referrersNote = statekinds.Referrers
	// warningAbsent is the kind of the warning that a storage which has referred to a mirror is absent.
	warningAbsent = "referrer-missing"
)

// referrer is what is remembered of a storage. It is stored, so it may only gain fields.
type referrer struct {
	Held storage.TID `json:"held"` // a recent transaction of its log
	// Lost means that the storage was seen without that history, so that no later pack explains the gap.
	Lost bool `json:"lost,omitempty"`
	// Misplaced means that it has referred although it is declared in another site.
	Misplaced bool `json:"misplaced,omitempty"`
}

// memory is the referrers of one storage, by name.
type memory struct {
	lock      chan struct{} // guards the fields below; a waiter can give up
	referrers map[string]referrer
	unsaved   bool
}

// withMemory calls change with the referrers of m, and saves the result. It returns the first absent one, or nil.
func (r *round) withMemory(ctx context.Context, m *member, change func(map[string]referrer) error) (*Unknown, error) {
	mem := &m.memory
	select {
	case mem.lock <- struct{}{}:
		defer func() { <-mem.lock }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	mayBeDeleted := r.thorough && m.options().Path != "" && !mem.unsaved // by the operator, as the remedy says
	if mem.referrers == nil || mayBeDeleted {
		saved := make(map[string]referrer)
		if err := m.readNote(ctx, referrersNote, &saved); err != nil {
			return nil, err
		}
		mem.referrers = saved
	}
	next := make(map[string]referrer)
	maps.Copy(next, mem.referrers)
	if err := change(next); err != nil {
		return nil, err
	}
	if !maps.Equal(next, mem.referrers) || mem.unsaved && r.thorough {
		err := m.writeNote(ctx, referrersNote, next)
		if err != nil && !mem.unsaved { // a full disk must not prevent the pack that frees it
			m.view.set.Logger.Warn("cannot save which storages refer to this one; will retry", "storage", m.name, "err", err)
		}
		mem.referrers, mem.unsaved = next, err != nil
	}
	if len(r.members) == 1 && len(next) == 0 {
		m.view.alone.Store(r.roster)
	} else {
		m.view.alone.Store(nil)
	}
	return r.reportAbsent(m, next), nil
}

// remember updates the referrers of m from the surveys, and returns the first absent one, or nil.
// A new referrer is noticed about a second after its first reference or, on a server without mirrors, by the next
// pack.
func (r *round) remember(ctx context.Context, m *member) (*Unknown, error) {
	current := r.referrersOf(m)
	return r.withMemory(ctx, m, func(all map[string]referrer) error {
		for _, other := range r.members {
			known, isKnown := all[other.name]
			isApart := !r.sites.Related(other.name, m.name)
			if known.Misplaced && isApart && !r.surveyOf(other).complete { // the evidence against the declaration may be lost
				if m == r.own {
					return &Unknown{Storage: other.name, failed: true, Advice: "it cannot be searched, and has referred to this storage " +
						"although it is declared in another site; repair it, and correct the <site> sections"}
				}
				continue
			}
			refers := slices.Contains(current, other) && !other.options().Volatile
			if isDue := isKnown != refers || isKnown && r.thorough; !isDue {
				continue
			}
			err := r.call(ctx, other, func(ctx context.Context) error { return other.updateEntry(ctx, all, refers, isApart) })
			if err != nil && isKnown && r.needs(other) {
				return other.unavailable(ctx, err)
			}
		}
		return nil
	})
}

// referrersOf returns the storages that have referred to m, or whose references are unknown. Those of its
// declared site always count, because a crash may hide their first reference from the survey.
func (r *round) referrersOf(m *member) []*member {
	return slices.DeleteFunc(r.siblingsOf(m), func(other *member) bool {
		v := r.surveyOf(other)
		isUnknown := !v.complete || v.Unreadable && !m.view.skipUnreadable.Load()
		isOfItsSite := r.sites.Declared(m.name) && r.sites.Together(m.name, other.name)
		return !isUnknown && !isOfItsSite && !r.hasReferred(other, m)
	})
}

// updateEntry updates the entry of m among the referrers of another storage.
func (m *member) updateEntry(ctx context.Context, all map[string]referrer, refers, isApart bool) error {
	if known, isKnown := all[m.name]; isKnown {
		if intact, err := m.hasHistory(ctx, known); err != nil {
			return err
		} else if !intact {
			all[m.name] = referrer{Held: known.Held, Lost: true}
			return nil
		}
	}
	if !refers {
		delete(all, m.name)
		return nil
	}
	last, err := m.storage.LastTID(ctx)
	if err != nil {
		return err
	}
	for tid, err := range compare.Backward(ctx, m.storage, last) { // a pack may have removed the last ones
		if err == nil {
			all[m.name] = referrer{Held: tid, Misplaced: isApart}
		}
		return err
	}
	return nil
}

// hasHistory reports whether the log of m continues the one that was remembered.
func (m *member) hasHistory(ctx context.Context, known referrer) (bool, error) {
	from := known.Held
	if m.mirror() != nil { // only an operator's restore takes a mirror back in time
		from = 0
	}
	if found, _, err := compare.FirstFrom(ctx, m.storage, from, known.Held); found != 0 || known.Lost || err != nil {
		return found != 0, err
	}
	horizon, err := compare.PackHorizon(ctx, m.storage)
	if horizon == 0 || horizon >= known.Held || err != nil {
		return horizon != 0, err
	}
	unpacked, _, err := compare.FirstFrom(ctx, m.storage, horizon+1, known.Held)
	return unpacked == 0, err // the transaction may have been the last that the pack covered
}

// absence says how a referrer is absent, or returns "" if it is not.
func (r *round) absence(name string, known referrer) string {
	switch {
	case r.member(name) == nil:
		return "is no longer in the configuration"
	case known.Lost:
		return "has lost its history"
	}
	return ""
}

// reportAbsent updates the warning of m, and returns the first absent referrer, or nil.
func (r *round) reportAbsent(m *member, all map[string]referrer) *Unknown {
	monitor := health.Of(m.storage)
	for _, name := range slices.Sorted(maps.Keys(all)) {
		absence := r.absence(name, all[name])
		if absence == "" || m.options().NoGC {
			continue
		}
		hint := "bring that storage back, and check that its disk is mounted; only if its data is gone for good, "
		if r.member(name) == nil {
			hint += "or if you have renamed it, "
		}
		if monitor == nil {
			hint += "delete " + plaintext.Typed(besideFile(m.options().Path).path(referrersNote))
		} else {
			hint += "run: " + cmdline.Build("forget", "-mirror", m.name, name)
			monitor.Warn(warningAbsent, fmt.Sprintf("packs remove no garbage, because storage %s may refer to it, and %s", plaintext.Line(name), absence), hint, time.Time{})
		}
		return &Unknown{Storage: name, absent: true, Advice: "it " + absence + "; " + hint}
	}
	if monitor != nil {
		monitor.Clear(warningAbsent)
	}
	return nil
}

// Forget acknowledges that an absent storage will not return with its data, so that packs remove what only it
// referred to. It returns a [*storage.InvalidError] for any other name. s may be nil.
func (s *Siblings) Forget(ctx context.Context, name string) error {
	refusal := &storage.InvalidError{Op: fmt.Sprintf("storage %q", name), Reason: "it is not a missing referrer of this mirror"}
	if s == nil {
		return refusal
	}
	r, err := s.newRound(ctx)
	if err != nil {
		return err
	}
	_, err = r.withMemory(ctx, r.own, func(all map[string]referrer) error {
		if known, isKnown := all[name]; !isKnown || r.absence(name, known) == "" {
			return refusal
		}
		delete(all, name)
		return nil
	})
	return err
}

// AddRestored makes a mirror that was restored from an archive remember the storages that the archive names, unless it
// already does. held has a tid of each. The mirror is open, but does not belong to its [Set] yet.
func AddRestored(ctx context.Context, name string, mirror storage.Storage, held map[string]uint64) error {
	if len(held) == 0 {
		return nil
	}
	m := &member{name: name, storage: mirror}
	var known map[string]referrer
	if err := m.readNote(ctx, referrersNote, &known); errtype.Is[*storage.CorruptError](err) {
		return nil // packs keep all garbage while the note is damaged
	} else if err != nil {
		return err
	}
	all := make(map[string]referrer)
	for other, tid := range held {
		if other != name && tid != 0 { // an empty storage has used nothing
			all[other] = referrer{Held: storage.TID(tid)}
		}
	}
	maps.Copy(all, known)
	return m.writeNote(ctx, referrersNote, all)
}

// Inherit adds an entry from a note that was kept elsewhere, unless that storage is known, and returns once it is saved.
// It does not affect a pack that has finished its search.
func (s *Siblings) Inherit(ctx context.Context, name string, entry json.RawMessage) error {
	var earlier referrer
	if err := json.Unmarshal(entry, &earlier); err != nil {
		return err
	}
	r, err := s.newRound(ctx)
	if err != nil {
		return err
	}
	_, err = r.withMemory(ctx, r.own, func(all map[string]referrer) error {
		if _, isKnown := all[name]; !isKnown {
			all[name] = earlier
		}
		return r.own.writeNote(ctx, referrersNote, all) // withMemory would tolerate a failure
	})
	return err
}
