package raidstorage

// What checksums tell of copies of a record that differ. verify_mend.go says how far they count.

import (
	"context"
	"maps"
	"slices"
)

// provenWrong says of a copy that checksums tell to be wrong, and that was not to be mended.
const provenWrong = "checksums show that another copy is correct: run verify with repair to fix this copy"

// prove has checksums tell which copies of records of a transaction are wrong, where nothing is to be mended.
func (v *verification) prove(ctx context.Context, tid TID) error {
	groups := make(map[OID][]Finding)
	for _, f := range v.found {
		if f.Kind == FindingRecord {
			groups[f.OID] = append(groups[f.OID], f)
		}
	}
	v.found = slices.DeleteFunc(v.found, func(f Finding) bool { return f.Kind == FindingRecord })
	for _, oid := range slices.Sorted(maps.Keys(groups)) {
		found, err := v.proveRecord(ctx, oid, tid, groups[oid])
		if err != nil {
			return err
		}
		v.found = append(v.found, found...)
	}
	return nil
}

// proveRecord returns the findings that take the place of found: copies of damage do not make a good one wrong,
// however many they are. Who is wrong by a checksum alone stays in use, as one that is to be repaired does.
func (v *verification) proveRecord(ctx context.Context, oid OID, tid TID, found []Finding) ([]Finding, error) {
	if v.vain >= maxVain {
		return found, nil
	}
	if err := v.m.pipeline.hold(ctx); err != nil {
		return found, err
	}
	defer v.m.pipeline.unlock()
	known := slices.DeleteFunc(v.m.hold(ctx, oid, tid), func(h heldRecord) bool { return h.err != nil })
	right := v.m.proven(ctx, known, oid, tid)
	if err := ctx.Err(); err != nil {
		return found, err
	}
	if right == nil || !slices.ContainsFunc(known, func(h heldRecord) bool { return !h.same(*right) }) {
		v.vain++
		return found, nil
	}
	decided := slices.DeleteFunc(slices.Clone(found), func(f Finding) bool {
		return slices.ContainsFunc(known, func(h heldRecord) bool { return h.s.b.cfg.Name == f.Backend })
	})
	for _, h := range known {
		if h.same(*right) {
			continue
		}
		f := found[0]
		f.Backend = h.s.b.cfg.Name
		f.Wrong = slices.ContainsFunc(found, func(f Finding) bool { return f.Backend == h.s.b.cfg.Name && f.Wrong })
		if !f.Wrong {
			f.Detail = provenWrong
		}
		decided = append(decided, f)
	}
	return decided, nil
}

// proven returns a copy that the checksums show to be right, nil if they do not tell. The commit
// slot is held.
func (m *Mirror) proven(ctx context.Context, known []heldRecord, oid OID, tid TID) *heldRecord {
	if i := slices.IndexFunc(known, func(h heldRecord) bool { return h.proof == ProofRight }); i >= 0 {
		if slices.ContainsFunc(known, func(h heldRecord) bool { return h.proof == ProofRight && !h.same(known[i]) }) {
			return nil
		}
		return &known[i]
	}
	for _, wrong := range known {
		if wrong.proof != ProofWrong {
			continue
		}
		for i, h := range known {
			if len(h.data) == len(wrong.data) && !h.same(wrong) && m.fits(ctx, wrong.s, &Record{OID: oid, Data: h.data}, tid) {
				return &known[i]
			}
		}
	}
	return nil
}

// fits tells whether a transaction of s, which has changed, is as it was written but for a record's data.
func (m *Mirror) fits(ctx context.Context, s *session, with *Record, tid TID) bool {
	a := round(ctx, m, "compare", []*session{s}, m.tuned().Timeouts.Read, func(ctx context.Context, _ int, s *session) (Proof, error) {
		prover, err := Can[Prover](s.storage)
		if err != nil {
			return ProofNone, err
		}
		return prover.Prove(ctx, tid, with)
	}, nil)[0]
	return a.err == nil && a.value != ProofWrong
}
