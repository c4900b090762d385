package verify

// Nothing reads the blobs of a standby, so their loss would show only at the next scrub or failover (rule V9). A sample
// of the blobs is therefore looked up on every in-sync replica. Blobs are rarely lost alone, so a miss makes
// RetryMissingBlobs check the whole log.
//
// The sample comes from the current records, which every kind of backend can list, and which outlast a blob directory
// and its sums. It is spread evenly over the oids, because these also name the directories.
//
// The sample must leave an idle site idle. A local file skips its large records. Other replicas send whole records, and a
// ZEO server whole blobs, so a round that has read too much is followed by rounds that only check what is known.

import (
	"context"
	"errors"
	"iter"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/format/pickleref"
	"github.com/zeoraid/raidstorage/internal/replica/compare"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/storage"
)

const (
	sampleInterval = time.Minute
	// sampleDelay precedes the sample after a start or a join, which leaves the disks to the first clients.
	sampleDelay = 5 * time.Second
	// A round reads at most sampleRecords records to find sampleBlobs blobs. The first may read more, since it knows none.
	sampleRecords      = 1024
	firstSampleRecords = 16 * sampleRecords
	sampleBlobs        = 64
	// sampleBytes limits the records of an average round, and also its downloads. Skipping large records stays within it.
	sampleBytes = sampleRecords * loadhint.MaxSmallRecord
	// sampleDownloads is how many blobs are looked up on a ZEO server, which can only send the whole blob.
	sampleDownloads  = 2
	maxSmallDownload = sampleBytes / 8
	// The oids are divided into at most maxStrata ranges of at least minStratum.
	maxStrata  = 32
	minStratum = 16
	// stratumTime limits the search in one range, for a slow disk or network.
	stratumTime = 250 * time.Millisecond
	// neighbors is the number of records that are read from the oid of a hint on.
	neighbors = 8
	// maxUnusedOIDs ends a search on a ZEO server. A client takes 100 oids at a time, and may leave them unused.
	maxUnusedOIDs = 128

	sampleOperation = "sample of blobs"
)

// stratum is a range of oids. Each round continues its search, so that all blobs get their turn.
type stratum struct {
	first, last, next storage.OID
	blobs             []compare.BlobID // from the latest search that has found any
}

// blobSampler is the state of SampleBlobs.
type blobSampler struct {
	*Verifier
	rounds         int
	strata         []stratum
	searched       int     // how many of them have had their turn, if a round has stopped early
	stored, missed stratum // near the hints

	// The bytes that were read and downloaded, less sampleBytes for each round since.
	recordDebt, downloadDebt int64
	small                    []compare.BlobID // the latest download that each round can afford, if any
}

// BlobStored hints that oid is a blob. On a site with very few, the sample would take long to find one.
func (vr *Verifier) BlobStored(oid storage.OID) { vr.storedHint.Store(uint64(oid)) }

// ReplicaJoined brings the next sample forward, and the copies that have waited for the replica. It does not block.
func (vr *Verifier) ReplicaJoined() {
	signal(vr.sampleDue)
	if vr.PartialBlobs() != nil || vr.mirror.LostBlobs() != nil {
		signal(vr.passDue)
	}
}

func signal(c chan struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// pause waits for d or for a signal, and reports whether ctx is still active.
func pause(ctx context.Context, d time.Duration, signaled chan struct{}) bool {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-signaled:
	case <-ctx.Done():
	}
	return ctx.Err() == nil
}

// SampleBlobs looks for missing blobs soon and then periodically, until ctx is done.
func (vr *Verifier) SampleBlobs(ctx context.Context) {
	s := &blobSampler{Verifier: vr}
	for backoff.Sleep(ctx, sampleDelay) == nil {
		if err := s.round(ctx); err != nil && ctx.Err() == nil {
			vr.mirror.Logger().Debug("sample of blobs failed", "err", err)
		}
		pause(ctx, sampleInterval-sampleDelay, vr.sampleDue)
	}
}

// awaitsScan reports whether a miss has made a check of all blobs due. That covers every replica.
func (s *blobSampler) awaitsScan() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.sampled != nil
}

func (s *blobSampler) round(ctx context.Context) error {
	view := s.mirror.View()
	replicas := except(view.Serving, storesNoBlobs)
	if s.awaitsScan() || len(replicas) == 0 {
		return nil
	}
	s.rounds++
	s.recordDebt, s.downloadDebt = max(0, s.recordDebt-sampleBytes), max(0, s.downloadDebt-sampleBytes)
	downloads := s.downloadDebt == 0
	blobs := s.draw(ctx, replicas, s.storedHint.Swap(0), s.missedHint.Swap(0))
	blobs = slices.DeleteFunc(blobs, func(b compare.BlobID) bool { return b.TID > view.Last })
	known := s.mirror.LostBlobs().Union(s.PartialBlobs())
	blobs = slices.DeleteFunc(blobs, known.mayHave)
	for _, r := range replicas {
		checked := blobs
		if isZEOServer(r) && !downloads {
			checked = except(s.small, known.mayHave)
		}
		if err := s.confirm(ctx, r, s.absent(ctx, r, checked)); err != nil || s.awaitsScan() {
			return err
		}
	}
	return nil
}

func storesNoBlobs(r Replica) bool {
	_, err := storage.Can[storage.BlobLoader](r.Storage())
	return err != nil
}

// draw returns the sample, in log order. The replicas take turns, since an encoded record shows its blob only where that exists.
func (s *blobSampler) draw(ctx context.Context, replicas []Replica, storedHint, missedHint uint64) (blobs []compare.BlobID) {
	ctx = loadhint.IgnoreBlobs(heal.WithMode(ctx, heal.Unchecked)) // damage is left to the reads that need the data
	ctx = loadhint.SkipLarge(ctx)
	for _, isCostly := range []func(Replica) bool{isZEOServer, isRemote} {
		if others := except(replicas, isCostly); len(others) > 0 {
			replicas = others
		}
	}
	turn := func(i int) Replica { return replicas[(s.rounds+i)%len(replicas)] }
	s.divide(ctx, turn(0))
	records, wanted := sampleRecords, sampleBlobs
	if s.rounds == 1 {
		records = firstSampleRecords
	}
	for i := len(s.strata) - 1; i >= 0; i-- { // the last ones may be empty, and leave their share to the others
		st := &s.strata[i]
		if isNext := i == len(s.strata)-1-s.searched; isNext && s.recordDebt < sampleBytes {
			records -= s.search(ctx, turn(i), st, records/(i+1), wanted/(i+1))
			s.searched = (s.searched + 1) % len(s.strata)
		}
		wanted -= min(len(st.blobs), wanted/(i+1))
		blobs = append(blobs, st.blobs...)
	}
	for st, oid := range map[*stratum]uint64{&s.stored: storedHint, &s.missed: missedHint} {
		if oid != 0 {
			st.next, st.last = storage.OID(oid), ^storage.OID(0)
			s.search(ctx, turn(0), st, neighbors, neighbors)
		}
		blobs = append(blobs, st.blobs...)
	}
	slices.SortFunc(blobs, logOrder)
	return slices.Compact(blobs)
}

func isRemote(r Replica) bool {
	_, err := storage.Can[storage.Remote](r.Storage())
	return err == nil
}

func isZEOServer(r Replica) bool { return isRemote(r) && repairerOf(r) == nil }

// listedRecords yields the current records from an oid on. Those that r has skipped have only their oid.
func listedRecords(ctx context.Context, r Replica, from storage.OID) iter.Seq2[storage.Record, error] {
	return func(yield func(storage.Record, error) bool) {
		for skipped := true; skipped; {
			skipped = false
			for rec, err := range (storage.Forwarder{Inner: r.Storage()}).CurrentRecords(ctx, from) {
				if large, ok := errors.AsType[*loadhint.LargeRecordError](err); ok {
					rec, err = storage.Record{OID: storage.OID(large.OID)}, nil
					from, skipped = rec.OID+1, rec.OID+1 > from
				}
				if !yield(rec, err) {
					return
				}
			}
		}
	}
}

// sampledRecords yields current records from an oid on. Python's server logs an error for a listing that begins after
// its last object, so it gets single loads instead.
func sampledRecords(ctx context.Context, r Replica, from storage.OID) iter.Seq2[storage.Record, error] {
	if !isZEOServer(r) {
		return listedRecords(ctx, r, from)
	}
	return func(yield func(storage.Record, error) bool) {
		for oid, unused := from, 0; oid >= from && unused < maxUnusedOIDs; oid++ {
			rev, err := r.Storage().LoadBefore(ctx, oid, storage.MaxTID)
			unused++
			if errtype.Is[*storage.NotFoundError](err) {
				continue
			}
			unused = 0
			if !yield(storage.Record{OID: oid, TID: rev.Serial, Data: rev.Data}, err) || err != nil {
				return
			}
		}
	}
}

// divide makes the strata cover the oids of r. Their number and their size are powers of two.
func (s *blobSampler) divide(ctx context.Context, r Replica) {
	covered, last := storage.OID(0), storage.OID(minStratum-1)
	if n := len(s.strata); n > 0 {
		covered, last = s.strata[n-1].last, s.strata[n-1].last
	}
	for before := storage.OID(0); last != before && last != ^storage.OID(0); {
		before = last
		for rec, err := range sampledRecords(ctx, r, last+1) {
			for err == nil && last < rec.OID {
				last = last<<1 | 1
			}
			break
		}
	}
	if last == covered {
		return
	}
	size := max(minStratum, last/maxStrata+1)
	old := s.strata
	s.strata = make([]stratum, last/size+1)
	for i := range s.strata {
		first := storage.OID(i) * size
		s.strata[i] = stratum{first: first, last: first + size - 1, next: first}
	}
	for _, st := range old {
		if len(st.blobs) > 0 {
			s.strata[st.first/size].blobs = st.blobs
		}
	}
}

// search reads up to limit further records of st, until it has found the wanted number of blobs. It returns how many it has read.
func (s *blobSampler) search(ctx context.Context, r Replica, st *stratum, limit, wanted int) (read int) {
	var found []compare.BlobID
	from, began := st.next, time.Now()
	st.next = st.first
	bytes := 0
	for rec, err := range sampledRecords(ctx, r, from) {
		if s.rounds > 1 {
			bytes += costOf(r, rec)
		}
		deadline.Report(ctx)
		if err != nil && from < st.last {
			st.next = from + 1 // a damaged record must not stop every round
		}
		if err != nil || rec.OID > st.last {
			break
		}
		id := compare.BlobID{OID: rec.OID, TID: rec.TID}
		isBlob := rec.OpenBlob != nil || pickleref.IsBlob(rec.Data)
		if isBlob || pickleref.MayBeEncodedBlob(rec.Data) && s.hasFile(ctx, id) {
			found = append(found, id)
		}
		read, from = read+1, rec.OID+1
		if rec.OID == st.last {
			break
		}
		isCostly := bytes > limit*loadhint.MaxSmallRecord || time.Since(began) > stratumTime
		if read >= limit || len(found) >= wanted || isCostly {
			st.next = from
			break
		}
	}
	s.recordDebt += int64(bytes)
	if len(found) > 0 {
		st.blobs = found
	}
	return read
}

// costOf estimates the bytes that were read for rec. Another host sends several records ahead.
func costOf(r Replica, rec storage.Record) int {
	const sentAhead = 4
	if len(rec.Data) > loadhint.MaxSmallRecord && isRemote(r) && !isZEOServer(r) {
		return sentAhead * len(rec.Data)
	}
	return len(rec.Data)
}

// hasFile reports whether a replica with stamps has the file of b.
func (s *blobSampler) hasFile(ctx context.Context, b compare.BlobID) bool {
	located, _ := s.locateBlob(ctx, except(s.mirror.View().Serving, func(r Replica) bool { return repairerOf(r) == nil }), b)
	return len(located.files) > 0
}

// absent returns those of blobs that r does not find. Errors are left to the health check and to the scrub.
func (s *blobSampler) absent(ctx context.Context, r Replica, blobs []compare.BlobID) (absent []compare.BlobID) {
	if n := len(blobs); repairerOf(r) == nil && n > sampleDownloads {
		blobs = blobs[s.rounds*sampleDownloads%(n-1):][:sampleDownloads]
	}
	for _, id := range blobs {
		lacks, err := s.lacks(ctx, r, id)
		if err != nil {
			break
		}
		deadline.Report(ctx)
		if lacks {
			absent = append(absent, id)
		}
	}
	return absent
}

// lacks reports whether r does not find a blob, and accounts for its download.
func (s *blobSampler) lacks(ctx context.Context, r Replica, id compare.BlobID) (bool, error) {
	if !isZEOServer(r) {
		b, err := s.locateBlob(ctx, []Replica{r}, id)
		return len(b.lacking) > 0, err
	}
	sum, err := deadline.Call(ctx, s.blobPolicy(), blobFile{BlobID: id, replica: r}.sum)
	if errtype.Is[*storage.NotFoundError](err) {
		return true, nil
	}
	s.downloadDebt += sum.Size
	if err == nil && sum.Size <= maxSmallDownload {
		s.small = []compare.BlobID{id}
	}
	return false, err
}

// confirm reports those of blobs that r lacks although it has their records. It waits for a pack or a rewind, and
// yields to them, because they explain a miss.
func (s *blobSampler) confirm(ctx context.Context, r Replica, blobs []compare.BlobID) error {
	if len(blobs) == 0 {
		return nil
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	done, err := s.mirror.Background(ctx, sampleOperation, cancel)
	if err != nil {
		return err
	}
	defer done()
	var missing *BlobList
	for _, id := range s.absent(ctx, r, blobs) {
		switch has, err := hasRecord(ctx, r, id); {
		case err != nil:
			return err
		case has:
			missing = missing.Append(id)
		default:
			s.forget(id)
		}
	}
	if missing == nil || ctx.Err() != nil || !slices.Contains(s.mirror.View().Serving, r) {
		return nil
	}
	s.mirror.Logger().Warn("backend is missing blobs", "backend", r.Name(), "oid", missing.First[0].OID, "tid", missing.First[0].TID)
	s.mu.Lock()
	if repairerOf(r) != nil {
		s.sampled = missing
	} else { // it cannot get them back, and a check of all blobs would download them
		s.suspect = s.suspect.Union(missing)
	}
	s.mu.Unlock()
	s.mirror.PartialBlobsChanged()
	signal(s.passDue)
	return nil
}

// forget removes a blob from the sample, after a pack has removed its record.
func (s *blobSampler) forget(id compare.BlobID) {
	remove := func(st *stratum) { st.blobs = except(st.blobs, func(b compare.BlobID) bool { return b == id }) }
	for i := range s.strata {
		remove(&s.strata[i])
	}
	remove(&s.stored)
	remove(&s.missed)
	s.small = except(s.small, func(b compare.BlobID) bool { return b == id })
}

// hasRecord reports whether the log of r has the record of b.
func hasRecord(ctx context.Context, r Replica, b compare.BlobID) (bool, error) {
	rec, err := blobRecord(ctx, r, b)
	return rec.TID == b.TID, err
}
