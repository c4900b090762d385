package verify

// A transaction is damaged on a replica if it fails its checksum there, or was copied from one that did
// (rule V16). That is a finding even if all replicas agree. It ends when the transaction equals an intact
// version, or when an operator accepts it. The intact version is, in this order:
//
//   - a copy that is unchanged since its commit;
//   - the version in an archive, unless it has the damage mark;
//   - any other copy without damage, unless it equals one that fails its checksum. Older releases
//     copied damage without marking it.

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/replica/native"
	"github.com/zeoraid/raidstorage/storage"
)

// damageState is what a verification remembers about damaged transactions.
type damageState struct {
	unseen   []storage.TID // known to the mirror, and not yet examined
	outvoted []string      // backends with an intact transaction that at least as many have damaged
	misses   int           // searches of the archives that were in vain
	refusals int           // failed attempts of repairProven
	failure  error         // of an archive; they are not searched again
}

// txnCopy is one replica's copy of a transaction.
type txnCopy struct {
	*compare.Version
	replica Replica
	proof   storage.Proof
	suspect bool // it is damaged, or equals a copy that fails its checksum
}

// readTransaction returns the copies of transaction tid, and the errors by backend.
func (vr *Verifier) readTransaction(ctx context.Context, replicas []Replica, tid storage.TID) (copies []*txnCopy, failed map[string]error) {
	failed = make(map[string]error)
	for _, r := range replicas {
		c, err := deadline.Call(ctx, vr.damagePolicy(), func(ctx context.Context) (*txnCopy, error) {
			version, err := compare.FirstVersion(r.Storage().Iterate(loadhint.IgnoreBlobs(ctx), tid, tid))
			c := &txnCopy{Version: version, replica: r}
			if prover, unsupported := storage.Can[storage.Prover](r.Storage()); unsupported == nil && version != nil {
				c.proof, _ = prover.Prove(ctx, tid, nil) // a failure proves nothing
				c.Damaged = c.Damaged || c.proof == storage.ProofWrong
			}
			return c, err
		})
		if err != nil {
			failed[r.Name()] = err
		} else if c.Version != nil && c.TID == tid {
			copies = append(copies, c)
		}
	}
	return copies, failed
}

func (vr *Verifier) damagePolicy() deadline.Policy {
	return vr.mirror.Detached(vr.mirror.ReadTimeout())
}

// stillDamaged returns the damaged copies. A storage that cannot be repaired keeps the damage mark, so
// there it counts only until the same contents are intact elsewhere.
func stillDamaged(copies []*txnCopy) []*txnCopy {
	return except(copies, func(c *txnCopy) bool {
		confirms := func(other *txnCopy) bool {
			return !other.Damaged && repairerOf(other.replica) != nil && c.Within(other.Version)
		}
		return !c.Damaged || repairerOf(c.replica) == nil && slices.ContainsFunc(copies, confirms)
	})
}

// DamagedOn returns the backends on which transaction tid is damaged, even if reading another one has
// failed. complete reports whether all backends were available.
func (vr *Verifier) DamagedOn(ctx context.Context, tid storage.TID) (backends []string, complete bool, err error) {
	replicas, complete := vr.mirror.BlobReplicas(vr.mirror.View().Serving, tid)
	copies, failed := vr.readTransaction(ctx, replicas, tid)
	for _, c := range stillDamaged(copies) {
		backends = append(backends, c.replica.Name())
	}
	anyIntact := len(copies) > len(backends) // a damaged copy may have a wrong tid
	mustHave := anyIntact && tid > vr.mirror.Membership().PackHorizon
	for _, r := range replicas {
		has := slices.ContainsFunc(copies, func(c *txnCopy) bool { return c.replica == r })
		switch failure := failed[r.Name()]; {
		case errtype.Is[*storage.CorruptError](failure), failure == nil && mustHave && !has:
			backends = append(backends, r.Name())
		case failure != nil:
			err = failure
		}
	}
	return backends, complete, err
}

// settleKnownDamage examines the known damage that the comparison of the logs has not met, such as
// that of asynchronous replicas.
func (v *verification) settleKnownDamage(ctx context.Context) error {
	for len(v.damage.unseen) > 0 {
		if err := v.settleDamage(ctx, v.damage.unseen[0]); err != nil {
			return err
		}
		if err := v.flushFindings(ctx); err != nil {
			return err
		}
	}
	return nil
}

// settleDamage repairs, accepts or reports the damage of transaction tid that is left after the repair
// of its differences. It revises v.found, which holds the findings about those.
func (v *verification) settleDamage(ctx context.Context, tid storage.TID) error {
	v.damage.unseen = except(v.damage.unseen, func(known storage.TID) bool { return known == tid })
	replicas, complete := v.mirror.BlobReplicas(replicasOf(v.active()), tid)
	copies, failed := v.readTransaction(ctx, replicas, tid)
	details := make(map[string]string)
	if len(stillDamaged(copies)) > 0 {
		v.protectIntact(copies)
		if v.repairs() {
			v.repairDamage(ctx, tid, copies, complete && len(failed) == 0, details)
		}
	}
	if err := ctx.Err(); err != nil {
		return v.abortRepairs(ctx, err)
	}
	for _, c := range stillDamaged(copies) {
		v.reportDamage(c.replica.Name(), tid, details[c.replica.Name()])
	}
	for _, x := range v.active() {
		if err := failed[x.Name()]; err != nil && x.at(tid) && x.txn.Damaged {
			v.reportDamage(x.Name(), tid, "it could not be reread: "+err.Error())
		}
	}
	return nil
}

func (v *verification) reportDamage(backend string, tid storage.TID, detail string) {
	v.cfg.Damage.AddTransaction(backend, tid)
	if !v.differs(backend) {
		v.found = append(v.found, Finding{Backend: backend, Kind: Damaged, TID: tid, Detail: detail})
	}
}

// differs reports whether the log of a backend has a pending finding that was not repaired.
func (v *verification) differs(backend string) bool {
	return slices.ContainsFunc(v.found, func(f Finding) bool { return f.Backend == backend && !f.Repaired && f.concernsLog() })
}

// wasRepaired reports whether the log of a backend has a pending finding that was repaired.
func (v *verification) wasRepaired(backend string) bool {
	return slices.ContainsFunc(v.found, func(f Finding) bool { return f.Backend == backend && f.Repaired && f.concernsLog() })
}

func (f Finding) concernsLog() bool {
	return f.Kind != BlobMissing && f.Kind != ArchiveDiffers && !f.unread
}

// protectIntact keeps damaged copies from outvoting intact ones, here or in the comparison of objects.
func (v *verification) protectIntact(copies []*txnCopy) {
	damaged := stillDamaged(copies)
	for _, c := range copies {
		outvoted := !c.Damaged && 2*len(damaged) >= len(copies) && !damaged[0].Within(c.Version)
		if name := c.replica.Name(); outvoted && !slices.Contains(v.damage.outvoted, name) {
			v.damage.outvoted = append(v.damage.outvoted, name)
		}
	}
}

// repairDamage makes the damaged copies equal to an intact version, and declares them intact. It
// explains in details, by backend, why it could not. complete means that every backend was read.
func (v *verification) repairDamage(ctx context.Context, tid storage.TID, copies []*txnCopy, complete bool, details map[string]string) {
	for _, c := range copies {
		c.suspect = c.Damaged || c.proof != storage.ProofRight && slices.ContainsFunc(copies, func(other *txnCopy) bool {
			return other.proof == storage.ProofWrong && other.Within(c.Version) && !v.wasRepaired(other.replica.Name())
		})
	}
	intact, reason, archived := v.intactVersion(ctx, tid, copies, complete)
	for _, c := range copies {
		name := c.replica.Name()
		details[name] = reason
		decided := v.differs(name) && !archived || v.repairFailed[name] // by the repair of differences
		if intact == nil || decided || !c.suspect {
			continue
		}
		if isCorrect := !c.Damaged && c.Within(intact); isCorrect {
			continue
		}
		f := Finding{Backend: name, Kind: Damaged, TID: tid, Detail: reason, Wrong: true, Repaired: true}
		if err := v.rewrite(ctx, c, intact, &f); err != nil {
			details[name] = fmt.Sprintf("it cannot be repaired in place (%v): disable the backend, and recover it with rollback", err)
		} else if !v.wasRepaired(name) {
			v.found = append(v.found, f)
		}
	}
	if archived {
		v.judgeByArchived(copies, intact)
	}
}

// judgeByArchived revises the findings after the damaged copies were given the archived version. That can end a difference,
// or begin one, because an archive does not overwrite a copy without damage.
func (v *verification) judgeByArchived(copies []*txnCopy, archived *compare.Version) {
	others := except(copies, func(c *txnCopy) bool { return c.Within(archived) })
	if len(others) == 0 {
		v.found = except(v.found, func(f Finding) bool { // the blob may differ too
			return f.Kind == RecordDiffers && !f.Repaired && (!v.opts.Blobs || archived.Record(f.OID).OpenBlob == nil)
		})
	}
	if len(others) == len(copies) { // no copy was given that version
		return
	}
	for _, c := range others {
		if c.Damaged || v.differs(c.replica.Name()) { // it has another finding
			continue
		}
		f := Finding{Backend: c.replica.Name(), Kind: RecordDiffers, TID: c.TID, Detail: "a backup and another backend have other data"}
		differs := func(r storage.Record) bool { return !bytes.Equal(r.Data, archived.Record(r.OID).Data) }
		if i := slices.IndexFunc(c.Records, differs); i >= 0 {
			f.OID = c.Records[i].OID
		}
		v.found = append(v.found, f)
	}
}

// repairProven is the repair that a scrub makes without [Options.Repair]. It rewrites the copies of transaction tid that
// fail their checksum, if the copies that are unchanged since their commit agree. The comparison reports what is left.
func (v *verification) repairProven(ctx context.Context, tid storage.TID) error {
	damaged := func(x *side) bool { return x.at(tid) && x.txn.Damaged }
	if !v.opts.Unattended || v.opts.Repair || v.opts.KeepAll || v.damage.refusals >= maxFutile || !slices.ContainsFunc(v.sides, damaged) {
		return nil
	}
	copies, _ := v.readTransaction(ctx, replicasOf(v.active()), tid)
	proven := except(copies, func(c *txnCopy) bool { return c.proof != storage.ProofRight || c.Damaged })
	if len(proven) == 0 || slices.ContainsFunc(proven, func(c *txnCopy) bool { return !c.Within(proven[0].Version) }) {
		return nil
	}
	intact := proven[0]
	unproven := func(r storage.Record) bool { // a checksum does not cover the data of an earlier transaction
		good := intact.Record(r.OID)
		return (r.DataTID != 0 || good.DataTID != 0) && !bytes.Equal(r.Data, good.Data)
	}
	for _, c := range copies {
		if c.proof != storage.ProofWrong || !c.SameShape(intact.Version) || slices.ContainsFunc(c.Records, unproven) {
			continue
		}
		f := Finding{
			Backend:  c.replica.Name(),
			Kind:     Damaged,
			TID:      tid,
			Detail:   "restored from backend " + intact.replica.Name(),
			Wrong:    true,
			Repaired: true,
		}
		if err := v.rewrite(ctx, c, intact.Version, &f); err != nil {
			v.damage.refusals++
			v.mirror.Logger().Warn("cannot repair a damaged transaction", "backend", f.Backend, "tid", tid, "err", err)
			continue
		}
		v.found = append(v.found, f)
		if x := v.sideNamed(f.Backend); x.at(tid) {
			v.reread(ctx, x)
		}
	}
	return v.flushFindings(ctx)
}

// intactVersion returns the version that the copies must equal, or nil, and the reason.
func (v *verification) intactVersion(ctx context.Context, tid storage.TID, copies []*txnCopy, complete bool) (_ *compare.Version, reason string, archived bool) {
	intact := except(copies, func(c *txnCopy) bool { return c.suspect })
	if i := slices.IndexFunc(intact, func(c *txnCopy) bool { return c.proof == storage.ProofRight }); i >= 0 {
		return intact[i].Version, "restored from backend " + intact[i].replica.Name(), false
	}
	if d := &v.damage; d.failure == nil && (d.misses < maxFutile || v.opts.AcceptDamage) {
		version, name, err := v.Archived(ctx, tid, tid, v.ArchiveTimeout())
		if version != nil {
			return version, "restored from backup " + name, true
		}
		d.misses, d.failure = d.misses+1, err
		if err != nil {
			v.archiveFailed(ctx, name, err)
		}
	}
	fullest := slices.MaxFunc(copies, func(a, b *txnCopy) int { return len(a.Records) - len(b.Records) })
	switch {
	case len(intact) > 0:
		return intact[0].Version, "restored from backend " + intact[0].replica.Name(), false
	case v.damage.failure != nil:
		return nil, "no backend has it intact, and a backup cannot be read", false
	case !v.opts.AcceptDamage:
		return nil, "no intact copy was found; it has " + fullest.Objects(), false
	case !complete:
		return nil, "not accepted, because a backend that was not read may have it intact: " +
			"recover the backends that are not in sync, or remove them from the configuration", false
	case slices.ContainsFunc(copies, func(c *txnCopy) bool { return !c.Within(fullest.Version) }):
		return nil, "the copies differ: disable each backend whose copy you do not accept, " + replaceHint, false
	}
	return fullest.Version, "accepted as it is", false
}

// rewrite gives c the data of intact, and declares it intact. It adds the saved files to f.
func (v *verification) rewrite(ctx context.Context, c *txnCopy, intact *compare.Version, f *Finding) error {
	repairer, err := storage.Can[storage.Mender](c.replica.Storage())
	if err != nil {
		return err
	}
	if !c.SameShape(intact) || !c.SameExtension(intact) && !v.opts.AcceptDamage {
		return errors.New("its metadata or a record's header differs")
	}
	// An asynchronous replica must not hold up commits.
	write := func(call func(context.Context) (string, error)) (string, error) {
		return deadline.Call(ctx, v.damagePolicy(), call)
	}
	announce := c.replica.CountRepair
	if v.sideNamed(f.Backend) != nil {
		locked, err := v.mirror.Lock(ctx)
		if err != nil {
			return err
		}
		defer locked.Unlock()
		write = func(call func(context.Context) (string, error)) (string, error) {
			return locked.Write(ctx, c.replica, call)
		}
		announce = func() { locked.Repaired(f.Backend, f.String()) }
	}
	for i, r := range c.Records {
		good := intact.Record(r.OID).Data
		if bytes.Equal(r.Data, good) {
			continue
		}
		saved, err := write(func(ctx context.Context) (string, error) { return repairer.MendRecord(ctx, r.OID, c.TID, r.Data, good) })
		if err != nil {
			return err
		}
		c.Records[i].Data, f.OID = good, r.OID
		f.Detail += "; previous content saved in " + saved
		v.mapObject(r.OID, nil) // the graph may have the wrong copy
	}
	certifier := native.Of(c.replica.Storage()).Certifier
	if certifier == nil {
		return errors.New("the backend cannot clear a damage mark")
	}
	if _, err := write(func(ctx context.Context) (string, error) { return "", certifier.Certify(ctx, c.TID) }); err != nil {
		return err
	}
	c.Damaged = false
	if !v.wasRepaired(f.Backend) {
		announce()
	}
	return nil
}
