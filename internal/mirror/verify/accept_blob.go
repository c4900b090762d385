package verify

// A blob that fails its sums, and of which no copy is intact, is a finding until an operator accepts it. Each such file
// is then replaced with its own contents, which renews its sums. The archives then store those contents. So they do
// for a blob that is equal on all replicas and fails no sums, but differs from an archive.

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"

	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/replica/blobaccept"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/state/damage"
	"github.com/zeoraid/raidstorage/storage"
)

// maxAcceptedBlobs bounds the blobs that one verification tries to accept. A conversion that keeps the lengths needs
// that for all of them, and each run costs a base. Each blob takes about 1 kB of memory, and 130 bytes in a manifest.
const maxAcceptedBlobs = 250_000

const detailNotAccepted = "the blob was not accepted: " // a prefix

// accepts reports whether the verification accepts blobs.
func (v *verification) accepts() bool { return v.opts.AcceptDamage && v.opts.Blobs && v.repairs() }

// hopelessBlobs returns the blobs to accept, with the backends whose latest read has found no intact copy.
func (v *verification) hopelessBlobs() map[compare.BlobID][]string {
	hopeless := make(map[compare.BlobID][]string)
	if !v.accepts() {
		return hopeless
	}
	for b := range v.deferred {
		hopeless[b] = nil
	}
	for _, e := range v.cfg.Damage.Entries(damage.Blob) {
		b := compare.BlobID{OID: e.OID, TID: e.TID}
		_, chosen := hopeless[b]
		if e.Met >= v.known.began && e.Fault.Outcome == heal.Lost && (chosen || len(hopeless) < maxAcceptedBlobs) {
			hopeless[b] = append(hopeless[b], e.Backend)
		}
	}
	return hopeless
}

// deferToAcceptance leaves the findings about a blob that differs from an archive to acceptBlobs. It returns false
// if blobs are not to be accepted, or there are too many.
func (v *verification) deferToAcceptance(b compare.BlobID, found []Finding) bool {
	// An archive must not accept a blob that keeps failing its sums, so all of those must be known.
	if _, again := v.deferred[b]; !again && (!v.accepts() || len(v.deferred) >= maxAcceptedBlobs || v.hasUnlistedLoss()) {
		return false
	}
	if v.deferred == nil {
		v.deferred = make(map[compare.BlobID][]Finding)
	}
	v.deferred[b] = found
	return true
}

// acceptBlobs accepts the blobs for which the comparison of the logs has found no intact copy, or another one in an archive.
func (v *verification) acceptBlobs(ctx context.Context) error {
	hopeless := v.hopelessBlobs()
	if len(hopeless) > 0 && len(v.unlisted) > 0 {
		v.listArchives(ctx)
	}
	var accepted []blobaccept.Blob
	inLogOrder := func(a, b compare.BlobID) int { return cmp.Or(cmp.Compare(a.TID, b.TID), cmp.Compare(a.OID, b.OID)) }
	for _, b := range slices.SortedFunc(maps.Keys(hopeless), inLogOrder) {
		if sum, err := v.acceptBlob(heal.WithMode(ctx, heal.Unchecked), b, hopeless[b]); err == nil {
			accepted = append(accepted, blobaccept.Blob{OID: uint64(b.OID), TID: uint64(b.TID), SHA256: sum.SHA256})
		} else {
			for _, f := range v.deferred[b] {
				f.Detail += "; " + detailNotAccepted + err.Error()
				v.found = append(v.found, f)
			}
		}
		if err := ctx.Err(); err != nil {
			return v.abortRepairs(ctx, err)
		}
		if err := v.flushFindings(ctx); err != nil {
			return err
		}
	}
	v.acceptInArchives(ctx, accepted)
	if ctx.Err() != nil {
		return v.abortRepairs(ctx, ctx.Err())
	}
	return v.flushFindings(ctx)
}

// acceptBlob renews the sums of b on the named backends, and adds a finding for each. It returns the accepted
// contents, or the reason why a backend has not accepted them.
func (v *verification) acceptBlob(ctx context.Context, b compare.BlobID, backends []string) (_ storage.BlobSum, failure error) {
	copies, objection := v.equalCopies(ctx, b)
	for i, x := range v.active() {
		if !slices.Contains(backends, x.Name()) {
			continue
		}
		f, err := Finding{Backend: x.Name(), Kind: Damaged, OID: b.OID, TID: b.TID}, objection
		if err == nil {
			err = v.renewSums(ctx, &f, copies[i])
		}
		if err != nil {
			f.Detail, failure = detailNotAccepted+err.Error(), err
		}
		v.found = append(v.found, f)
	}
	if err := cmp.Or(objection, failure); err != nil {
		return storage.BlobSum{}, err
	}
	v.acceptOnFollowers(ctx, b, *copies[0].sum)
	return *copies[0].sum, nil
}

// acceptOnFollowers renews the sums of b on the asynchronous replicas that have the accepted contents. They are
// not verified, so the others are only logged.
func (v *verification) acceptOnFollowers(ctx context.Context, b compare.BlobID, accepted storage.BlobSum) {
	serving := replicasOf(v.active())
	replicas, _ := v.mirror.BlobReplicas(serving, b.TID)
	for _, r := range except(replicas, func(r Replica) bool { return slices.Contains(serving, r) }) {
		err := deadline.Do(ctx, v.blobPolicy(), func(ctx context.Context) error {
			c, err := readBlobCopy(ctx, r, b.OID, b.TID)
			switch {
			case err != nil:
				return err
			case !c.matches(blobCopy{sum: &accepted}):
				return errors.New("it has other contents")
			case c.repairer == nil:
				return nil
			}
			file := blobFile{b, r, c.stamp}
			return copyBlob(ctx, []blobFile{file}, file)
		})
		if err != nil {
			v.mirror.Logger().Warn("blob not accepted on an asynchronous backend",
				"backend", r.Name(), "oid", b.OID, "tid", b.TID, "err", err)
		}
	}
}

// acceptInArchives has each archive store the accepted blobs that it lacks, and adds findings for them. It waits
// for the result, so that no restart can lose a decision that was reported. After a failure, the next verification
// finds that the archive differs.
func (v *verification) acceptInArchives(ctx context.Context, accepted []blobaccept.Blob) {
	lacking, errs := make([][]blobaccept.Blob, len(v.archives)), make([]error, len(v.archives))
	policy := archivePolicy(v.mirror.PackTimeout()) // a base can take hours
	var storing sync.WaitGroup
	for i, a := range v.archives {
		accept := blobaccept.FuncOf(a.ArchivedBlobs)
		lacking[i] = except(accepted, func(b blobaccept.Blob) bool {
			archived, equal := a.Compare(storage.OID(b.OID), storage.TID(b.TID), b.SHA256)
			return equal || !archived && accept == nil
		})
		switch {
		case len(lacking[i]) == 0:
		case accept == nil:
			errs[i] = errors.New("it cannot replace blobs")
		default:
			v.mirror.Logger().Info("verification waits for a backup to store accepted blobs", "backup", a.name, "blobs", len(lacking[i]))
			storing.Go(func() {
				errs[i] = deadline.Do(ctx, policy, func(ctx context.Context) error { return accept(ctx, lacking[i]) })
			})
		}
	}
	storing.Wait()
	for i, a := range v.archives {
		f := Finding{Kind: ArchiveDiffers, Wrong: true, Repaired: true, Detail: "accepted as it is, and stored in backup " + a.name}
		if err := errs[i]; err != nil {
			f = Finding{Kind: ArchiveDiffers, Detail: fmt.Sprintf("backup %s has not stored the accepted blob: %v: repeat the command", a.name, err)}
			v.mirror.Logger().Warn("backup has not stored accepted blobs",
				"backup", a.name, "err", err, "hint", "run zeoraid verify -blobs -accept-damage again")
		}
		for _, b := range lacking[i] {
			for _, x := range v.active() {
				f.Backend, f.OID, f.TID = x.Name(), storage.OID(b.OID), storage.TID(b.TID)
				v.found = append(v.found, f)
			}
		}
	}
}

// equalCopies returns the copy of b on each active side, or the reason why they must not be accepted.
func (v *verification) equalCopies(ctx context.Context, b compare.BlobID) (copies []blobCopy, _ error) {
	if _, complete := v.mirror.BlobReplicas(replicasOf(v.active()), b.TID); !complete || len(v.report.Archives.Unread) > 0 {
		return nil, errors.New("a backend or backup that was not read may have it intact")
	}
	for _, x := range v.active() {
		c, err := retry(ctx, v, x, func() (blobCopy, error) { return v.readBlob(ctx, x, b.OID, b.TID) })
		if err != nil {
			return nil, err
		}
		if copies = append(copies, c); !c.matches(copies[0]) {
			return nil, errors.New("the copies differ: replace the files that you do not accept")
		}
	}
	return copies, nil
}

// renewSums replaces c with its own contents, and records the success in f.
func (v *verification) renewSums(ctx context.Context, f *Finding, c blobCopy) error {
	if c.repairer == nil {
		return errors.New("the backend cannot be repaired")
	}
	staged, err := v.stageBlob(ctx, f, c.repairer, c)
	if err != nil {
		return err
	}
	locked, err := v.mirror.Lock(ctx)
	if err != nil {
		staged.Discard()
		return err
	}
	defer locked.Unlock()
	if !slices.Contains(locked.Live(), c.replica) {
		staged.Discard()
		return errors.New("the backend is no longer in sync")
	}
	saved, err := placeBlob(ctx, locked, c, staged)
	if err != nil {
		return err
	}
	f.Wrong, f.Detail = true, "accepted as it is"
	return v.recordRepair(ctx, locked, f, saved, nil)
}
