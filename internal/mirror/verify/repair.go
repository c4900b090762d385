package verify

// A record that differs is reread from every in-sync replica, judged and repaired under one hold of
// the commit lock. Only three kinds of evidence identify the correct copy, in this order:
//
//   - Checksums. All copies that are unchanged since their commit are equal. Or there is no such
//     copy, and a changed transaction matches its checksum again with another replica's data. Or all
//     copies are damaged, except for some that are equal.
//     Replicas that were recovered from a damaged one therefore cannot outvote a good one.
//   - Majority. More than half of the replicas that are in sync now hold the same bytes, and so do
//     more than half of those that were compared. Neither a replica that has left nor one that has
//     joined, and may have copied the damage, can turn the damaged copy into the majority.
//   - Pickles. The mirror has two full backends, both in sync, and their copies have the same
//     length. One is a valid record, and the other is not.
//
// An index, a pointer, a reference or an error is never evidence. An invalid record never replaces
// a valid one. If nothing is decided, or if the storage cannot repair or refuses to, nothing is
// changed. A backend whose repair failed stays marked as damaged, whatever else happens to it.

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/storage"
)

// maxFutile limits the records that one verification rereads without result. Each attempt reads the
// transaction from all replicas while it holds the commit lock.
const maxFutile = 100

// repairs reports whether the verification may overwrite data.
func (v *verification) repairs() bool { return v.opts.Repair && !v.opts.KeepAll }

// repairTransaction repairs the records and blobs of transaction tid that have findings, and
// replaces these findings with the outcome. If it may not repair, it still judges the blobs.
func (v *verification) repairTransaction(ctx context.Context, tid storage.TID) error {
	found := v.found
	v.found = nil
	groups := make(map[storage.OID][]Finding)
	for _, f := range found {
		if v.examines(f) {
			groups[f.OID] = append(groups[f.OID], f)
		} else {
			v.found = append(v.found, f)
		}
	}
	for _, f := range found {
		group, ok := groups[f.OID]
		if !ok {
			continue
		}
		delete(groups, f.OID)
		decided, err := v.repairRecord(ctx, f.OID, tid, group)
		v.found = append(v.found, decided...)
		if err != nil {
			return v.abortRepairs(ctx, err)
		}
	}
	return nil
}

// examines reports whether repairRecord may repair or revise f.
func (v *verification) examines(f Finding) bool {
	if f.unread {
		return v.replacesUnreadable(f.Backend, compare.BlobID{OID: f.OID, TID: f.TID})
	}
	if f.Kind != BlobMissing && f.Kind != RecordDiffers {
		return false
	}
	restorable := f.Kind == BlobMissing && f.Wrong && !v.opts.KeepAll
	return v.repairs() || restorable || f.Lost || v.onlyContentsDiffer(compare.BlobID{OID: f.OID, TID: f.TID})
}

// abortRepairs reports the completed repairs and returns err. It discards the other pending
// findings, which a resumed verification finds again.
func (v *verification) abortRepairs(ctx context.Context, err error) error {
	v.found = slices.DeleteFunc(v.found, func(f Finding) bool { return !f.Repaired })
	v.unreadable = nil
	return errors.Join(err, v.flushFindings(context.WithoutCancel(ctx)))
}

// repairRecord repairs the wrong copies of a record whose data or blob differs. It returns the
// findings that replace found.
func (v *verification) repairRecord(ctx context.Context, oid storage.OID, tid storage.TID, found []Finding) ([]Finding, error) {
	if found[0].Lost {
		b := compare.BlobID{OID: oid, TID: tid}
		left, err := v.restoreLost(ctx, b, found)
		if err != nil {
			return left, err
		}
		return v.restoreFromOld(ctx, b, left)
	}
	if !v.repairs() || !slices.ContainsFunc(found, func(f Finding) bool { return !f.unread }) {
		return v.repairBlob(ctx, oid, tid, found) // the records are equal, or only missing files are restored
	}
	if v.futile >= maxFutile {
		return withDetail(found, fmt.Sprintf("repair not attempted after %d failed repairs", maxFutile)), nil
	}
	decided, checkBlob, err := v.repairData(ctx, oid, tid, found)
	if err == nil && checkBlob {
		rest := except(found, func(f Finding) bool {
			return f.Kind == RecordDiffers && slices.ContainsFunc(decided, func(d Finding) bool { return d.Backend == f.Backend })
		})
		rest, err = v.repairBlob(ctx, oid, tid, rest)
		decided = append(decided, rest...)
	}
	if len(decided) > 0 && !slices.ContainsFunc(decided, func(f Finding) bool { return f.Repaired }) {
		v.futile++
	}
	return decided, err
}

// repairData is the part of repairRecord that concerns the record's data. checkBlob reports that
// the data is now equal on all replicas, and that the record has a blob.
func (v *verification) repairData(ctx context.Context, oid storage.OID, tid storage.TID, found []Finding) (decided []Finding, checkBlob bool, err error) {
	locked, err := v.mirror.Lock(ctx)
	if err != nil {
		return nil, false, err
	}
	defer locked.Unlock()
	copies := readCopies(ctx, locked, oid, tid)
	if err := ctx.Err(); err != nil {
		return nil, false, err
	}
	if len(copies) == 0 {
		return withDetail(found, "no backend could be reread"), false, nil
	}
	hasBlob := slices.ContainsFunc(copies, func(c recordCopy) bool { return c.hasBlob })
	if len(copies.differingFrom(copies[0])) == 0 {
		const incomplete = "not all in-sync backends could be reread"
		switch {
		case !hasBlob:
			return withDetail(copies.uncovered(found), incomplete), false, nil
		case len(copies) != len(v.mirror.Membership().InSync):
			return withDetail(found, incomplete), false, nil
		}
		return nil, true, nil
	}
	correct, reason := copies.correctByChecksum(ctx, locked, oid, tid), "checksums show that another copy is correct"
	if correct == nil {
		correct, reason = v.correctByVote(copies)
		if correct != nil && restsOnUnconfirmed(v, copies, func(c recordCopy) (Replica, bool) { return c.replica, c.equal(*correct) }) {
			correct, reason = nil, detailUnconfirmed
		}
	}
	if correct == nil {
		return withDetail(found, reason), false, nil
	}
	isValid := func(c recordCopy) bool { return copies.validity(c.data) == valid }
	if copies.validity(correct.data) == invalid && slices.ContainsFunc(copies, isValid) {
		found = withDetail(found, "the majority holds different data, but that data is not a valid record and this copy is")
		for i := range found {
			found[i].Wrong = false
		}
		return found, false, nil
	}
	for _, c := range copies.differingFrom(*correct) {
		f := Finding{Backend: c.replica.Name(), Kind: RecordDiffers, OID: oid, TID: tid, Wrong: true,
			Detail: fmt.Sprintf("%s; SHA-256 %x instead of %x", reason, sha256.Sum256(c.data), sha256.Sum256(correct.data))}
		saved, err := c.overwrite(ctx, locked, correct.data, oid, tid)
		if err := v.recordRepair(ctx, locked, &f, saved, err); err != nil {
			return decided, false, err
		}
		decided = append(decided, f)
	}
	if slices.ContainsFunc(decided, func(f Finding) bool { return !f.Repaired }) {
		blobs := except(found, func(f Finding) bool { return f.Kind != BlobMissing })
		decided = append(decided, withDetail(blobs, "the record data also differs")...)
	} else if hasBlob {
		checkBlob = true
		found = except(found, func(f Finding) bool { return f.Kind == BlobMissing }) // left to repairBlob
	}
	return append(decided, withDetail(copies.uncovered(found), "backend could not be reread")...), checkBlob, nil
}

// correctByVote returns the copy that a majority or the pickle check shows to be correct, or nil,
// and the reason. The caller holds the commit lock.
func (v *verification) correctByVote(copies recordCopies) (correct *recordCopy, reason string) {
	const noMajority = "no copy has a majority among the in-sync backends"
	membership, compared := v.mirror.Membership(), replicasOf(v.sides)
	for i := range copies {
		votes, comparedVotes := 0, 0
		for _, c := range copies {
			if c.equal(copies[i]) {
				votes++
				if slices.Contains(compared, c.replica) {
					comparedVotes++
				}
			}
		}
		if 2*votes > len(membership.InSync) && 2*comparedVotes > len(compared) {
			correct = &copies[i]
		}
	}
	if correct != nil {
		return correct, "the majority holds different data"
	}
	if len(copies) != 2 || v.electorate() != 2 || membership.FullBackends != 2 || len(copies[0].data) != len(copies[1].data) {
		return nil, noMajority
	}
	switch a, b := copies.validity(copies[0].data), copies.validity(copies[1].data); {
	case a == invalid && b == valid:
		correct = &copies[1]
	case a == valid && b == invalid:
		correct = &copies[0]
	default:
		return nil, noMajority + ", and checking the pickles was inconclusive"
	}
	return correct, "its data is not a valid record, but the other copy is"
}

// electorate returns the number of replicas of which a majority is more than half. The caller holds
// the commit lock.
func (v *verification) electorate() int { return max(len(v.mirror.Membership().InSync), len(v.sides)) }

// recordRepair records the outcome of a repair in f and in the mirror. saved is the location of the
// old content. After a failure the backend is marked as damaged at once, so that the mark survives
// even if the backend cannot be degraded.
func (v *verification) recordRepair(ctx context.Context, locked Locked, f *Finding, saved string, err error) error {
	if err != nil {
		f.Detail += fmt.Sprintf("; repair failed (%v): %s", err, repairFailedHint)
		if errtype.Is[*storage.BusyError](err) || errors.Is(err, errors.ErrUnsupported) {
			return nil // the storage did not attempt the repair
		}
		if f.unread { // one file does not cost a backend
			f.Wrong = false
			return nil
		}
		v.repairFailed[f.Backend] = true
		return locked.MarkDamaged(ctx, f.Backend, f.String())
	}
	f.Repaired = true
	if saved != "" {
		f.Detail += "; previous content saved in " + saved
	}
	locked.Repaired(f.Backend, f.String())
	return nil
}

// applyChecksums revises the findings about the records of transaction tid according to their
// checksums. It takes the place of repairTransaction's judgment if repairs are disabled.
func (v *verification) applyChecksums(ctx context.Context, tid storage.TID) error {
	groups := make(map[storage.OID][]Finding)
	for _, f := range v.found {
		if f.Kind == RecordDiffers {
			groups[f.OID] = append(groups[f.OID], f)
		}
	}
	v.found = slices.DeleteFunc(v.found, func(f Finding) bool { return f.Kind == RecordDiffers })
	for _, oid := range slices.Sorted(maps.Keys(groups)) {
		found, err := v.judgeByChecksums(ctx, oid, tid, groups[oid])
		if err != nil {
			return err
		}
		v.found = append(v.found, found...)
	}
	return nil
}

// judgeByChecksums returns the findings that replace found, which concern one record. A copy with a
// correct checksum is never wrong, however many damaged copies contradict it. A copy that only its
// checksum shows to be wrong stays in service, awaiting a repair.
func (v *verification) judgeByChecksums(ctx context.Context, oid storage.OID, tid storage.TID, found []Finding) ([]Finding, error) {
	if v.futile >= maxFutile {
		return found, nil
	}
	locked, err := v.mirror.Lock(ctx)
	if err != nil {
		return found, err
	}
	defer locked.Unlock()
	copies := readCopies(ctx, locked, oid, tid)
	correct := copies.correctByChecksum(ctx, locked, oid, tid)
	if err := ctx.Err(); err != nil {
		return found, err
	}
	if correct == nil || len(copies.differingFrom(*correct)) == 0 {
		v.futile++
		return found, nil
	}
	decided := copies.uncovered(found)
	for _, c := range copies.differingFrom(*correct) {
		f := found[0]
		f.Backend = c.replica.Name()
		f.Wrong = slices.ContainsFunc(found, func(o Finding) bool { return o.Backend == f.Backend && o.Wrong })
		if !f.Wrong {
			f.Outvoted, f.Detail = true, detailChecksumWrong
		}
		decided = append(decided, f)
	}
	return decided, nil
}

// recordCopy is one replica's copy of a record.
type recordCopy struct {
	replica  Replica
	data     []byte
	hasBlob  bool
	damaged  bool          // its transaction is; see damage.go
	checksum storage.Proof // of the record's transaction
}

func (c recordCopy) equal(other recordCopy) bool {
	return bytes.Equal(c.data, other.data) && (c.data == nil) == (other.data == nil)
}

// overwrite replaces the copy's data with good, and reads it back. It returns the location of the
// saved old data.
func (c recordCopy) overwrite(ctx context.Context, locked Locked, good []byte, oid storage.OID, tid storage.TID) (saved string, err error) {
	repairer, err := storage.Can[storage.Mender](c.replica.Storage())
	if err != nil {
		return "", err
	}
	if len(c.data) != len(good) {
		return "", &storage.InvalidError{Op: "repair record", Reason: "record lengths differ"}
	}
	return locked.Write(ctx, c.replica, func(ctx context.Context) (string, error) {
		saved, err := repairer.MendRecord(ctx, oid, tid, c.data, good)
		if err != nil {
			return saved, err
		}
		now, err := compare.RecordAt(ctx, c.replica.Storage(), oid, tid)
		if err == nil && !bytes.Equal(now.Data, good) {
			err = &storage.CorruptError{
				Storage: c.replica.Storage().Name(),
				Offset:  -1,
				OID:     oid,
				TID:     tid,
				Reason:  "record still differs after repair",
			}
		}
		return saved, err
	})
}

// recordCopies holds the copies of one record.
type recordCopies []recordCopy

// readCopies reads a record from all in-sync replicas, and omits those that fail.
func readCopies(ctx context.Context, locked Locked, oid storage.OID, tid storage.TID) (copies recordCopies) {
	live := locked.Live()
	results := locked.Read(ctx, live, func(ctx context.Context, r Replica) (any, error) {
		record, damaged, err := compare.CheckedRecordAt(ctx, r.Storage(), oid, tid)
		if err != nil {
			return nil, err
		}
		if record.TID != tid {
			return nil, &storage.NotFoundError{OID: oid, Serial: tid}
		}
		c := recordCopy{replica: r, data: record.Data, hasBlob: record.OpenBlob != nil, damaged: damaged}
		// The checksum does not cover data that the record shares with an earlier transaction.
		if checker, err := storage.Can[storage.Prover](r.Storage()); err == nil && record.DataTID == 0 {
			// The copy counts even if the check fails.
			c.checksum, _ = checker.Prove(ctx, tid, nil)
		}
		return c, nil
	})
	for i, result := range results {
		if result.Err == nil && !live[i].Failed() {
			copies = append(copies, result.Value.(recordCopy))
		}
	}
	return copies
}

func (copies recordCopies) differingFrom(c recordCopy) recordCopies { return except(copies, c.equal) }

// uncovered returns the findings about backends that contributed no copy.
func (copies recordCopies) uncovered(found []Finding) []Finding {
	return except(found, func(f Finding) bool {
		return slices.ContainsFunc(copies, func(c recordCopy) bool { return c.replica.Name() == f.Backend })
	})
}

// correctByChecksum returns a copy that the checksums show to be correct, or nil if they are
// inconclusive.
func (copies recordCopies) correctByChecksum(ctx context.Context, locked Locked, oid storage.OID, tid storage.TID) *recordCopy {
	intact := func(c recordCopy) bool { return c.checksum == storage.ProofRight }
	if i := slices.IndexFunc(copies, intact); i >= 0 {
		if slices.ContainsFunc(copies.differingFrom(copies[i]), intact) {
			return nil
		}
		return &copies[i]
	}
	for _, damaged := range copies {
		if damaged.checksum != storage.ProofWrong {
			continue
		}
		for i, c := range copies {
			if len(c.data) == len(damaged.data) && !c.equal(damaged) &&
				restoresChecksum(ctx, locked, damaged.replica, &storage.Record{OID: oid, Data: c.data}, tid) {
				return &copies[i]
			}
		}
	}
	return copies.onlyUndamaged()
}

// onlyUndamaged returns the copy on which the undamaged replicas agree, if there are damaged ones. A
// replica without checksums counts only against copied damage, which would otherwise outvote it.
func (copies recordCopies) onlyUndamaged() *recordCopy {
	rest := recordCopies(except(copies, func(c recordCopy) bool { return c.damaged }))
	if len(rest) == 0 || len(rest) == len(copies) || len(rest.differingFrom(rest[0])) > 0 {
		return nil
	}
	checked := slices.ContainsFunc(rest, func(c recordCopy) bool { return repairerOf(c.replica) != nil })
	copied := slices.ContainsFunc(copies, func(c recordCopy) bool { return c.damaged && c.checksum != storage.ProofWrong })
	if !checked && !copied {
		return nil
	}
	return &rest[0]
}

// restoresChecksum reports whether the damaged transaction tid of r would match its checksum if it
// held the data of the given record.
func restoresChecksum(ctx context.Context, locked Locked, r Replica, with *storage.Record, tid storage.TID) bool {
	result := locked.Read(ctx, []Replica{r}, func(ctx context.Context, r Replica) (any, error) {
		checker, err := storage.Can[storage.Prover](r.Storage())
		if err != nil {
			return nil, err
		}
		return checker.Prove(ctx, tid, with)
	})[0]
	return result.Err == nil && result.Value.(storage.Proof) != storage.ProofWrong
}

// validity is the result of checking the format of a record's data.
type validity int

const (
	inconclusive validity = iota
	invalid               // not two pickles
	valid                 // two pickles and nothing else
)

// validity checks data with the first storage that is able to.
func (copies recordCopies) validity(data []byte) validity {
	i := slices.IndexFunc(copies, func(c recordCopy) bool { return repairerOf(c.replica) != nil })
	if i < 0 {
		return inconclusive
	}
	switch exact, err := repairerOf(copies[i].replica).CheckRecord(data); {
	case len(data) == 0:
	case err != nil:
		return invalid
	case exact:
		return valid
	}
	return inconclusive
}
