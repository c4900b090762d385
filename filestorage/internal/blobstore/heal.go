package blobstore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/base/readers"
	"github.com/zeoraid/raidstorage/internal/call/deadline"
	"github.com/zeoraid/raidstorage/internal/disk/osfile"
	"github.com/zeoraid/raidstorage/internal/replica/blobshape"
	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/storage"
)

// A read that fails its check rebuilds the blob from the file's intact chunks and those of the sources. It keeps the
// file (rule Q7), and renames the result over it, because its hard links belong to others. That takes neither the
// commit lock nor the pack lock, which the reader may hold. All its system calls run under the guard.
//
// blobshape.Heal decides whether the file is replaced (rule Q8). If it stays, the reader gets the rebuilt contents.
//
// The sums may also be outdated, because other programs do not maintain them. They are dropped, without a fault, if
// all sources answer, none has the recorded contents, and one of these holds:
//
//   - A source has the file's contents, which pass its own check, and has not copied them from here.
//   - The sums are unconfirmed, and all in-sync backends have the file's contents. Only those count as sources then.

// errChanged means that a blob file was replaced or removed during its repair.
var errChanged = errors.New("the blob file changed during its repair")

// openIntact opens a blob after checking all of it, and repairs it if the mode of ctx allows. The result has
// no sums if they were wrong, or no copy satisfies them. begun holds the sums of the chunks that the caller
// has already passed on.
func (s *Store) openIntact(ctx context.Context, name Name, begun []uint32) (*summedFile, error) {
	if heal.ModeOf(ctx) == heal.Repairing && s.hasPeers() { // two backends that repair one blob must not wait for each other
		unlock, err := s.lockBlob(ctx, name)
		if err != nil {
			return nil, err
		}
		defer unlock()
		defer loadhint.JobOf(ctx).SuspendPacing()() // clients may wait for that lock
	}
	const attempts = 3
	for range attempts {
		f, err := s.openSummed(ctx, name, false)
		if err != nil {
			return nil, err
		}
		usable, err := s.examine(ctx, f, begun)
		if usable {
			return f, nil
		}
		s.release(f.File)
		if err != nil && !errors.Is(err, errChanged) {
			return nil, err
		}
	}
	return nil, s.corrupt(name, "the blob file does not match its checksum after a repair")
}

// lockBlob makes the readers of one blob share a repair. A waiting reader makes no progress, so it turns to
// another backend before its caller takes this one for hung.
func (s *Store) lockBlob(ctx context.Context, name Name) (unlock func(), _ error) {
	var expired <-chan time.Time
	if timeout := s.opts.ReadTimeout(); timeout > 0 {
		expired = time.After(timeout / 2)
	}
	mine := make(chan struct{})
	for {
		other, held := s.healing.LoadOrStore(name, mine)
		if !held {
			return func() { s.healing.Delete(name); close(mine) }, nil
		}
		select {
		case <-other.(chan struct{}):
		case <-expired:
			return nil, s.postponed(name, "it is being repaired")
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// postponed returns a refusal, after which a mirror tries another backend without faulting this one.
func (s *Store) postponed(name Name, reason string) error {
	return &heal.ConfinedError{Err: fmt.Errorf("storage %s: the blob of object %v at %v does not match its checksum, and %s",
		s.opts.DataFile, name.OID, name.TID, reason)}
}

// examine reports whether the reader may use f. If not, and there is no error, it has replaced the file.
func (s *Store) examine(ctx context.Context, f *summedFile, begun []uint32) (usable bool, _ error) {
	if f.want == nil && len(begun) == 0 {
		return true, nil
	}
	found, err := s.scan(ctx, f)
	crcs := cmp.Or(f.want, &found.have).crcs
	switch {
	case err != nil:
		return false, s.failed(ctx, "read blob", f.name, err)
	case !slices.Equal(begun, crcs[:min(len(begun), len(crcs))]):
		return false, s.corrupt(f.name, "the blob file was replaced with other contents while it was read")
	case len(found.bad) == 0 && f.hasRightSize():
		return true, nil
	case heal.ModeOf(ctx) == heal.Strict:
		return false, s.corrupt(f.name, "the blob file does not match its checksum")
	}
	r := &rebuild{s: s, f: f, scanned: found, missing: maps.Clone(found.bad), buf: make([]byte, chunkSize)}
	if heal.ModeOf(ctx) == heal.Reporting || !s.hasPeers() {
		return r.onlyReport(ctx)
	}
	defer r.discard()
	return r.run(ctx)
}

// onlyReport stands in for run in the mode [heal.Reporting], and in a store without peers.
func (r *rebuild) onlyReport(ctx context.Context) (usable bool, _ error) {
	if err := r.recallLoss(ctx); err != nil {
		return false, err
	}
	f := r.f
	if mayBeOutdated := f.want.is(unconfirmed); mayBeOutdated && !r.readError && !r.knownLost {
		f.want = nil // a conversion has the same effect, and only the other copies could show that
		return true, nil
	}
	if !r.s.hasPeers() {
		return r.passOn(ctx, false)
	}
	if r.knownCut && heal.IsDirect(ctx) {
		return r.leaveCut(ctx)
	}
	r.report(heal.Fault{Outcome: heal.Reported}, nil)
	return false, r.s.postponed(r.f.name, "no repair was requested")
}

// dropSums forgets sums that do not describe f. Its results are those of examine.
func (s *Store) dropSums(ctx context.Context, f *summedFile) (usable bool, _ error) {
	table := s.dir.table
	if err := s.ifUnchanged(ctx, f, func() error { table.report(table.put(f.name, nil)); return nil }); err != nil {
		return false, err
	}
	s.opts.Log.Info("dropped the outdated checksums of a blob", "backend", s.opts.DataFile, "oid", f.name.OID, "tid", f.name.TID)
	f.want = nil
	return true, nil
}

// write runs fn under the guard, unless the store is closed. fn must be harmless if it is abandoned.
func (s *Store) write(ctx context.Context, fn func() error) error {
	return s.disk.Do(ctx, s.opts.ReadTimeout(), func() error {
		if err := s.enter(); err != nil {
			return err
		}
		defer s.calls.Done()
		return fn()
	})
}

// ifUnchanged runs fn while f is the file of its blob, or else returns errChanged.
func (s *Store) ifUnchanged(ctx context.Context, f *summedFile, fn func() error) error {
	return s.write(ctx, func() error {
		s.replacing.Lock()
		defer s.replacing.Unlock()
		if now, err := s.dir.stamp(f.Name()); err != nil || now != stampOf(f.info) {
			return cmp.Or(err, errChanged)
		}
		return fn()
	})
}

// rebuild is one attempt to repair a blob.
type rebuild struct {
	s *Store
	f *summedFile
	scanned
	missing map[int]bool // the bad chunks that no source has supplied yet
	buf     []byte

	source        string // has supplied a chunk, or confirmed the size
	sizeConfirmed bool   // a source has the recorded contents, and no more
	confirmed     bool   // a source has the contents of f, and finds them intact
	twin          bool   // another backend has the contents of f, in another file
	dissent       bool   // an in-sync backend has other contents, or none
	knownLost     bool   // an earlier read has found no intact copy for the same contents
	knownCopied   bool   // a resync has then copied them
	knownPadded   bool   // with zeros for bad sectors
	knownCut      bool   // a comparison has found them cut short
	lostEarlier   bool   // they were known to be damaged before the sums became unconfirmed
	isOnPeer      bool   // an in-sync backend has supplied the last missing chunk
	disputed      bool   // a source has the recorded contents, and finds them damaged
	unreachable   error
	absent        error // of a backend that is unreachable

	temp     *os.File
	written  int    // chunks
	writeErr error  // does not end the search, whose result decides the outcome
	kept     string // where the replaced file is
}

// run repairs the blob and reports the fault. Its results are those of examine.
func (r *rebuild) run(ctx context.Context) (usable bool, err error) {
	s, f := r.s, r.f
	if err := s.write(ctx, func() error { return nil }); err != nil { // a closed store has no peers
		return false, err
	}
	if err := r.recallLoss(ctx); err != nil {
		return false, err
	}
	if err := r.salvage(ctx); err != nil {
		return false, s.failed(ctx, "read blob", f.name, err)
	}
	if len(r.missing) > 0 || !f.hasRightSize() {
		r.search(ctx)
	}
	if mayBeOutdated := f.want.is(unconfirmed) || r.confirmed && !r.knownLost; !mayBeOutdated {
		r.searchSetAside(ctx)
	}
	// A file that is only too long has the recorded contents itself.
	lengthInDoubt := len(r.bad) == 0 && !r.sizeConfirmed && (f.want.is(unconfirmed) || r.confirmed)
	if r.knownCut && r.isOnPeer {
		return r.leaveCut(ctx)
	}
	if len(r.missing) == 0 && !lengthInDoubt {
		return r.restore(ctx)
	}
	if err := s.ifUnchanged(ctx, f, func() error { return nil }); err != nil { // a pack also removes the other copies
		return false, err
	}
	isConverted := f.want.is(unconfirmed) && r.isUnanimous()
	switch {
	case ctx.Err() != nil:
		return false, ctx.Err()
	case r.unreachable != nil:
		return r.postpone(ctx, lengthInDoubt || f.want.is(unconfirmed))
	case lengthInDoubt, (r.confirmed || isConverted) && !r.knownLost:
		return s.dropSums(ctx, f)
	}
	if err := r.recordLoss(ctx); err != nil {
		return false, err
	}
	if err := r.reportLoss(ctx, heal.Fault{Outcome: heal.Lost}); err != nil {
		return false, err
	}
	return r.passOn(ctx, false)
}

// postpone is the rest of run if a copy that may be intact is unreachable. inDoubt means that the sums may be outdated.
func (r *rebuild) postpone(ctx context.Context, inDoubt bool) (usable bool, _ error) {
	r.report(heal.Fault{Outcome: heal.Postponed}, r.unreachable)
	if !heal.IsCopying(ctx) {
		return false, r.s.postponed(r.f.name, "another copy is unreachable: "+r.unreachable.Error())
	}
	if inDoubt = (inDoubt || r.confirmed) && !r.knownLost; !inDoubt {
		if err := r.recordLoss(ctx); err != nil {
			return false, err
		}
	}
	return r.passOn(ctx, inDoubt)
}

// salvage takes missing chunks from the file's other copy: the page cache if the disk has failed the check, or else
// the disk (rule Q12).
func (r *rebuild) salvage(ctx context.Context) error {
	r.offerWeak(ctx)
	for _, i := range slices.Sorted(maps.Keys(r.missing)) {
		b, err := r.s.readChunk(ctx, r.f.File, r.buf, i, !r.f.direct)
		if err != nil && !osfile.IsBadSector(err) {
			return err
		}
		r.offer(ctx, i, b, heal.OwnCopy)
	}
	return nil
}

// offer uses b if it begins with chunk i, and that is missing.
func (r *rebuild) offer(ctx context.Context, i int, b []byte, source string) {
	if want := r.f.want; r.missing[i] && want.matches(i, b) {
		delete(r.missing, i)
		r.source = source
		r.put(ctx, int64(i)*chunkSize, b[:want.chunkLen(i)])
	}
}

// offerPatched is offer for the file's own chunk i, with the blocks of b in place of those that cannot be read.
func (r *rebuild) offerPatched(ctx context.Context, i int, b []byte, source string) {
	if !r.missing[i] || !r.readError {
		return
	}
	own, theirs := make([]byte, r.f.want.chunkLen(i)), slices.Clone(b) // an abandoned call keeps both
	if r.s.write(ctx, func() error { return r.s.readBlocks(r.f.File, own, int64(i)*chunkSize, theirs) }) == nil {
		r.offer(ctx, i, own, source)
	}
}

// isUnanimous reports whether all in-sync backends have the contents of the file, and the mirror has not caused that.
func (r *rebuild) isUnanimous() bool { return r.twin && !r.dissent && !r.isCopied() }

// isCopied reports whether the mirror has copied the contents of the file as damage. A backend without sums inherits none.
func (r *rebuild) isCopied() bool { return r.knownCopied || r.knownLost && r.confirmed }

// restore is the rest of run if the recorded contents were found.
func (r *rebuild) restore(ctx context.Context) (usable bool, _ error) {
	s, f := r.s, r.f
	var difference blobshape.Difference
	var obstacle error
	err := r.complete(ctx)
	if err == nil {
		difference, err = r.difference(ctx)
	}
	remedy := blobshape.Heal(blobshape.Facts{
		Shape: difference.Shape, Unreadable: r.readError, Twin: r.twin, Dissent: r.dissent,
		Copied: r.isCopied(), Lost: r.knownLost, Absent: r.absent != nil,
	})
	// Without a replacement the shape is unknown, and a resync must not take the place of the decision.
	undecided := remedy == blobshape.Ask || err != nil && r.mayHaveToStay()
	switch {
	case err != nil:
	case undecided:
		err = r.reportLoss(ctx, heal.Fault{Outcome: heal.Lost, Undecided: true, Difference: difference})
	case remedy == blobshape.Wait:
		obstacle = fmt.Errorf("the file may have been replaced on purpose, which another backend would show: %w", r.absent)
	default:
		obstacle, err = r.replace(ctx)
	}
	changedOrClosed := errors.Is(err, errChanged) || errors.Is(err, storage.ErrClosed)
	interrupted := changedOrClosed || errors.Is(err, context.DeadlineExceeded) || readers.IsLocal(err)
	switch {
	case err == nil && undecided:
		return r.standIn(ctx)
	case obstacle != nil:
		r.report(heal.Fault{Outcome: heal.Postponed, Obstacle: obstacle.Error()}, obstacle)
		return r.standIn(ctx)
	case err == nil:
		r.report(heal.Fault{Outcome: heal.Repaired, Kept: r.kept}, nil)
		return false, nil
	case ctx.Err() != nil:
		return false, ctx.Err()
	case interrupted:
		return false, s.opts.IOError("repair blob", err)
	case osfile.IsRefused(err), undecided: // no reason for a resync (rule D5)
		r.report(heal.Fault{Outcome: heal.Postponed, Obstacle: err.Error()}, err)
		return false, s.postponed(f.name, "it cannot be rewritten: "+err.Error())
	}
	r.report(heal.Fault{Outcome: heal.Unrepairable}, err)
	return false, s.corrupt(f.name, "the blob file does not match its checksum, and cannot be rewritten: "+err.Error())
}

// mayHaveToStay reports whether the file could be extended or, without dissent, rewritten.
func (r *rebuild) mayHaveToStay() bool {
	return !r.readError && !r.f.hasRightSize() && (len(r.bad) == 0 || !r.dissent)
}

// reportLoss is report for a fault that an operator can accept. It returns errChanged if the file was replaced
// meanwhile, because a late report would list the accepted damage again.
func (r *rebuild) reportLoss(ctx context.Context, fault heal.Fault) error {
	return r.s.ifUnchanged(ctx, r.f, func() error {
		r.report(fault, nil)
		return nil
	})
}

// report completes a fault that has its outcome, and passes it on.
func (r *rebuild) report(fault heal.Fault, err error) {
	f := r.f
	from, to := f.want.size, f.info.Size()
	if bad := slices.Sorted(maps.Keys(r.bad)); len(bad) > 0 {
		from, to = int64(bad[0])*chunkSize, min(int64(bad[len(bad)-1]+1)*chunkSize, f.want.size)
	}
	log := r.s.opts.Log.With("backend", r.s.opts.DataFile, "oid", f.name.OID, "tid", f.name.TID, "outcome", fault.Outcome)
	switch {
	case err != nil:
		log = log.With("err", err)
	case fault.Kept != "":
		log = log.With("kept", fault.Kept)
	case fault.Undecided:
		log = log.With("undecided", true, "shape", fault.Difference.Shape)
	}
	log.Warn("blob failed its checksum")
	fault.Path = f.Name()
	fault.Offset = from
	fault.Length = to - from
	fault.Blob = true
	fault.OID = f.name.OID
	fault.TID = f.name.TID
	fault.ReadError, fault.Source = r.readError, r.source
	r.s.opts.Peers.Report(fault)
}

// search reads the sources until no chunk is missing. For a file that is only too long, it looks for one
// that has the recorded length.
func (r *rebuild) search(ctx context.Context) {
	found := false
	for source, err := range r.s.opts.Peers.Sources(ctx) {
		switch {
		case err != nil:
			r.absent = cmp.Or(r.absent, err)
		case r.f.want.is(unconfirmed) && !heal.IsInSync(source):
			return
		case !found:
			err = r.try(ctx, source)
			if !heal.IsArchive(source) {
				r.absent = cmp.Or(r.absent, err)
			}
			r.isOnPeer = len(r.missing) == 0 && heal.IsInSync(source)
		}
		r.unreachable = cmp.Or(r.unreachable, err)
		// Without dissent, an absent backend matters, and a host learns of those last.
		if found = len(r.missing) == 0 && (len(r.bad) > 0 || r.sizeConfirmed); found && r.dissent || ctx.Err() != nil {
			return
		}
	}
}

// try returns an error if source is unreachable.
func (r *rebuild) try(ctx context.Context, source heal.Source) error {
	theirs, err := r.fetch(heal.WithMode(ctx, heal.Strict), source)
	r.confirmed = r.confirmed || !r.readError && theirs.equal(&r.have)
	if errtype.Is[*storage.CorruptError](err) && (len(r.missing) > 0 || len(r.bad) == 0) {
		needed := maps.Clone(r.missing)
		var failure error
		theirs, failure = r.fetch(heal.WithMode(ctx, heal.Unchecked), source) // it may be damaged in other chunks
		if failure != nil && len(r.missing) > 0 {                             // or have bad sectors of its own
			_, _ = r.fetch(heal.WithMode(ctx, heal.Skipping), source)
		}
		// Our sums may describe a copy of its damage. A follower is not copied from, and no verification renews its sums.
		if theirs.equal(r.f.want) && !r.knownLost && !r.readError && heal.IsInSync(source) {
			if _, err := r.fetch(heal.WithMode(ctx, heal.Strict), source); err != nil { // or it was repaired meanwhile
				r.missing, r.source, r.disputed = needed, "", true
			}
		}
	}
	switch err = unlessAnswer(err); {
	case err != nil, heal.IsArchive(source):
	case r.readError || !theirs.equal(&r.have):
		r.dissent = r.dissent || heal.IsInSync(source)
	case !r.sharesFileWith(ctx, source):
		r.twin = true
	}
	return err
}

// sharesFileWith reports whether source is known to have the same file, and therefore the same damage.
func (r *rebuild) sharesFileWith(ctx context.Context, source heal.Source) bool {
	if outsider, ok := source.(heal.Outsider); ok {
		source = outsider.Source
	}
	stamper, ok := source.(heal.Stamper)
	if !ok {
		return false
	}
	stamp, err := stamper.BlobStamp(ctx, r.f.name.OID, r.f.name.TID)
	return err == nil && stamp == stampOf(r.f.info) && osfile.Identity(r.f.info) != ""
}

// blobSource is the part of a [heal.Source] that has blobs.
type blobSource interface {
	Name() string
	OpenBlob(ctx context.Context, oid storage.OID, serial storage.TID) (io.ReadCloser, error)
}

// fetch takes the missing chunks that source has. If it reads the whole blob, it returns its sums.
func (r *rebuild) fetch(ctx context.Context, source blobSource) (*sums, error) {
	blob, err := source.OpenBlob(ctx, r.f.name.OID, r.f.name.TID)
	if err != nil {
		return nil, err
	}
	defer blob.Close()
	theirs, want := new(sums), r.f.want
	stopsEarly := len(r.missing) > 0 && heal.ModeOf(ctx) == heal.Strict // the other reads of try judge the whole blob
	for i := 0; ctx.Err() == nil; i++ {
		b, err := readFull(ctx, blob, r.buf)
		theirs.add(b)
		r.offer(ctx, i, b, source.Name())
		if heal.ModeOf(ctx) != heal.Strict {
			r.offerPatched(ctx, i, b, source.Name())
		}
		switch size := r.f.info.Size(); {
		case err == io.EOF:
			if theirs.equal(want) {
				r.sizeConfirmed, r.source = true, source.Name()
			}
			return theirs, nil
		case err != nil:
			return nil, err
		case len(r.missing) == 0 && size <= want.size && stopsEarly, theirs.size > max(size, want.size):
			return nil, nil
		}
	}
	return nil, ctx.Err()
}

// readFull fills buf. Unlike io.ReadFull, it distinguishes the end of a blob from that of a broken stream.
func readFull(ctx context.Context, blob io.Reader, buf []byte) (_ []byte, err error) {
	filled := 0
	for n, empty := 0, 0; filled < len(buf) && err == nil; filled += n {
		if n, err = blob.Read(buf[filled:]); n > 0 {
			empty = 0
			deadline.Report(ctx)
		} else if empty++; empty == maxEmptyReads && err == nil {
			err = io.ErrNoProgress
		}
	}
	return buf[:filled], err
}
