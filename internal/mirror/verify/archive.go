package verify

// The archives of a mirror's backups are one more source of blobs. An archive was filled from a
// replica, and may have read a damaged copy, so it counts for less than a replica:
//
//   - All archives together have one vote, and abstain if they disagree.
//   - A blob on which the replicas disagreed when it was archived has none, nor has one of an earlier generation.
//   - A blob that was archived from a single replica has no vote.
//   - That vote never overrules two replicas that agree, and without [Options.Repair] it degrades
//     no replica.
//   - An archived blob that matches no replica is only reported, or replaced with [Options.AcceptDamage].
//
// A failure to read an archive is never a finding, and never counts against a replica.

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"iter"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/replica/blobaccept"
	"github.com/zeoraid/raidstorage/internal/replica/blobshape"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/replica/generations"
	"github.com/zeoraid/raidstorage/storage"
)

const (
	// archiveTimeoutFactor times the read timeout is how long an archive may take to list
	// more blobs, or to deliver the next bytes.
	archiveTimeoutFactor = 6
	// archiveGrace is how long a canceled call to an archive is waited for.
	archiveGrace = time.Second
)

// Archive is the archive of a backup. The root package documents its public counterpart.
type Archive struct {
	Name    string
	Blobs   func(context.Context) (ArchivedBlobs, error)
	Recheck func()
	Iterate func(ctx context.Context, from, through storage.TID) iter.Seq2[*storage.Transaction, error]
}

// ArchivedBlobs is the set of blobs in an archive.
type ArchivedBlobs interface {
	storage.BlobLoader
	Compare(oid storage.OID, serial storage.TID, sum [sha256.Size]byte) (archived, equal bool)
	Confirmed(oid storage.OID, serial storage.TID) bool
}

// TempFile is a file that disappears when it is closed.
type TempFile interface {
	io.WriteCloser
	io.ReaderAt
}

// openArchive is an archive whose blobs have been listed.
type openArchive struct {
	ArchivedBlobs
	name   string
	wasted time.Duration // waited in vain since the last successful download
	// described holds the results of differenceFromArchive, because a transaction that differs is compared twice.
	described map[heldBlob]blobshape.Difference
}

// ArchiveTimeout returns how long an archive may be silent.
func (vr *Verifier) ArchiveTimeout() time.Duration {
	return archiveTimeoutFactor * vr.mirror.ReadTimeout()
}

// archivePolicy is the deadline of a call to an archive. The mirror does not own the goroutine,
// because an archive on a disk that hangs must not keep it from closing.
func archivePolicy(timeout time.Duration) deadline.Policy {
	return deadline.Policy{Timeout: timeout, Grace: archiveGrace, Start: func(call func()) bool {
		go call()
		return true
	}}
}

// archivesWith returns the archives that have blob b. The first call lists their blobs, so a
// verification that has no use for the archives does not access them.
func (v *verification) archivesWith(ctx context.Context, b compare.BlobID) []*openArchive {
	if len(v.unlisted) > 0 {
		v.listArchives(ctx)
	}
	return except(v.archives, func(a *openArchive) bool {
		archived, _ := a.Compare(b.OID, b.TID, [sha256.Size]byte{})
		return !archived
	})
}

// votingArchives returns the archives whose copy of blob b is more than a copy of one replica.
func (v *verification) votingArchives(ctx context.Context, b compare.BlobID) []*openArchive {
	return except(v.archivesWith(ctx, b), func(a *openArchive) bool { return !a.Confirmed(b.OID, b.TID) })
}

func (v *verification) listArchives(ctx context.Context) {
	lists, errs := make([]ArchivedBlobs, len(v.unlisted)), make([]error, len(v.unlisted))
	var listing sync.WaitGroup
	policy := archivePolicy(v.ArchiveTimeout())
	policy.SinceProgress = true // millions of blobs take minutes
	for i, a := range v.unlisted {
		listing.Go(func() { lists[i], errs[i] = deadline.Call(ctx, policy, a.Blobs) })
	}
	listing.Wait()
	for i, a := range v.unlisted {
		if errs[i] != nil {
			v.archiveFailed(ctx, a.Name, errs[i])
		} else {
			opened := &openArchive{ArchivedBlobs: lists[i], name: a.Name, described: make(map[heldBlob]blobshape.Difference)}
			v.archives = append(v.archives, opened)
		}
	}
	v.unlisted = nil
}

// archiveFailed reports the first failure of an archive.
func (v *verification) archiveFailed(ctx context.Context, name string, err error) {
	unread := &v.report.Archives.Unread
	if ctx.Err() != nil || (*unread)[name] != "" {
		return
	}
	if *unread == nil {
		*unread = make(map[string]string)
	}
	(*unread)[name] = err.Error()
	v.mirror.Logger().Warn("verification cannot read a backup", "backup", name, "err", err)
}

// holds reports whether the archive's copy of blob b has the given SHA-256.
func (a *openArchive) holds(b compare.BlobID, sum [sha256.Size]byte) bool {
	_, equal := a.Compare(b.OID, b.TID, sum)
	return equal
}

// isEarlier reports whether the archive has blob b only from before a restore or conversion.
func (a *openArchive) isEarlier(b compare.BlobID) bool {
	return generations.IsEarlier(a.ArchivedBlobs, b.OID, b.TID)
}

// allHold reports whether the archives vote for the given SHA-256 of blob b.
func allHold(archives []*openArchive, b compare.BlobID, sum [sha256.Size]byte) bool {
	return len(archives) > 0 && !slices.ContainsFunc(archives, func(a *openArchive) bool { return !a.holds(b, sum) })
}

// blobSums returns the SHA-256 of the copies of blob b that the log comparison has read, and the
// sides that hold them.
func (v *verification) blobSums(b compare.BlobID) (sums [][sha256.Size]byte, holders []*side) {
	for _, x := range v.active() {
		if blob, ok := x.txn.Blobs[b.OID]; ok && x.at(b.TID) && !x.missingBlob[b.OID] {
			sums, holders = append(sums, blob.SHA256), append(holders, x)
		}
	}
	return sums, holders
}

// compareArchives adds findings for the blobs of transaction tid whose archived copy matches no replica.
func (v *verification) compareArchives(ctx context.Context, tid storage.TID) error {
	if len(v.unlisted)+len(v.archives) == 0 {
		return nil
	}
	var oids []storage.OID
	for _, x := range v.active() {
		if x.at(tid) {
			oids = slices.AppendSeq(oids, maps.Keys(x.txn.Blobs))
		}
	}
	slices.Sort(oids)
	for _, oid := range slices.Compact(oids) {
		b := compare.BlobID{OID: oid, TID: tid}
		sums, holders := v.blobSums(b)
		found := v.archiveFindings(ctx, b, v.archivesWith(ctx, b), sums, holders)
		agreed := len(holders) == len(v.active()) && len(slices.Compact(sums)) == 1
		// Only an archive may still know of the damage, if the backend that had the sums has left.
		marked := slices.ContainsFunc(v.archives, func(a *openArchive) bool {
			return blobaccept.IsMarked(a.ArchivedBlobs, uint64(oid), uint64(tid))
		})
		if (len(found) > 0 || marked) && !(agreed && v.deferToAcceptance(b, found)) {
			v.found = append(v.found, found...)
		}
	}
	return ctx.Err()
}

// archiveFindings returns the findings for those archives whose copy of b has none of sums, which holders have.
func (v *verification) archiveFindings(ctx context.Context, b compare.BlobID, archives []*openArchive, sums [][sha256.Size]byte,
	holders []*side) (found []Finding) {
	for _, a := range archives {
		if a.isEarlier(b) || slices.ContainsFunc(sums, func(sum [sha256.Size]byte) bool { return a.holds(b, sum) }) {
			continue
		}
		for i, x := range holders {
			detail := fmt.Sprintf("the blob has SHA-256 %x, and backup %s has other contents", sums[i], a.name)
			if d := v.differenceFromArchive(ctx, a, x, heldBlob{b, sums[i]}); d.Shape != "" {
				detail += ": the backend's copy " + d.String()
			}
			found = append(found, Finding{Backend: x.Name(), Kind: ArchiveDiffers, OID: b.OID, TID: b.TID, Detail: detail})
		}
	}
	return found
}

// compareRepaired returns the findings for the archives that have a copy of b which a repair has just replaced.
func (v *verification) compareRepaired(ctx context.Context, b compare.BlobID, e election) []Finding {
	archives := except(v.archivesWith(ctx, b), func(a *openArchive) bool {
		return !slices.ContainsFunc(e.candidates, func(c candidate) bool { return a.holds(b, c.copies[0].sum.SHA256) })
	})
	holders := v.active()
	found := v.archiveFindings(ctx, b, archives, slices.Repeat([][sha256.Size]byte{e.voters[0].sum.SHA256}, len(holders)), holders)
	if len(found) > 0 && v.deferToAcceptance(b, found) {
		return nil
	}
	return found
}

// maxDescribed bounds the blobs that a verification downloads from an archive only to describe them. The warning names the first.
const maxDescribed = 10

// heldBlob identifies the contents that a replica has for a blob.
type heldBlob struct {
	compare.BlobID
	sum [sha256.Size]byte
}

// differenceFromArchive describes the copy that x holds. It returns the zero value if that takes too much, or fails.
func (v *verification) differenceFromArchive(ctx context.Context, a *openArchive, x *side, held heldBlob) blobshape.Difference {
	if d, known := a.described[held]; known || len(a.described) >= maxDescribed || a.wasted >= v.ArchiveTimeout() || v.accepts() {
		return d
	}
	a.described[held] = blobshape.Difference{}
	file, err := v.cfg.TempFile()
	if err != nil {
		return a.described[held]
	}
	defer file.Close()
	archived := downloadedBlob{file: file}
	if archived.sum, err = v.fetch(ctx, a, held.BlobID, file); err != nil {
		return a.described[held]
	}
	if c, err := v.readBlob(ctx, x, held.OID, held.TID); err == nil && c.sum != nil && c.sum.SHA256 == held.sum {
		a.described[held], _ = v.difference(ctx, archived.asCopy(), c) // it has no shape after an error
	}
	return a.described[held]
}

// onlyContentsDiffer reports whether the replicas have the same record for blob b, and different files.
func (v *verification) onlyContentsDiffer(b compare.BlobID) bool {
	sums, holders := v.blobSums(b)
	hasOtherRecord := func(x *side) bool { return x.txn.Blobs[b.OID].Data != holders[0].txn.Blobs[b.OID].Data }
	return len(slices.Compact(sums)) > 1 && !slices.ContainsFunc(holders, hasOtherRecord)
}

// restoreLost handles the findings about a blob that no replica has. With [Options.Repair] it
// restores the blob from an archive, and otherwise it names an archive that has it. It returns the
// findings that replace found.
func (v *verification) restoreLost(ctx context.Context, b compare.BlobID, found []Finding) ([]Finding, error) {
	archives := v.archivesWith(ctx, b)
	if len(archives) == 0 {
		return found, ctx.Err()
	}
	if current := except(archives, func(a *openArchive) bool { return a.isEarlier(b) }); len(current) > 0 {
		archives = current
	}
	archived := detailArchived + archives[0].name + " has it"
	if !slices.ContainsFunc(found, func(f Finding) bool { return repairerOf(v.sideNamed(f.Backend)) != nil }) {
		return withArchive(found, archived+": these backends cannot be repaired, so restore the backup elsewhere and copy the file"), nil
	}
	if !v.repairs() {
		return withArchive(found, archived+": run verify with repair to restore it"), nil
	}
	blob, err := v.download(ctx, b, archives)
	if err != nil {
		return withDetail(found, fmt.Sprintf("%s, and %v", detailLost, err)), ctx.Err()
	}
	defer blob.file.Close()
	found, restored := slices.Clone(found), false
	for i := range found {
		if err := v.restoreTo(ctx, &found[i], blob); err != nil {
			return found, err
		}
		restored = restored || found[i].Repaired
	}
	if !restored {
		for i := range found {
			found[i].Detail = detailArchived + blob.archive + " has it: " + found[i].Detail
			found[i].archived = true
		}
		return found, nil
	}
	for i := range found {
		found[i].Lost = false
	}
	v.SuspectBlob(b) // for asynchronous replicas
	return found, v.throttle(ctx)
}

// withArchive is like withDetail, for a lost blob that an archive has.
func withArchive(found []Finding, detail string) []Finding {
	found = withDetail(found, detail)
	for i := range found {
		found[i].archived = true
	}
	return found
}

// restoreTo stores a downloaded blob on the replica of f, and records the outcome in f. A failure
// does not make the replica wrong, since the others had lost the blob too.
func (v *verification) restoreTo(ctx context.Context, f *Finding, blob downloadedBlob) error {
	x := v.sideNamed(f.Backend)
	repairer := repairerOf(x)
	if repairer == nil {
		f.Detail = "the backend cannot be repaired"
		return nil
	}
	staged, err := v.stageBlob(ctx, f, repairer, blob.asCopy())
	if err != nil {
		f.Detail = fmt.Sprintf("repair failed (%v)", err)
		return ctx.Err()
	}
	v.countRead(x, int(blob.sum.Size))
	locked, err := v.mirror.Lock(ctx)
	if err != nil {
		staged.Discard()
		return err
	}
	defer locked.Unlock()
	if !slices.Contains(locked.Live(), x.Replica) {
		staged.Discard()
		f.Detail = "backend is no longer in sync"
		return nil
	}
	// The empty stamp makes this fail if a file has appeared, so nothing is overwritten.
	if _, err := placeBlob(ctx, locked, blobCopy{replica: x.Replica}, staged); err != nil {
		f.Detail = fmt.Sprintf("repair failed (%v)", err)
		return nil
	}
	f.Wrong, f.Lost, f.Detail = true, false, fmt.Sprintf("restored from backup %s, SHA-256 %x", blob.archive, blob.sum.SHA256)
	return v.recordRepair(ctx, locked, f, "", nil)
}

// downloadedBlob is an archived blob in a temporary file. The file keeps the failures of an
// archive apart from those of a replica, and serves all replicas with one download.
type downloadedBlob struct {
	file    TempFile
	sum     storage.BlobSum
	archive string
}

func (blob downloadedBlob) asCopy() blobCopy {
	return blobCopy{sum: &blob.sum, open: func(context.Context) (io.ReadCloser, error) {
		return io.NopCloser(io.NewSectionReader(blob.file, 0, blob.sum.Size)), nil
	}}
}

// download fetches blob b from the first of the archives that delivers it, provided that the others
// list the same contents. It skips an archive whose failures have taken as long as its timeout.
func (v *verification) download(ctx context.Context, b compare.BlobID, archives []*openArchive) (blob downloadedBlob, err error) {
	for _, a := range archives {
		if a.wasted >= v.ArchiveTimeout() {
			err = fmt.Errorf("backup %s lists it, but does not respond", a.name)
			continue
		}
		if blob.file, err = v.cfg.TempFile(); err != nil {
			return blob, fmt.Errorf("it cannot be downloaded from backup %s: %w", a.name, err)
		}
		blob.archive = a.name
		if blob.sum, err = v.fetch(ctx, a, b, blob.file); err != nil {
			v.archiveFailed(ctx, a.name, err)
			err = fmt.Errorf("it cannot be downloaded from backup %s: %w", a.name, err)
		} else if allHold(archives, b, blob.sum.SHA256) {
			return blob, nil
		} else {
			blob.file.Close()
			return blob, errors.New("the backups have different copies of it")
		}
		blob.file.Close()
	}
	return blob, err
}

// fetch writes the archive's copy of blob b to w.
func (v *verification) fetch(ctx context.Context, a *openArchive, b compare.BlobID, w io.Writer) (storage.BlobSum, error) {
	policy := archivePolicy(v.mirror.PackTimeout())
	policy.Step = v.ArchiveTimeout()
	timed := &timedWriter{w: w, began: time.Now()}
	sum, err := deadline.Call(ctx, policy, func(ctx context.Context) (storage.BlobSum, error) {
		blob, err := deadline.Step(ctx, func(ctx context.Context) (io.ReadCloser, error) { return a.OpenBlob(ctx, b.OID, b.TID) })
		if err != nil {
			return storage.BlobSum{}, err
		}
		defer blob.Close()
		return storage.SumBlob(ctx, io.TeeReader(deadline.Reader(ctx, blob), timed))
	})
	switch {
	case err != nil:
		a.wasted += timed.idle()
	case !a.holds(b, sum.SHA256):
		err = errors.New("the blob does not match its checksum")
	default:
		a.wasted = 0
	}
	return sum, err
}

// timedWriter records the time of the last write.
type timedWriter struct {
	w     io.Writer
	began time.Time
	last  atomic.Int64 // a duration since began; an abandoned call may still write
}

// Write implements io.Writer.
func (t *timedWriter) Write(p []byte) (int, error) {
	t.last.Store(int64(time.Since(t.began)))
	return t.w.Write(p)
}

func (t *timedWriter) idle() time.Duration { return time.Since(t.began) - time.Duration(t.last.Load()) }

// Archived returns the first transaction in a range from an archive that has it intact, or nil. name is
// that archive, or one that has failed. The blobs of the result cannot be opened.
func (vr *Verifier) Archived(ctx context.Context, from, through storage.TID, timeout time.Duration) (_ *compare.Version, name string, err error) {
	version, name, err := vr.BestArchived(ctx, from, through, timeout)
	if version != nil && version.Damaged {
		version = nil
	}
	return version, name, err
}

// BestArchived is like [Verifier.Archived], but returns a damaged version if it finds no other. It asks all
// archives, because one may lack the first transaction, after a pack or on another timeline.
func (vr *Verifier) BestArchived(ctx context.Context, from, through storage.TID, timeout time.Duration) (best *compare.Version, name string, err error) {
	if vr.cfg.Archives == nil {
		return nil, "", nil
	}
	var holder string
	for _, a := range except(vr.cfg.Archives(), func(a Archive) bool { return a.Iterate == nil }) {
		version, failure := deadline.Call(ctx, archivePolicy(timeout), func(ctx context.Context) (*compare.Version, error) {
			return compare.FirstVersion(a.Iterate(ctx, from, through))
		})
		switch {
		case failure != nil:
			name, err = a.Name, failure
		case version == nil || version.TID > through:
		case version.TID == from && !version.Damaged:
			return version, a.Name, nil
		case best == nil, version.TID < best.TID, version.TID == best.TID && best.Damaged:
			best, holder = version, a.Name
		}
	}
	if best != nil && !best.Damaged {
		return best, holder, nil
	}
	return best, name, err
}
