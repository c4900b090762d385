package siblings

// A survey samples the cross-database references of one storage. It shows whether the storage's declaration
// is contradicted (rule K20), and which storages must remember it (rule K21). Each transaction is read once.

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/format/pickleref"
	"github.com/zeoraid/raidstorage/internal/inspect/sites"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/storage"
)

// surveysNote is the note in which a mirror saves its survey, and those of the storages outside mirrors.
const surveysNote = "references"

// survey is not modified once it is published, so that a stalled reader delays no other. It is stored, so
// it may only gain fields.
type survey struct {
	Through    storage.TID   `json:"through"`              // the last transaction that was read
	Unreadable bool          `json:"unreadable,omitempty"` // a record is not a valid pickle
	Samples    sites.Samples `json:"samples,omitempty"`

	complete bool        // it has reached the end of the log, and has not failed since
	end      storage.TID // the storage's last tid then, whose transaction a pack may have removed
	encoded  bool        // a client's wrapper encodes the whole database, so further reading is useless
}

// surveyed returns the current survey, which may be empty.
func (m *member) surveyed() *survey {
	if v := m.survey.Load(); v != nil {
		return v
	}
	return new(survey)
}

// publish makes v the survey of m, unless another goroutine has read further meanwhile.
func (m *member) publish(v *survey) {
	for {
		if current := m.survey.Load(); current.Through > v.Through || m.survey.CompareAndSwap(current, v) {
			return
		}
	}
}

// update brings the survey of m up to date, as far as r allows.
func (r *round) update(ctx context.Context, m *member) error {
	if m.survey.Load() == nil {
		saved, err := r.loadSurvey(ctx, m)
		if err != nil {
			return err
		}
		m.survey.CompareAndSwap(nil, saved)
	}
	isStale, err := r.advance(ctx, m, *m.surveyed())
	if isStale {
		m.survey.Store(new(survey))
		_, err = r.advance(ctx, m, survey{})
	}
	return err
}

// tryUpdate is like update for a storage that r does not depend on. It abandons one that ignores its context, as
// a read-only file on a hung disk does.
func (r *round) tryUpdate(ctx context.Context, m *member) error {
	detached := *r
	detached.surveys, detached.silent = make(map[*member]*survey), maps.Clone(r.silent)
	policy := abandoning(briefTimeout + time.Second) // a call that checks its context times out first
	err := deadline.Do(ctx, policy, func(ctx context.Context) error { return detached.update(ctx, m) })
	if errtype.Is[*deadline.AbandonedError](err) {
		r.silent[m] = err
	} else if ctx.Err() == nil { // otherwise it may be abandoned too
		r.surveys[m] = detached.surveys[m]
	}
	return err
}

// updateWitnesses collects the evidence that can clear a storage of another site which some references seem to
// mean. The storage remains a suspect if that fails.
func (r *round) updateWitnesses(ctx context.Context) {
	witnesses := make(map[sites.Witness]bool)
	for _, m := range r.members {
		samples := r.surveyOf(m).Samples
		for name := range samples {
			for _, suspect := range r.sites.Weigh(m.name, name, samples.Evidence(name)).Storages {
				for _, w := range r.sites.Witnesses(m.name, name, suspect) {
					witnesses[w] = true
				}
			}
		}
	}
	for r.witness = range witnesses {
		if m := r.member(r.witness.Storage); m != nil && len(r.surveyOf(m).Samples[r.witness.Name]) > 0 {
			_ = r.tryUpdate(ctx, m)
		}
	}
	r.witness = sites.Witness{}
}

// advance continues v with the new transactions of m and their evidence, and publishes the result.
// It reports whether the survey must start over.
func (r *round) advance(ctx context.Context, m *member, v survey) (isStale bool, err error) {
	v.Samples = v.Samples.Clone()
	before := v.Through
	err = r.call(ctx, m, func(ctx context.Context) error { return m.readOn(ctx, &v, r.slice) })
	if hasNews := r.thorough || v.Through > before || r.witness.Storage == m.name; hasNews && r.sites.Declared(m.name) {
		for name := range v.Samples {
			if err = cmp.Or(err, r.collectEvidence(ctx, m, v.Samples, name)); err == nil && r.thorough {
				isStale = r.prune(ctx, m, v.Samples, name) || isStale
			}
		}
	}
	if err != nil && ctx.Err() == nil {
		v.complete = false
	}
	r.surveys[m] = &v
	m.publish(&v)
	return isStale, err
}

// readOn adds the transactions after v.Through to v. It stops after slice, unless that is 0.
func (m *member) readOn(ctx context.Context, v *survey, slice time.Duration) error {
	last, err := m.storage.LastTID(ctx)
	if isCurrent := v.complete && (v.end == last || v.encoded); err != nil || isCurrent {
		return err
	}
	var scanner pickleref.Scanner
	var refs []storage.OID
	var until time.Time
	// A saved survey does not shorten a search, because the file may have been rewritten since.
	began, adjoins := time.Now(), v.Through <= storage.TID(m.unrelated.Load())
	for txn, err := range m.transactions(ctx, v.Through+1) {
		if err != nil {
			return err
		}
		if until.IsZero() { // a Python server scans its file to find the start, which must not dominate
			until = time.Now().Add(max(slice, 10*time.Since(began)))
		}
		for r, err := range txn.Records {
			if err != nil {
				return err
			}
			deadline.Report(ctx)
			if r.Data == nil {
				continue
			}
			if refs, err = scanner.References(refs[:0], r.Data); err == nil {
				v.Samples.Add(&scanner, r.OID, txn.TID)
				continue
			}
			v.Unreadable = true
			if pickleref.Encoded(r.Data) {
				v.encoded, v.complete = true, true
				return nil
			}
		}
		v.Through = txn.TID
		if adjoins && len(v.Samples) == 0 && !v.Unreadable {
			m.markUnrelated(v.Through)
		}
		if slice > 0 && time.Now().After(until) {
			return nil
		}
	}
	v.end, v.complete = last, true
	return nil
}

// collectEvidence looks for the objects that m refers to under a name: in the declared storage, and only if that
// lacks some, or they are a witness, in the others.
func (r *round) collectEvidence(ctx context.Context, m *member, samples sites.Samples, name string) error {
	var declared *member
	if t := r.sites.Resolve(m.name, name); t.Certain {
		declared = r.member(t.Storages[0])
		err := r.call(ctx, declared, func(ctx context.Context) error { return r.lookUpDeclared(ctx, m, declared, samples[name]) })
		isWitness := r.witness == sites.Witness{Storage: m.name, Name: name}
		if err != nil || samples.Evidence(name).Missing[declared.name] == 0 && !isWitness {
			return err
		}
	}
	for _, other := range r.members {
		if other == m || other == declared {
			continue
		}
		err := r.call(ctx, other, func(ctx context.Context) error {
			return r.lookUp(ctx, other, samples[name], func(*sites.Sample) (bool, error) { return true, nil })
		})
		if err != nil && r.needs(other) {
			return err
		}
	}
	return nil
}

// lookUpDeclared does not count an object as missing while it is being committed, or after an undo has removed
// it together with the reference.
func (r *round) lookUpDeclared(ctx context.Context, from, in *member, samples []sites.Sample) error {
	anyMissing := false
	err := r.lookUp(ctx, in, samples, func(s *sites.Sample) (_ bool, err error) {
		if _, known := s.Has[in.name]; !known && !anyMissing {
			anyMissing, err = from.refers(ctx, s.From, s.To)
		}
		return false, err
	})
	if err != nil || !anyMissing {
		return err
	}
	if err := errors.Join(in.awaitVotes(ctx), from.awaitVotes(ctx)); err != nil {
		return err
	}
	return r.lookUp(ctx, in, samples, func(s *sites.Sample) (bool, error) { return from.refers(ctx, s.From, s.To) })
}

// lookUp notes which of the objects m has, and those that it lacks if countsAsMissing agrees. An object that
// was found once stays found, because its removal by a pack or a restore says nothing about a declaration.
func (r *round) lookUp(ctx context.Context, m *member, samples []sites.Sample, countsAsMissing func(*sites.Sample) (bool, error)) error {
	for i := range samples {
		s := &samples[i]
		if has, known := s.Has[m.name]; has || known && !r.thorough {
			continue
		}
		record, err := m.load(ctx, s.To)
		counts := record != nil
		if err == nil && !counts {
			counts, err = countsAsMissing(s)
		}
		if err != nil {
			return err
		}
		deadline.Report(ctx)
		if counts {
			s.Note(m.name, record)
		}
	}
	return nil
}

// prune drops the samples whose references a pack has removed, unless they confirm the declaration. They would
// outvote the others, or keep a doubt alive for ever. It reports instead if too few would be left.
func (r *round) prune(ctx context.Context, m *member, samples sites.Samples, name string) (tooFew bool) {
	t := r.sites.Resolve(m.name, name)
	left := slices.DeleteFunc(slices.Clone(samples[name]), func(s sites.Sample) bool {
		if t.Certain && s.Has[t.Storages[0]] {
			return false
		}
		return errtype.Is[*storage.NotFoundError](r.call(ctx, m, func(ctx context.Context) error {
			_, err := m.storage.LoadBefore(ctx, s.From, s.TID+1)
			return err
		}))
	})
	if tooFew = 2*len(left) < len(samples[name]); !tooFew {
		samples[name] = left
	}
	return tooFew
}

// keeperOf returns the storage that saves the survey of m, or nil.
func (r *round) keeperOf(m *member) *member {
	for _, keeper := range append([]*member{m}, r.members...) {
		if keeper.mirror() != nil {
			return keeper
		}
	}
	if r.sites.Declared(m.name) { // after a restart, the packs of other sites would have to read it again
		return m
	}
	return nil
}

// loadSurvey returns the saved survey of m if that belongs to its log, and otherwise an empty one.
func (r *round) loadSurvey(ctx context.Context, m *member) (*survey, error) {
	var saved map[string]*survey
	if keeper := r.keeperOf(m); keeper == nil || keeper.readNote(ctx, surveysNote, &saved) != nil || saved[m.name] == nil {
		return new(survey), ctx.Err()
	}
	v, found := saved[m.name], storage.TID(0)
	err := r.call(ctx, m, func(ctx context.Context) (err error) {
		found, _, err = compare.FirstFrom(ctx, m.storage, v.Through, v.Through)
		return err
	})
	if found == 0 {
		return new(survey), err
	}
	m.saved.Store(uint64(v.Through))
	return v, nil
}

// saveSurveys saves the surveys that keeper holds, if one has advanced. A failure costs only another read.
func (r *round) saveSurveys(ctx context.Context, keeper *member) {
	all, advanced := make(map[string]*survey), false
	for _, m := range r.members {
		if v := m.surveyed(); r.keeperOf(m) == keeper && !m.options().Volatile {
			all[m.name], advanced = v, advanced || uint64(v.Through) != m.saved.Load()
		}
	}
	if advanced && keeper.writeNote(ctx, surveysNote, all) == nil {
		for name, v := range all {
			r.member(name).saved.Store(uint64(v.Through))
		}
	}
}
